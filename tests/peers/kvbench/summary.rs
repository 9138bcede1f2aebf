//! The table of results has the newest measured figures.

use std::process::Command;

use kvd_kit::programs;

#[test]
fn the_readme_has_the_newest_figures() {
    let root = programs::workspace();
    let output = Command::new(programs::kvbench().unwrap())
        .arg("summary")
        .current_dir(root)
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let table = String::from_utf8(output.stdout).unwrap();
    assert!(table.lines().count() > 10, "hardly a table: {table}");
    let readme = std::fs::read_to_string(root.join("benches/README.md")).unwrap();
    assert!(
        readme.contains(table.trim_end()),
        "`kvbench summary --into benches/README.md` was not run"
    );
}
