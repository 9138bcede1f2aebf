//! Runs `kvd-chaos` as a user does.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use kvd_kit::{programs, settings};
use tempfile::TempDir;

/// Repetitions of a run in which nothing went wrong, but chance or a busy machine kept an expected event from happening.
const REPEATS_MAX: usize = 4;

/// A run that has ended.
pub(crate) struct Run {
    server: PathBuf,
    flags: String,
    code: Option<i32>,
    /// All that it printed.
    printed: String,
    folder: TempDir,
}

impl Run {
    /// Runs this server with these flags, which are separated by spaces.
    pub(crate) fn of(server: &Path, flags: &str) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let mut chaos = programs::command(env!("CARGO_BIN_EXE_kvd-chaos"));
        chaos.arg("run").arg("--server").arg(server).arg("--out").arg(folder.path());
        let output =
            chaos.arg(format!("--seed={}", settings::seed())).args(flags.split(' ')).output()?;
        let printed =
            String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
        let (server, flags) = (server.to_owned(), flags.to_owned());
        Ok(Self { server, flags, code: output.status.code(), printed, folder })
    }

    /// Fails unless it ended with this exit code and printed all these texts. Only a valid run is ever repeated.
    pub(crate) fn ends(mut self, code: i32, texts: &[&str]) -> Result<Self> {
        let is_right =
            |run: &Self| run.code == Some(code) && texts.iter().all(|it| run.printed.contains(it));
        for _ in 0..REPEATS_MAX {
            if self.code == Some(0) && !is_right(&self) {
                self = Self::of(&self.server, &self.flags)?;
            }
        }
        if !is_right(&self) {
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
    pub(crate) fn file(&self, name: &str) -> Result<String> {
        Ok(fs::read_to_string(self.folder.path().join(name))?)
    }
}
