//! Clusters of the program's server, and commands whose timeouts a busy machine does not reach.

use std::ffi::OsStr;
use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use anyhow::{Context, Result, ensure};
use kvd_client::{Client, Options};
use kvd_kit::cluster::{Cluster, Place, Program, memory_folder};
use kvd_kit::wait::TIMEOUT;
use kvd_kit::{programs, running};
use tempfile::TempDir;

/// The path of kvctl, as text for command lines.
pub(crate) static KVCTL: LazyLock<&str> =
    LazyLock::new(|| programs::kvctl().expect("kvctl builds").display().to_string().leak());

/// Starts a cluster of the program's server.
pub(crate) fn start(count: usize) -> Result<Cluster> {
    start_of(&crate::server()?, count)
}

pub(crate) fn start_of(server: &Program, count: usize) -> Result<Cluster> {
    Cluster::start_in_memory(server, count, &flags(count))
}

/// The flags of a cluster with so many members.
pub(crate) fn flags(count: usize) -> Vec<String> {
    // By default, a server reports a watch's progress only every ten minutes.
    let mut flags = vec!["--experimental-watch-progress-notify-interval=200ms".to_owned()];
    if count > 1 {
        // A busy machine must not cause an election.
        flags.push("--election-timeout=2500".to_owned());
    }
    flags
}

/// Starts a member whose client port demands TLS and a client certificate.
pub(crate) fn encrypted(
    server: &Program,
    place: Place,
    [certificate, key, authority]: &[PathBuf; 3],
) -> Result<Cluster> {
    let url = place.client_url().replace("http://", "https://");
    let flags = [
        format!("--listen-client-urls={url}"),
        format!("--advertise-client-urls={url}"),
        format!("--cert-file={}", certificate.display()),
        format!("--key-file={}", key.display()),
        format!("--trusted-ca-file={}", authority.display()),
        "--client-cert-auth".to_owned(),
    ];
    Cluster::start_at(server, vec![place], &flags)
}

/// An empty member at a chosen address. Servers derive their ids from the address.
pub(crate) struct Single {
    pub(crate) endpoint: String,
    _cluster: Cluster,
    _folder: TempDir,
}

impl Single {
    pub(crate) fn start(server: &Program, address: Ipv4Addr, flags: &[String]) -> Result<Self> {
        let folder = memory_folder()?;
        let place = Place { address, ..Place::new(folder.path().to_owned()) };
        let cluster = Cluster::start_at(server, vec![place], flags)?;
        Ok(Self { endpoint: endpoint(&cluster), _cluster: cluster, _folder: folder })
    }
}

/// The `host:port` of the first member.
pub(crate) fn endpoint(cluster: &Cluster) -> String {
    cluster.members()[0].client_url().trim_start_matches("http://").to_owned()
}

pub(crate) async fn connect(cluster: &Cluster) -> Result<Client> {
    let options = Options::new(cluster.endpoints()).request_timeout(TIMEOUT);
    Ok(Client::connect(options.connect_timeout(TIMEOUT)).await?)
}

/// A command for kvctl, etcdctl or a program that starts them, without the caller's variables and contexts.
pub(crate) fn bare(program: impl AsRef<OsStr>) -> Command {
    let mut command = programs::command(program);
    command.env("XDG_CONFIG_HOME", Path::new(env!("CARGO_TARGET_TMPDIR")).join("no-contexts"));
    command
}

/// Like [`bare`], with long timeouts. etcdctl refuses a flag for a timeout beside these variables.
pub(crate) fn patient(program: impl AsRef<OsStr>) -> Command {
    let (mut command, timeout) = (bare(program), format!("{}s", TIMEOUT.as_secs()));
    command.env("ETCDCTL_COMMAND_TIMEOUT", &timeout).env("ETCDCTL_DIAL_TIMEOUT", timeout);
    command
}

/// kvctl for the first member of this cluster.
pub(crate) fn kvctl(cluster: &Cluster) -> Command {
    let mut command = patient(*KVCTL);
    command.args(["--endpoints", &endpoint(cluster)]);
    command
}

/// A link to kvctl in this directory, with the name of one of etcd's tools.
pub(crate) fn link(folder: &Path, name: &str) -> Result<PathBuf> {
    let link = folder.join(name);
    symlink(*KVCTL, &link)?;
    Ok(link)
}

/// The standard output of a command that must succeed.
pub(crate) fn works(command: &mut Command) -> Result<String> {
    let output = running::output(command, b"")?;
    ensure!(output.status.success(), "{:?}: {output:?}", command.get_args());
    Ok(String::from_utf8(output.stdout)?)
}

/// The file with the answers of etcd's tools that has this name.
pub(crate) fn recording_path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("kvctl/recorded/{name}.txt"))
}

pub(crate) fn recorded(name: &str) -> Result<String> {
    fs::read_to_string(recording_path(name)).with_context(|| format!("the recording {name}"))
}

/// Compares two transcripts that have one line for each command.
pub(crate) fn same_lines(theirs: &str, ours: &str) -> Result<()> {
    for (theirs, ours) in theirs.lines().zip(ours.lines()).filter(|(theirs, ours)| theirs != ours) {
        eprintln!("etcdctl {theirs}\nkvctl   {ours}");
    }
    ensure!(theirs == ours, "kvctl differs from etcdctl. {RECORD}");
    Ok(())
}

pub(crate) const RECORD: &str =
    "If the cases have changed, run `KVD_RECORD=1 cargo peers print_the_same`";
