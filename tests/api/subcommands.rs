//! The README's first command and the help of the subcommands, with the program itself.

use kvd_kit::programs;

#[test]
fn the_demo_passes_all_its_checks() -> anyhow::Result<()> {
    let output = programs::command(programs::kvd()?).arg("demo").output()?;
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{printed}{}", String::from_utf8_lossy(&output.stderr));
    for check in ["lost 0 of", "every revision exactly once", "history identical on all members"] {
        assert!(printed.contains(check), "no {check:?} in:\n{printed}");
    }
    Ok(())
}

#[test]
fn the_reference_of_the_subcommands_is_not_stale() {
    let mut page = "# Subcommands of kvd\n\nThese run no member. This page is generated from their help texts.\n".to_owned();
    for tool in ["dev", "demo", "gateway", "vip"] {
        let mut kvd = programs::command(programs::kvd().unwrap());
        let help = kvd.args([tool, "--help"]).env_clear().output().unwrap().stdout;
        let help = String::from_utf8(help).unwrap();
        let lines: Vec<&str> = help.lines().map(str::trim_end).collect();
        page += &format!("\n## kvd {tool}\n\n```text\n{}\n```\n", lines.join("\n"));
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../server/docs/tools.md");
    if kvd_kit::settings::is_recording() {
        std::fs::write(path, &page).unwrap();
    }
    assert_eq!(std::fs::read_to_string(path).unwrap(), page, "record it with KVD_RECORD=1");
}
