//! `kvctl make-mirror` between two members of kvd that demand certificates and passwords.

use std::ffi::OsStr;
use std::fs;

use anyhow::Result;
use kvd_kit::cluster::{Cluster, Place, Program, memory_folder};
use tempfile::TempDir;

use crate::kvctl::support::{KVCTL, encrypted, endpoint, patient, works};

/// A member of kvd with an authority of its own, which serves only users with a certificate and a password.
struct Guarded {
    cluster: Cluster,
    folder: TempDir,
}

impl Guarded {
    /// The user `root` logs in with this `password`.
    fn start(password: &str) -> Result<Self> {
        let folder = memory_folder()?;
        let place = Place::new(folder.path().to_owned());
        let description = folder.path().join("cluster.yaml");
        fs::write(&description, format!("members: [{{name: a, address: {}}}]", place.address))?;
        let issue = [OsStr::new("tls"), "init".as_ref(), "--output".as_ref()];
        works(patient(*KVCTL).args(issue).arg(folder.path()).arg(&description))?;
        let pki = folder.path().join("a/pki/etcd");
        let files = ["server.crt", "server.key", "ca.crt"].map(|name| pki.join(name));
        let guarded = Self { cluster: encrypted(&Program::kvd()?, place, &files)?, folder };
        let root = format!("root:{password}");
        for line in [&["user", "add", &root][..], &["user", "grant-role", "root", "root"]] {
            works(patient(*KVCTL).args(guarded.flags("", None)).args(line))?;
        }
        works(patient(*KVCTL).args(guarded.flags("", None)).args(["auth", "enable"]))?;
        Ok(guarded)
    }

    fn address(&self) -> String {
        endpoint(&self.cluster)
    }

    /// The flags with which a client connects. They begin with `prefix`.
    fn flags(&self, prefix: &str, user: Option<&str>) -> Vec<String> {
        let pki = self.folder.path().join("a/pki").display().to_string();
        let mut flags = vec![
            format!("--{prefix}cacert={pki}/etcd/ca.crt"),
            format!("--{prefix}cert={pki}/apiserver-etcd-client.crt"),
            format!("--{prefix}key={pki}/apiserver-etcd-client.key"),
        ];
        if prefix.is_empty() {
            flags.push(format!("--endpoints={}", self.address()));
        }
        flags.extend(user.map(|user| format!("--{prefix}user={user}")));
        flags
    }
}

#[test]
fn both_clusters_may_demand_certificates_and_passwords() -> Result<()> {
    let (source, destination) = (Guarded::start("one")?, Guarded::start("two")?);
    let at_source = |words: &[&str]| {
        works(patient(*KVCTL).args(source.flags("", Some("root:one"))).args(words))
    };
    let copies = || {
        let flags = destination.flags("", Some("root:two"));
        works(patient(*KVCTL).args(flags).args(["get", "a/", "--prefix", "--keys-only"]))
    };
    let mirror = |more: &[&str]| {
        let mut command = patient(*KVCTL);
        command.args(source.flags("", Some("root:one")));
        command.args(["make-mirror", "--once", "--prefix=a/"]).args(more);
        command.args(destination.flags("dest-", Some("root:two"))).arg(destination.address());
        works(&mut command)
    };
    at_source(&["put", "a/1", "x"])?;
    let last = at_source(&["put", "a/2", "x", "-w", "fields"])?;
    let revision = last.lines().find_map(|line| line.strip_prefix("\"Revision\" : "));
    // The first key was written before this revision.
    assert_eq!(mirror(&["--rev", revision.unwrap_or_default()])?, "1\n");
    assert_eq!(copies()?.split_whitespace().collect::<Vec<_>>(), ["a/2"]);
    at_source(&["put", "a/3", "x"])?;
    assert_eq!(mirror(&[])?, "1\n", "it continues");
    assert_eq!(copies()?.split_whitespace().collect::<Vec<_>>(), ["a/2", "a/3"]);
    Ok(())
}
