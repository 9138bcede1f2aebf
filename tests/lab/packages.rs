//! Tests the archive, the Debian package and the container image that the scripts in `server/packaging` make.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use kvd_kit::programs;
use serde_json::Value;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const MACHINE: &str = std::env::consts::ARCH;

/// The files below `share` in the archive and in the Debian package.
const SHARED_FILES: [&str; 7] = [
    "doc/kvd/LICENSE",
    "doc/kvd/recover.md",
    "man/man1/kvctl.1",
    "man/man8/kvd.8",
    "bash-completion/completions/kvctl",
    "zsh/vendor-completions/_kvctl",
    "fish/vendor_completions.d/kvctl.fish",
];

/// The short case. It compiles nothing and installs no Debian, so it takes seconds.
#[test]
fn the_programs_of_this_tree_are_packed_and_run() -> Result<()> {
    programs::ensure_root()?;
    let work = tempfile::tempdir()?;
    let directory = |name: &str| {
        let path = work.path().join(name);
        fs::create_dir(&path).map(|()| path)
    };
    let (stripped, packages) = (directory("programs")?, directory("packages")?);
    // The time to pack the programs grows with their size.
    for (program, name) in [(programs::kvd()?, "kvd"), (programs::kvctl()?, "kvctl")] {
        run(tool("strip")?.arg(program).arg("-o").arg(stripped.join(name)))?;
    }
    run(script("pack").arg("--fast").arg(&stripped).arg(MACHINE).arg(&packages))?;

    let checked = run(tool("sha256sum")?.args(["--check", "SHA256SUMS"]).current_dir(&packages))?;
    assert_eq!(checked.lines().count(), 3, "{checked}");
    let name = format!("kvd-{VERSION}-linux-{MACHINE}");
    let archive = directory("archive")?;
    extract(&packages.join(format!("{name}.tar.xz")), &archive)?;
    check_files(&archive.join(&name), &archive.join(&name).join("share"))?;
    check_debian_package(&packages, &directory("debian")?)?;
    let root = directory("image")?;
    let config =
        unpack_image(&packages.join(format!("{name}-image.tar")), &directory("oci")?, &root)?;
    check_image(&root, &config)
}

/// The full case: compiles the programs as for a release, and installs each package in an empty Debian.
#[test]
fn release_packages_are_built_and_installed() -> Result<()> {
    programs::ensure_root()?;
    for name in ["build", "check"] {
        // The output is not captured, because the scripts run for a quarter of an hour.
        ensure!(script(name).status()?.success(), "server/packaging/{name} failed");
    }
    Ok(())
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

fn check_debian_package(packages: &Path, root: &Path) -> Result<()> {
    let architecture = run(tool("dpkg")?.arg("--print-architecture"))?;
    let package = packages.join(format!("kvd_{VERSION}_{}.deb", architecture.trim()));
    let fields = ["Package", "Version", "Architecture"];
    let fields = run(tool("dpkg-deb")?.arg("--field").arg(&package).args(fields))?;
    assert_eq!(fields, format!("Package: kvd\nVersion: {VERSION}\nArchitecture: {architecture}"));

    run(tool("dpkg-deb")?.arg("--raw-extract").arg(&package).arg(root))?;
    check_files(&root.join("usr/bin"), &root.join("usr/share"))?;
    assert_eq!(fs::read_to_string(root.join("DEBIAN/conffiles"))?, "/etc/default/kvd\n");
    // The maintainer scripts would change this machine, so only the full case runs them.
    for name in ["postinst", "prerm", "postrm"] {
        run(tool("sh")?.arg("-n").arg(root.join("DEBIAN").join(name)))?;
    }
    // systemd also verifies that the service's program exists.
    let service = root.join("usr/lib/systemd/system/kvd.service");
    let in_root = format!("ExecStart={}", root.display());
    fs::write(&service, fs::read_to_string(&service)?.replace("ExecStart=", &in_root))?;
    run(tool("systemd-analyze")?.args(["verify", "--man=no"]).arg(service))?;
    Ok(())
}

/// Unpacks the image into `layout` and its layer into `root`. Returns the settings for a container.
fn unpack_image(image: &Path, layout: &Path, root: &Path) -> Result<Value> {
    extract(image, layout)?;
    let blob = |descriptor: &Value| -> Result<PathBuf> {
        let digest = descriptor["digest"].as_str().context("a descriptor has a digest")?;
        let path = layout.join("blobs").join(digest.replace(':', "/"));
        let checksum = format!("sha256:{}", run(tool("sha256sum")?.arg(&path))?);
        ensure!(checksum.starts_with(digest), "{digest} has other content");
        ensure!(descriptor["size"] == fs::metadata(&path)?.len(), "{digest} has another size");
        Ok(path)
    };
    let read = |path: PathBuf| anyhow::Ok(serde_json::from_slice::<Value>(&fs::read(path)?)?);
    let manifest = read(blob(&read(layout.join("index.json"))?["manifests"][0])?)?;
    extract(&blob(&manifest["layers"][0])?, root)?;
    Ok(read(blob(&manifest["config"])?)?["config"].take())
}

/// Runs the demo as a container runtime would: in the image's root, with its command, and as the chart's user.
fn check_image(root: &Path, config: &Value) -> Result<()> {
    let user = config["User"].as_str().context("the image names a user")?;
    assert_eq!(user, "0:0", "kubeadm's pod names no user, and its files belong to root");
    let kvd = config["Cmd"][0].as_str().context("the image has a command")?;
    let proc = root.join("proc");
    fs::create_dir(&proc)?;
    for (user, command) in
        [("65532:65532", [kvd, "demo"]), (user, ["/usr/local/bin/etcdctl", "version"])]
    {
        // The mount and all members end with the namespaces, also after a failure.
        run(tool("unshare")?
            .args(["--pid", "--fork", "--kill-child"])
            .arg(format!("--mount-proc={}", proc.display()))
            .arg(programs::find("chroot")?)
            .arg(format!("--userspec={user}"))
            .arg(root)
            .args(command)
            .env_clear())?;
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
