//! Runs `kvd-chaos` as a user does.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use kvd_kit::{programs, settings};
use tempfile::TempDir;

/// A run that has ended.
pub struct Run {
    code: Option<i32>,
    /// All that it printed.
    printed: String,
    folder: TempDir,
}

impl Run {
    /// Runs this server with these flags, which are separated by spaces.
    pub fn of(server: &Path, flags: &str) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let mut chaos = programs::command(programs::kvd_chaos()?);
        chaos.arg("run").arg("--server").arg(server).arg("--out").arg(folder.path());
        let output =
            chaos.arg(format!("--seed={}", settings::seed())).args(flags.split(' ')).output()?;
        let printed =
            String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
        Ok(Self { code: output.status.code(), printed, folder })
    }

    /// Fails unless it ended with this exit code and printed all these texts.
    pub fn ends(self, code: i32, texts: &[&str]) -> Result<Self> {
        if self.code != Some(code) || !texts.iter().all(|it| self.printed.contains(it)) {
            let (printed, kept) = (self.printed, self.folder.keep());
            anyhow::bail!(
                "expected {code} and {texts:?}, got {:?} in {kept:?}:\n{printed}",
                self.code
            );
        }
        let is_valid = self.file("results.edn").is_ok_and(|it| it.starts_with("{:valid? true"));
        ensure!(is_valid == (code == 0), "results.edn contradicts the exit code");
        Ok(self)
    }

    /// A file of its results.
    pub fn file(&self, name: &str) -> Result<String> {
        Ok(fs::read_to_string(self.folder.path().join(name))?)
    }
}
