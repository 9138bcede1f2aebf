//! The README's first commands and the help of the subcommands, with the program itself.

use std::path::Path;
use std::process::Stdio;

use kvd_kit::programs;
use kvd_kit::running::Running;
use kvd_tests::fault::caller::Caller;
use rustix::process::Signal;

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
fn dev_finds_its_cluster_again_in_its_directory() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    with_dev(directory.path(), |caller| caller.put("kept", "yes"))?;
    let found = with_dev(directory.path(), |caller| caller.get("kept"))?;
    assert_eq!(found.map(|kv| kv.value.to_vec()), Some(b"yes".to_vec()));
    Ok(())
}

/// Starts `kvd dev`, calls the endpoints that it prints, and stops it as Ctrl-C does.
fn with_dev<T>(
    directory: &Path,
    call: impl FnOnce(&Caller) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let mut kvd = programs::command(programs::kvd()?);
    let mut dev =
        Running::start(kvd.args(["dev", "--data-dir"]).arg(directory).stdout(Stdio::piped()))?;
    let endpoints = loop {
        if let Some(urls) = dev.lines(1)?.trim_end().strip_prefix("export ETCDCTL_ENDPOINTS=") {
            break Vec::from_iter(urls.split(',').map(str::to_owned));
        }
    };
    let result = call(&Caller::new(&endpoints)?)?;
    dev.signal(Signal::INT)?;
    let status = dev.finish()?.status;
    anyhow::ensure!(status.success(), "kvd dev ended with {status}");
    Ok(result)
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
