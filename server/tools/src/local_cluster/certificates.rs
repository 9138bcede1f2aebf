//! Certificates of a local cluster: one for all members and one for clients. The key of the authority that signed them
//! is not kept.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use kvd_client::Tls;
use kvd_tls::issue::{Authority, Order};
use kvd_tls::{Certificate, Source, now};

/// How many days they are valid.
const DAYS: i32 = 365;

/// The common name of the members, which distinguishes them from the client at the peer port.
const MEMBER: &str = "member";

/// Where they are, below the folder of the cluster.
pub(crate) fn folder(cluster: &Path) -> PathBuf {
    cluster.join("certificates")
}

/// Makes them, unless an earlier run did and they are still valid.
pub(crate) fn make(cluster: &Path) -> anyhow::Result<()> {
    let folder = folder(cluster);
    if folder.exists() {
        let member = Certificate::read(&Source::File(folder.join("member.crt")));
        let is_valid = |one: &Certificate| one.not_after > now();
        if member.is_ok_and(|member| member.first().is_some_and(is_valid)) {
            return Ok(());
        }
        fs::remove_dir_all(&folder)?;
    }
    let authority = Authority::create("kvd-dev", DAYS)?;
    let names = ["localhost", "127.0.0.1", "::1"].map(str::to_owned).to_vec();
    let client = Order { for_client: true, days: 0..DAYS, ..Order::default() };
    let member =
        Order { common_name: MEMBER.to_owned(), names, for_server: true, ..client.clone() };
    let client = Order { common_name: "root".to_owned(), ..client };
    DirBuilder::new().mode(0o700).create(&folder)?;
    fs::write(folder.join("ca.crt"), &authority.own().certificate)?;
    for (name, order) in [("member", member), ("client", client)] {
        let file = folder.join(name);
        authority.issue(&order)?.write(&file.with_extension("crt"), &file.with_extension("key"))?;
    }
    Ok(())
}

/// The members' flags.
pub(crate) fn flags(cluster: &Path) -> Vec<String> {
    let folder = folder(cluster);
    let file = |name: &str| folder.join(name).display().to_string();
    let kinds = ["", "peer-"].into_iter();
    let flags = kinds.flat_map(|kind| {
        [
            format!("--{kind}cert-file={}", file("member.crt")),
            format!("--{kind}key-file={}", file("member.key")),
            format!("--{kind}trusted-ca-file={}", file("ca.crt")),
        ]
    });
    flags.chain([format!("--peer-cert-allowed-cn={MEMBER}")]).collect()
}

/// How a client connects.
pub(crate) fn client(cluster: &Path) -> Tls {
    let folder = folder(cluster);
    let identity = (folder.join("client.crt"), folder.join("client.key"));
    Tls::new().ca_file(folder.join("ca.crt")).identity_files(identity.0, identity.1)
}

/// The same as commands for a shell.
pub(crate) fn variables(cluster: &Path) -> String {
    let folder = folder(cluster);
    let export = |name: &str, file: &str| {
        let path = folder.join(file).display().to_string().replace('\'', r"'\''");
        format!("export ETCDCTL_{name}='{path}'\n")
    };
    export("CACERT", "ca.crt") + &export("CERT", "client.crt") + &export("KEY", "client.key")
}
