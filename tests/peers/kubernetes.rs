//! The tests of Kubernetes' storage layer pass unchanged.

use std::process::Command;

use anyhow::{Result, ensure};
use kvd_kit::programs;

#[test]
fn the_storage_suite_passes() -> Result<()> {
    let suite = programs::workspace().join("tests/kube-suite");
    let output = Command::new(suite).arg(programs::kvd()?).output()?;
    let printed = [output.stdout, output.stderr].concat();
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&printed));
    Ok(())
}
