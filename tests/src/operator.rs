//! An operator in an emergency, who runs `kvctl doctor`, and then only the commands that kvctl has printed.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use kvd_kit::{programs, running, wait};
use tempfile::TempDir;

/// A shell with kvctl, in a directory of its own.
#[derive(Debug)]
pub struct Operator {
    variables: Vec<(String, String)>,
    directory: TempDir,
}

impl Operator {
    /// The operator of the cluster at these endpoints.
    pub fn new(endpoints: &[String]) -> Result<Self> {
        let variables = vec![("KVCTL_ENDPOINTS".to_owned(), endpoints.join(","))];
        Ok(Self { variables, directory: tempfile::tempdir()? })
    }

    /// Sets a variable for all later commands.
    pub fn export(&mut self, name: &str, value: &str) {
        self.variables.push((name.to_owned(), value.to_owned()));
    }

    /// The working directory.
    #[must_use]
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Runs a line in the shell, and returns both streams. If the line fails, they are the error.
    pub fn run(&self, line: &str) -> Result<String> {
        let path = programs::path_with(programs::kvctl()?.parent().map(Path::to_owned))?;
        let mut shell = programs::command("sh");
        shell.args(["-c", line]).current_dir(&self.directory).env("PATH", path);
        shell.env("XDG_CONFIG_HOME", self.directory()).envs(self.variables.clone());
        let output = running::output(&mut shell, b"")?;
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        ensure!(output.status.success(), "{line}: {said}");
        Ok(said)
    }

    /// Repeats a line until it succeeds, as after a timeout.
    pub fn insist(&self, line: &str) -> Result<String> {
        wait::ok(line, || self.run(line))
    }

    /// Waits until the doctor says this, and returns the commands in its remedy that contain `wanted`.
    pub fn remedy(&self, finding: &str, wanted: &str) -> Result<Vec<String>> {
        wait::ok(finding, || {
            let said = self.run("kvctl doctor || true")?;
            let mut lines = said.lines().skip_while(|line| !line.contains(finding));
            let remedy = lines.nth(1).with_context(|| said.clone())?;
            let commands = remedy.split('`').skip(1).step_by(2).filter(|it| it.contains(wanted));
            let commands = Vec::from_iter(commands.map(str::to_owned));
            ensure!(!commands.is_empty(), "{said}");
            Ok(commands)
        })
    }

    /// Waits until the doctor finds no problem, and reports incidents with all these texts.
    pub fn until_sound(&self, incidents: &[&str]) -> Result<()> {
        wait::ok("the doctor finds no problem", || {
            let said = self.run("kvctl doctor")?;
            let is_told = |text: &&str| {
                said.lines().any(|it| it.starts_with("incident: ") && it.contains(text))
            };
            ensure!(incidents.iter().all(is_told), "{said}");
            Ok(())
        })
    }

    /// Writes the keys that [`Self::ensure_data`] expects.
    pub fn write_data(&self) -> Result<()> {
        self.insist("for n in $(seq 20); do kvctl put data/$n value-$n || exit; done").map(drop)
    }

    /// Checks that the cluster has all keys, and takes a write.
    pub fn ensure_data(&self) -> Result<()> {
        let read = self.insist("kvctl get --prefix data/")?;
        ensure!((1..=20).all(|n| read.contains(&format!("data/{n}\nvalue-{n}\n"))), "{read}");
        self.insist("kvctl put after the-remedy").map(drop)
    }
}
