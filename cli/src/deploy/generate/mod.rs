//! `generate`: writes all files that a cluster needs, from one short description: files to start each member by systemd
//! or as a static pod, files that connect Kubernetes to the members, and files for the balancers and virtual addresses of
//! the members and of the API servers.
//!
//! The text of each file is a template in `../templates`. All files agree, because they are rendered from one set of
//! values.

mod entrances;
mod files;
mod mounts;
mod render;
mod values;
mod warnings;

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use kvd_config::Topology;
use ring::rand::{SecureRandom as _, SystemRandom};

use self::values::Kubeadm;
use super::description::{self, Description};
use crate::command::{DryRun, Needs, Run};
use crate::failure::Failure;
use crate::global::Global;
use crate::output::Outcome;

/// The file with the secret that Corosync's hosts share.
const COROSYNC_KEY: &str = "authkey";

/// The file with the store's Service.
const SERVICE: &str = "service.yaml";

/// Generate files for systemd, kubeadm, load balancers and virtual IP addresses
#[derive(Args)]
#[command(after_help = "\
Example:
  echo 'members: [{name: a, address: 10.0.0.1}]' > cluster.yaml
  kvctl generate --topology stacked --output files cluster.yaml")]
pub(crate) struct Generate {
    /// Where members run: `stacked` on the control plane's hosts, where each API server uses the member beside it;
    /// `external` on separate hosts, open to the networks in the description
    #[arg(long, value_name = "stacked|external")]
    topology: Topology,
    /// Version of kubeadm's configuration
    #[arg(long, value_enum, default_value = "v1beta4")]
    kubeadm: Kubeadm,
    /// Directory to write to
    #[arg(long, value_name = "DIR", default_value = ".")]
    output: PathBuf,
    /// Description of the cluster, in YAML
    #[arg(value_name = "FILE", required = true, long_help = description::HELP)]
    files: Vec<PathBuf>,
}

impl Run for Generate {
    const NEEDS: Needs = Needs::Files;
    const DRY_RUN: DryRun<Self> = DryRun::Refused;

    async fn run(self, _: &Global) -> Result<Outcome, Failure> {
        let failed = |path: &Path, error: &dyn std::fmt::Display| {
            Failure::error(format!("{}: {error}", path.display()))
        };
        let cluster = Description::read(&self.files)?;
        let explained = |error: anyhow::Error| Failure::error(format!("{error:#}"));
        let cluster = cluster.settle(self.topology).map_err(explained)?;
        let mut values = values::of(&cluster, self.topology, self.kubeadm);
        values["corosync_key"] = self.corosync_key(&cluster)?.into();
        let files = files::all(&cluster, self.topology, values).map_err(explained)?;
        let (mut written, mut warnings) = (String::new(), warnings::all(&cluster, self.topology));
        if self.output.join(SERVICE).exists() && !files.iter().any(|(name, _)| name == SERVICE) {
            warnings.push(format!(
                "{SERVICE} is not of this run; if it opens the store, delete it, and the Service kvd in kube-system"
            ));
        }
        for (name, content) in files {
            let path = self.output.join(name);
            let folder = path.parent().unwrap_or(&self.output);
            fs::create_dir_all(folder).map_err(|error| failed(folder, &error))?;
            let mode = if path.ends_with(COROSYNC_KEY) {
                0o600
            } else if content.starts_with("#!/bin/sh") {
                0o777
            } else {
                0o666
            };
            let file =
                OpenOptions::new().write(true).create(true).truncate(true).mode(mode).open(&path);
            file.and_then(|mut file| file.write_all(content.as_bytes()))
                .map_err(|error| failed(&path, &error))?;
            written.push_str(&format!("{}\n", path.display()));
        }
        Ok(Outcome { stderr: warnings, ..Outcome::printed(written) })
    }
}

impl Generate {
    /// The key of an earlier run, because hosts with different keys do not hear each other; or else a new one.
    fn corosync_key(&self, cluster: &Description) -> Result<String, Failure> {
        let read = |host: &str| fs::read_to_string(self.output.join(host).join(COROSYNC_KEY)).ok();
        let mut earlier = cluster.holders().into_iter().filter_map(|host| read(&host.name));
        if let Some(key) = earlier.find(|key| !key.trim().is_empty()) {
            return Ok(key.trim().to_owned());
        }
        let mut bytes = [0; 192];
        let filled = SystemRandom::new().fill(&mut bytes);
        filled.map_err(|_| Failure::error("the system has no random numbers"))?;
        Ok(STANDARD.encode(bytes))
    }
}
