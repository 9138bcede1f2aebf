//! Tests the archive, the Debian package and the container image that the scripts in `server/packaging` make.

mod debian;
pub(crate) mod image;

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use kvd_kit::{isolate, programs};

const VERSION: &str = env!("CARGO_PKG_VERSION");
const MACHINE: &str = std::env::consts::ARCH;

/// The files below `share` in the archive.
const SHARED_FILES: [&str; 7] = [
    "doc/kvd/LICENSE",
    "doc/kvd/recover.md",
    "man/man1/kvctl.1",
    "man/man8/kvd.8",
    "bash-completion/completions/kvctl",
    "zsh/vendor-completions/_kvctl",
    "fish/vendor_completions.d/kvctl.fish",
];

/// Compiles nothing and installs no Debian. `.ci/run packages` does both.
#[test]
fn the_programs_of_this_tree_are_packed_and_run() -> Result<()> {
    isolate::in_private_mounts(&[], pack_and_run)
}

fn pack_and_run() -> Result<()> {
    let work = tempfile::tempdir()?;
    let directory = |name: &str| {
        let path = work.path().join(name);
        fs::create_dir(&path).map(|()| path)
    };
    let (stripped, packages) = (directory("programs")?, directory("packages")?);
    // The time to pack the programs grows with their size.
    let all = [
        (programs::kvd()?, "kvd"),
        (programs::kvctl()?, "kvctl"),
        (programs::kvd_chaos()?, "kvd-chaos"),
    ];
    for (program, name) in all {
        run(tool("strip")?.arg(program).arg("-o").arg(stripped.join(name)))?;
    }
    run(script("pack").arg("--fast").arg(&stripped).arg(MACHINE).arg(&packages))?;

    let checked = run(tool("sha256sum")?.args(["--check", "SHA256SUMS"]).current_dir(&packages))?;
    assert_eq!(checked.lines().count(), 3, "{checked}");
    let name = format!("kvd-{VERSION}-linux-{MACHINE}");
    let archive = directory("archive")?;
    extract(&packages.join(format!("{name}.tar.xz")), &archive)?;
    check_files(&archive.join(&name), &archive.join(&name).join("share"))?;
    // Without Go, only the packed checker can give the second verdict.
    let history = programs::workspace().join("tests/chaos/histories/valid.edn");
    let mut chaos = programs::command(archive.join(&name).join("kvd-chaos"));
    let verdicts = run(chaos.arg("check").arg(history).env("PATH", ""))?;
    ensure!(verdicts.contains("Porcupine, operations: valid"), "{verdicts}");
    debian::check(&packages).context("the Debian package")?;
    image::check(&packages.join(format!("{name}-image.tar")), &stripped).context("the image")
}

/// Checks that both programs run, and that the documentation and the completions are there.
fn check_files(bin: &Path, share: &Path) -> Result<()> {
    let version = run(programs::command(bin.join("kvd")).arg("--version"))?;
    ensure!(version.contains(&format!("kvd-{VERSION}")), "{version}");
    run(programs::command(bin.join("kvctl")).arg("version"))?;
    for file in SHARED_FILES.map(|file| share.join(file)) {
        let has_content = fs::metadata(&file).is_ok_and(|metadata| metadata.len() > 0);
        ensure!(has_content, "{} is missing or empty", file.display());
    }
    Ok(())
}

fn extract(archive: &Path, directory: &Path) -> Result<()> {
    run(tool("tar")?.arg("-xf").arg(archive).arg("-C").arg(directory)).map(drop)
}

fn script(name: &str) -> Command {
    programs::command(programs::workspace().join("server/packaging").join(name))
}

fn tool(name: &str) -> Result<Command> {
    programs::find(name).map(programs::command)
}

/// The standard output of a command that must succeed.
fn run(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("starting {command:?}"))?;
    let [stdout, stderr] =
        [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    ensure!(output.status.success(), "{command:?}: {}\n{stdout}{stderr}", output.status);
    Ok(stdout.into_owned())
}
