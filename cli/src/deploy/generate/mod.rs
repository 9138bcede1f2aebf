//! `generate`: writes all files that a cluster needs, from one short description: files to start each member by systemd
//! or as a static pod, files that connect Kubernetes to the members, and files for balancers and virtual addresses.
//!
//! The text of each file is a template in `../templates`. All files agree, because they are rendered from one set of
//! values.

mod files;
mod render;
mod values;

use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use kvd_config::Topology;

use self::values::Kubeadm;
use super::description::{self, Description};
use crate::command::{DryRun, Needs, Run};
use crate::failure::Failure;
use crate::global::Global;
use crate::output::Outcome;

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
        cluster.verify(self.topology).map_err(explained)?;
        let values = values::of(&cluster, self.topology, self.kubeadm);
        let files = files::all(&cluster, self.topology, values).map_err(explained)?;
        let mut written = String::new();
        for (name, content) in files {
            let path = self.output.join(name);
            let folder = path.parent().unwrap_or(&self.output);
            fs::create_dir_all(folder).map_err(|error| failed(folder, &error))?;
            fs::write(&path, content).map_err(|error| failed(&path, &error))?;
            written.push_str(&format!("{}\n", path.display()));
        }
        let mut warnings = cluster.weak_points();
        warnings.extend(values::tag_warning(&cluster, self.topology));
        Ok(Outcome { stderr: warnings, ..Outcome::printed(written) })
    }
}
