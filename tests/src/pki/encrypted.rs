//! A cluster whose ports are all encrypted.

use std::path::Path;
use std::process::Output;

use kvd_kit::cluster::{Cluster, Place, Program};
use kvd_kit::programs;
use tempfile::TempDir;

use crate::pki::Pki;

/// Members whose ports are all encrypted.
pub struct Encrypted {
    /// The members.
    pub cluster: Cluster,
    /// Their certificates, and those of clients.
    pub pki: Pki,
    /// For another member; its address is in the certificates.
    pub spare: Place,
    /// Contains the data directories. Declared last, so that it is removed after the members end.
    pub folder: TempDir,
}

impl Encrypted {
    /// Starts `count` members with these further flags.
    pub fn start(program: &Program, count: usize, flags: &[String]) -> anyhow::Result<Self> {
        let folder = kvd_kit::cluster::memory_folder()?;
        let place = |_| Place { encrypted: true, ..Place::new(folder.path().to_owned()) };
        let places: Vec<Place> = (0..=count).map(place).collect();
        let addresses: Vec<_> = places.iter().map(|place| place.address).collect();
        let pki = Pki::new(&addresses)?;
        let flags = [pki.flags(), flags.to_vec()].concat();
        let cluster = Cluster::start_at(program, places[..count].to_vec(), &flags)?;
        Ok(Self { cluster, pki, spare: places[count].clone(), folder })
    }

    /// Runs etcdctl or kvctl with the client certificate of this name.
    pub fn ctl(&self, program: &Path, client: &str, arguments: &[&str]) -> anyhow::Result<Output> {
        let file = |end: &str| self.pki.file(&format!("{client}.{end}"));
        let mut command = programs::command(program);
        command.arg("--cacert").arg(self.pki.file("ca.crt"));
        if !client.is_empty() {
            command.arg("--cert").arg(file("crt")).arg("--key").arg(file("key"));
        }
        if !arguments.iter().any(|argument| argument.starts_with("--endpoints")) {
            command.arg(format!("--endpoints={}", self.cluster.endpoints().join(",")));
        }
        Ok(command.args(arguments).output()?)
    }
}
