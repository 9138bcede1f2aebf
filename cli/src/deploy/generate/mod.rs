//! `generate`: writes all files that a cluster needs, from one short description: files to start each member by systemd
//! or as a static pod, files that connect Kubernetes to the members, and files for balancers and virtual addresses.
//!
//! All files agree, because they take a member's flags from one list.

mod bird;
mod cloud;
mod envoy;
mod firewall;
mod haproxy;
mod ipvs;
mod keepalived;
mod kubernetes;
mod nginx;
mod pacemaker;
mod unit;
mod vip;

use std::fs;
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use kvd_config::Topology;

use super::description::{self, AddressManager, Description, Program};
use crate::command::{DryRun, Needs, Run};
use crate::failure::Failure;
use crate::global::Global;
use crate::output::Outcome;

/// The check of balancers and of hosts that hold virtual addresses: it excludes members that are learners, without a
/// leader, damaged or stopping.
const CHECK: &str = "/role/voter";
/// Time without traffic after which a balancer drops a connection. Members test idle connections every two hours, so
/// only dead ones last that long.
const IDLE_HOURS_MAX: u32 = 3;

/// The version of kubeadm's configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Kubeadm {
    /// Kubernetes up to 1.30
    V1beta3,
    /// Kubernetes from 1.31 on
    V1beta4,
}

/// Generate files for systemd, static pods and kubeadm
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
    const NEEDS: Needs = Needs::Nothing;
    const DRY_RUN: DryRun<Self> = DryRun::Refused;

    async fn run(self, _: &Global) -> Result<Outcome, Failure> {
        let failed = |path: &Path, error: &dyn std::fmt::Display| {
            Failure::error(format!("{}: {error}", path.display()))
        };
        let cluster = Description::read(&self.files)?;
        cluster.verify(self.topology).map_err(Failure::error)?;
        let mut files = vec![
            ("kubeadm.yaml".to_owned(), kubernetes::kubeadm(&cluster, self.topology, self.kubeadm)),
            ("apiserver.flags".to_owned(), kubernetes::apiserver(&cluster, self.topology)),
        ];
        for member in &cluster.members {
            let flags = cluster.flags(member, self.topology);
            let data_dir = cluster.data_dir(member);
            let unit = unit::unit(&cluster.program, self.topology, data_dir, &flags);
            let pod = kubernetes::pod(&cluster, data_dir, &flags);
            files.push((format!("{}/kvd.service", member.name), unit));
            files.push((format!("{}/kvd.yaml", member.name), pod));
            if self.topology == Topology::External {
                files.push((format!("{}/kvd.nft", member.name), firewall::rules(&cluster)));
            }
        }
        if self.topology == Topology::Stacked {
            files
                .push(("kubeadm-local.yaml".to_owned(), kubernetes::local(&cluster, self.kubeadm)));
        }
        files.extend(balancers(&cluster));
        if let Some(balancer) = cluster.cloud_balancer
            && self.topology == Topology::Stacked
        {
            files.push(("service.yaml".to_owned(), cloud::service(&cluster, balancer)));
        }
        files.extend(addresses(&cluster, self.topology));
        let mut written = String::new();
        for (name, content) in files {
            let path = self.output.join(name);
            let folder = path.parent().unwrap_or(&self.output);
            fs::create_dir_all(folder).map_err(|error| failed(folder, &error))?;
            fs::write(&path, content).map_err(|error| failed(&path, &error))?;
            written.push_str(&format!("{}\n", path.display()));
        }
        Ok(Outcome { stderr: cluster.weak_points(), ..Outcome::printed(written) })
    }
}

/// The place of a host in the order in which hosts take a virtual address. Each address begins with another host.
fn turn(host: usize, address: usize, hosts: usize) -> usize {
    (host + hosts - address % hosts) % hosts
}

/// The files of the program that moves the virtual addresses.
fn addresses(cluster: &Description, topology: Topology) -> Vec<(String, String)> {
    if cluster.virtual_addresses.is_empty() {
        return Vec::new();
    }
    match (cluster.address_manager, &cluster.bgp) {
        (AddressManager::Pacemaker, _) => pacemaker::files(cluster),
        (AddressManager::Kvd, _) => vip::files(cluster),
        (AddressManager::Bird, Some(bgp)) => bird::files(cluster, bgp),
        _ => keepalived::files(cluster, topology),
    }
}

/// The files of all balancers.
fn balancers(cluster: &Description) -> Vec<(String, String)> {
    let Some(balancers) = &cluster.balancers else { return Vec::new() };
    let files = match balancers.program {
        Program::Haproxy => vec![("haproxy.cfg", haproxy::config(cluster))],
        Program::Nginx => {
            vec![("nginx.conf", nginx::config(cluster)), ("members.js", nginx::script(cluster))]
        }
        Program::Ipvs => ipvs::files(cluster),
        Program::Envoy => vec![("envoy.yaml", envoy::config(cluster))],
    };
    let of = |host: &description::Host| {
        let named = |(file, text): &(&str, String)| (format!("{}/{file}", host.name), text.clone());
        files.iter().map(named).collect::<Vec<_>>()
    };
    balancers.hosts.iter().flat_map(of).collect()
}
