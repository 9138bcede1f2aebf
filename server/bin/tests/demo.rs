//! The README's first command, with the program itself.
//!
//! This test also makes `cargo test --workspace` build the program, which the tests of the other crates start.

use kvd_kit::programs;

#[test]
fn the_demo_passes_all_its_checks() -> anyhow::Result<()> {
    let output = programs::command(env!("CARGO_BIN_EXE_kvd")).arg("demo").output()?;
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{printed}{}", String::from_utf8_lossy(&output.stderr));
    for check in ["lost 0 of", "every revision exactly once", "history identical on all members"] {
        assert!(printed.contains(check), "no {check:?} in:\n{printed}");
    }
    Ok(())
}
