//! Finds the programs that tests run. Every function returns an error if its program is missing.
//!
//! Cargo builds [`kvd`] and [`kvctl`]. `tests/install` installs the others, which only the tiers `peers` and `lab` may
//! use.

use std::env;
use std::ffi::{OsStr, OsString};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use anyhow::{Context as _, anyhow, ensure};

use crate::settings;

/// A release of etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Etcd {
    /// Debian 12's release: `etcd` and `etcdctl`.
    V3_4,
    /// The first releases of 3.5 print differently from the later ones. Only its `etcdctl` is installed.
    V3_5_1,
    /// The release from which the transcripts are recorded.
    V3_5,
    /// etcd 3.6.
    V3_6,
    /// etcd 3.7.
    V3_7,
}

impl Etcd {
    /// The exact version, which `tests/install` also names.
    pub fn version(self) -> &'static str {
        match self {
            Self::V3_4 => "3.4.23",
            Self::V3_5_1 => "3.5.1",
            Self::V3_5 => "3.5.16",
            Self::V3_6 => "3.6.11",
            Self::V3_7 => "3.7.3",
        }
    }

    /// The program `name` of this release: `etcd`, `etcdctl` or `etcdutl`.
    pub fn program(self, name: &str) -> anyhow::Result<PathBuf> {
        installed(&format!("etcd-{}/{name}", self.version()))
    }
}

/// kvd, built from this tree, or the program that `KVD_BINARY` names.
pub fn kvd() -> anyhow::Result<PathBuf> {
    let Some(named) = named_kvd() else {
        return Ok(built()?.join("kvd"));
    };
    ensure!(!named.is_dir(), "{} is a directory: KVD_BINARY must name kvd itself", named.display());
    existing(named, "KVD_BINARY names it")
}

fn named_kvd() -> Option<PathBuf> {
    // Tests run in their crate's directory, which the caller does not expect.
    path_from("KVD_BINARY").map(|kvd| workspace().join(kvd))
}

fn path_from(variable: &str) -> Option<PathBuf> {
    settings::variable(variable).map(PathBuf::from)
}

/// kvctl: the one beside `KVD_BINARY`, or else built from this tree.
pub fn kvctl() -> anyhow::Result<PathBuf> {
    beside_kvd("kvctl", built)
}

/// kvd-chaos, found like [`kvctl`].
pub fn kvd_chaos() -> anyhow::Result<PathBuf> {
    beside_kvd("kvd-chaos", built_tools)
}

/// kvbench, found like [`kvctl`].
pub fn kvbench() -> anyhow::Result<PathBuf> {
    beside_kvd("kvbench", built_tools)
}

fn beside_kvd(name: &str, build: fn() -> anyhow::Result<&'static Path>) -> anyhow::Result<PathBuf> {
    match named_kvd().map(|kvd| kvd.with_file_name(name)) {
        Some(program) if program.exists() => Ok(program),
        _ => Ok(build()?.join(name)),
    }
}

/// A file that `tests/install` installs, by its path in [`tools`].
pub fn installed(path: &str) -> anyhow::Result<PathBuf> {
    existing(tools().join(path), INSTALL)
}

/// The program `name` from `tests/install` or from the system.
pub fn find(name: &str) -> anyhow::Result<PathBuf> {
    let mut candidates = search_path().into_iter().map(|directory| directory.join(name));
    candidates.find(|path| path.is_file()).with_context(|| format!("{name} is missing: {INSTALL}"))
}

/// A value for `PATH` that has `first` before all directories that [`find`] searches.
pub fn path_with(first: impl IntoIterator<Item = PathBuf>) -> anyhow::Result<OsString> {
    Ok(env::join_paths(first.into_iter().chain(search_path()))?)
}

/// A command for `program` without the caller's variables for kvd, kvctl, etcd and the tests, which would change what
/// the program does.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command =
        without_variables(program, &["KVD_", "KVCTL_", "ETCD_", "ETCDCTL_", "ETCDUTL_"]);
    // kvctl would use the caller's current context.
    command.env("XDG_CONFIG_HOME", "/nonexistent");
    command
}

/// The cargo that runs this test, as a shell would start it.
pub fn cargo() -> Command {
    // Cargo sets these variables for a test. Build scripts watch some of them, so cargo would build their crates again.
    let for_the_test = ["CARGO_MANIFEST_", "CARGO_PKG_", "OUT_DIR", "RUSTC_BOOTSTRAP"];
    let mut cargo = without_variables(env!("CARGO"), &for_the_test);
    cargo.current_dir(workspace());
    cargo
}

/// Fails unless this process runs as root.
pub fn ensure_root() -> anyhow::Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "this test belongs to the lab, which needs root");
    Ok(())
}

/// The root of the source tree.
pub fn workspace() -> &'static Path {
    let kit = Path::new(env!("CARGO_MANIFEST_DIR"));
    kit.ancestors().nth(2).expect("the kit is in tests/kit")
}

/// The directory into which `tests/install` installs: `KVD_TOOLS`, or `kvd-tests` in the user's cache.
pub fn tools() -> PathBuf {
    let home = || path_from("HOME").unwrap_or_default().join(".cache");
    path_from("KVD_TOOLS")
        .unwrap_or_else(|| path_from("XDG_CACHE_HOME").unwrap_or_else(home).join("kvd-tests"))
}

const INSTALL: &str =
    "run `.ci/run peers` or `.ci/run lab`, or `tests/install` with the tier's name";

fn existing(path: PathBuf, advice: &str) -> anyhow::Result<PathBuf> {
    ensure!(path.exists(), "{} is missing: {advice}", path.display());
    Ok(path)
}

fn search_path() -> Vec<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let system = env::split_paths(&path).chain(["/usr/sbin".into(), "/sbin".into()]);
    [tools().join("bin")].into_iter().chain(system).collect()
}

fn without_variables(program: impl AsRef<OsStr>, prefixes: &[&str]) -> Command {
    let mut command = Command::new(program);
    for (name, _) in env::vars_os() {
        if prefixes.iter().any(|prefix| name.as_encoded_bytes().starts_with(prefix.as_bytes())) {
            command.env_remove(name);
        }
    }
    command
}

/// The directory of kvd and kvctl, after cargo has brought both up to date once for this process.
fn built() -> anyhow::Result<&'static Path> {
    static BUILT: OnceLock<anyhow::Result<PathBuf>> = OnceLock::new();
    BUILT.get_or_init(|| build(["kvd", "kvctl"])).as_deref().map_err(|error| anyhow!("{error:#}"))
}

/// The same for the tools, which the first tier does not build. They start the programs beside them.
fn built_tools() -> anyhow::Result<&'static Path> {
    static BUILT: OnceLock<anyhow::Result<PathBuf>> = OnceLock::new();
    let tools = BUILT.get_or_init(|| built().and_then(|_| build(["kvd-chaos", "kvbench"])));
    tools.as_deref().map_err(|error| anyhow!("{error:#}"))
}

/// A test cannot depend on another package's program, so it would otherwise test an old kvd.
fn build(programs: [&str; 2]) -> anyhow::Result<PathBuf> {
    // A test is `<target>/<profile>/deps/<test>`.
    let test = env::current_exe()?;
    let directory = test.ancestors().nth(2).context("a test is in a profile's directory")?;
    let target = directory.parent().context("a profile is in a target directory")?;
    let profile = directory.file_name().filter(|name| *name != "debug");
    let mut build = cargo();
    // With a test among the targets, cargo chooses the features of `cargo test --workspace`, and reuses its build.
    build.args(["build", "--workspace", "--test=tidy"]);
    build.args(programs.map(|name| format!("--bin={name}")));
    build.arg("--profile").arg(profile.unwrap_or(OsStr::new("test")));
    build.arg("--target-dir").arg(target).stderr(Stdio::piped());
    let mut cargo = build.spawn().context("running cargo")?;
    // A build can take minutes, so its progress bypasses the harness, which only captures `eprintln!`.
    for line in BufReader::new(cargo.stderr.take().context("a pipe was requested")?).lines() {
        let line = line?;
        if !line.contains("Finished") {
            writeln!(io::stderr(), "{line}")?;
        }
    }
    ensure!(cargo.wait()?.success(), "{programs:?} do not build; see cargo's output");
    Ok(directory.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_program_is_an_error_that_names_the_remedy() {
        for error in [find("no-such-program").unwrap_err(), installed("no/such").unwrap_err()] {
            assert!(error.to_string().contains("is missing: run `.ci/run peers`"), "{error}");
        }
    }
}
