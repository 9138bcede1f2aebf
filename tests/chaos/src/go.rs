//! Builds the programs in Go that a run may need, from the source tree in which this program was built.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, ensure};
use kvd_kit::programs::{tools, workspace};

/// The checker that we did not write.
pub fn porcupine() -> anyhow::Result<PathBuf> {
    // The archive has it beside this program.
    let packed = std::env::current_exe()?.with_file_name("kvd-porcupine");
    if packed.is_file() { Ok(packed) } else { build("tests/chaos/porcupine", "porcupine") }
}

/// The program that delays the syncs of another one.
pub(crate) fn slowsync() -> anyhow::Result<PathBuf> {
    build("benches/go/slowsync", "slowsync")
}

fn build(package: &str, name: &str) -> anyhow::Result<PathBuf> {
    let source = workspace().join(package);
    ensure!(source.is_dir(), "{} is missing", source.display());
    let cache = tools().join("chaos");
    fs::create_dir_all(&cache).with_context(|| format!("creating {}", cache.display()))?;
    let program = cache.join(name);
    // Other runs may execute the program meanwhile, so it is replaced by a rename.
    let folder = tempfile::tempdir_in(cache)?;
    let new = folder.path().join(name);
    let mut go = Command::new("go");
    go.args(["build", "-buildvcs=false", "-o"]).arg(&new).current_dir(source);
    let output = go.output().context("running go")?;
    ensure!(output.status.success(), "go build: {}", String::from_utf8_lossy(&output.stderr));
    fs::rename(new, &program)?;
    Ok(program)
}
