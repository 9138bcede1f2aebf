//! The table of results has the newest measured figures.

use std::path::Path;
use std::process::Command;

#[test]
fn the_readme_has_the_newest_figures() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_kvbench"))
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
