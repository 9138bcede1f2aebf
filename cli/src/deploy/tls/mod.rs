//! `tls`: certificates for a cluster without a CA of its own, in the files that kubeadm uses.
//!
//! It makes no second CA for the peer port; `generate` names the members there instead. So existing directories, and flags
//! with one `ca.crt` for both ports, keep working, and an upgrade replaces no certificate.

mod inspect;
mod vault;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use kvd_tls::issue::Order;

use self::vault::Vault;
use super::description::{API_SERVERS, Description, GATEWAY, HELP, Member, Mode, PEER_NAME};
use crate::command::{DryRun, Needs, Run};
use crate::compat::name::Name;
use crate::failure::Failure;
use crate::global::Global;
use crate::output::Outcome;

/// Make, rotate, revoke and inspect certificates
#[derive(Args)]
#[command(after_help = "\
Example:
  echo 'members: [{name: a, address: 10.0.0.1}]' > cluster.yaml
  kvctl tls init --output files cluster.yaml
  kvctl tls inspect files/a/pki/etcd/server.crt")]
pub(crate) struct Tls {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Create a CA, and certificates for each member and for API servers
    Init(Issue),
    /// Issue certificates for members that were added to the description
    AddMember(Issue),
    /// Replace all certificates; members read changed files without a restart
    Rotate(Rotate),
    /// Revoke certificates: add them to the revocation list (CRL) that members check
    Revoke(Revoke),
    /// Show the subject, names and expiry of certificates, in files or of running servers
    Inspect(inspect::Inspect),
}

/// Arguments of commands that make certificates.
#[derive(Args)]
struct Issue {
    /// Directory to write to; keep the keys in its subdirectory `ca` secret
    #[arg(long, value_name = "DIR", default_value = ".")]
    output: PathBuf,
    /// How many days certificates are valid; a CA is valid ten times as long
    #[arg(long, value_name = "DAYS", default_value = "365", value_parser = clap::value_parser!(i32).range(1..=36500))]
    days: i32,
    /// Make each member's certificate valid for all names in the balancers' domain; a stolen key then passes for all
    #[arg(long)]
    wildcard: bool,
    /// Description of the cluster, in YAML, as for `generate`
    #[arg(value_name = "FILE", required = true, long_help = HELP)]
    files: Vec<PathBuf>,
}

#[derive(Args)]
struct Rotate {
    /// Replace the CA, too. Both are valid until the next `rotate`, so bring the files to all members first
    #[arg(long)]
    ca: bool,
    /// Replace only the certificates of this member or balancer
    #[arg(long, value_name = "NAME", conflicts_with = "ca")]
    only: Option<String>,
    #[command(flatten)]
    issue: Issue,
}

#[derive(Args)]
struct Revoke {
    /// Directory that `init` wrote to
    #[arg(long, value_name = "DIR", default_value = ".")]
    output: PathBuf,
    /// Certificates to revoke
    #[arg(value_name = "CERTIFICATE", required = true)]
    certificates: Vec<PathBuf>,
}

impl Run for Tls {
    const NEEDS: Needs = Needs::Nothing;
    const DRY_RUN: DryRun<Self> = DryRun::Refused;

    fn needs(&self, _: Name) -> Needs {
        if matches!(self.action, Action::Inspect(_)) { Self::NEEDS } else { Needs::Files }
    }

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        if global.member.is_some() && !matches!(self.action, Action::Inspect(_)) {
            return Err(Failure::bad_args(
                "--member chooses a connection; for the files of one member, use `rotate --only`",
            ));
        }
        match self.action {
            // Nothing is written before the description was read.
            Action::Init(issue) => {
                let cluster = issue.cluster()?;
                let vault = Vault::create(&issue.output, 10 * issue.days)?;
                issue.all(&cluster, vault, |_| true)
            }
            Action::AddMember(issue) => {
                let cluster = issue.cluster()?;
                let vault = Vault::open(&issue.output)?;
                let is_new = |host: &str| !issue.output.join(host).join("pki").exists();
                issue.all(&cluster, vault, is_new)
            }
            Action::Rotate(Rotate { ca, only, issue }) => {
                let cluster = issue.cluster()?;
                if let Some(name) = only.as_ref().filter(|name| !hosts(&cluster).contains(name)) {
                    return Err(Failure::bad_args(format!(
                        "--only: no host with certificates is called {name:?}"
                    )));
                }
                let mut vault = Vault::open(&issue.output)?;
                if ca {
                    vault.replace(10 * issue.days)?;
                } else if only.is_none() {
                    vault.forget_previous()?;
                }
                issue.all(&cluster, vault, |host| only.as_ref().is_none_or(|only| only == host))
            }
            Action::Revoke(Revoke { output, certificates }) => {
                let mut vault = Vault::open(&output)?;
                vault.revoke(&certificates)?;
                Ok(Outcome::printed(vault.written()))
            }
            Action::Inspect(inspect) => inspect.run(global).await,
        }
    }
}

/// The balancers that end the encryption, and so need certificates.
fn gateways(cluster: &Description) -> impl Iterator<Item = &String> {
    let balancers = cluster.balancers.iter().filter(|_| cluster.mode() == Some(Mode::Path));
    balancers.flat_map(|balancers| &balancers.hosts).map(|host| &host.name)
}

/// All hosts in the description that need certificates.
fn hosts(cluster: &Description) -> Vec<&String> {
    cluster.members.iter().map(|member| &member.name).chain(gateways(cluster)).collect()
}

impl Issue {
    fn cluster(&self) -> Result<Description, Failure> {
        let cluster = Description::read(&self.files)?;
        if self.wildcard && cluster.domain_of_members().is_none() {
            return Err(Failure::bad_args("--wildcard needs balancers with the mode subdomain"));
        }
        Ok(cluster)
    }

    /// Makes the certificates of the selected hosts, and those of API servers on other hosts.
    fn all(
        &self,
        cluster: &Description,
        mut vault: Vault,
        selected: impl Fn(&str) -> bool,
    ) -> Result<Outcome, Failure> {
        let members = cluster.members.iter().filter(|member| selected(&member.name));
        let members: Vec<&Member> = members.collect();
        if !hosts(cluster).iter().any(|host| selected(host)) {
            return Err(Failure::error("all members in the description have certificates"));
        }
        vault.ensure_valid()?;
        for member in members {
            let address = member.address.to_string();
            let names = [&member.name, "localhost", &address, "127.0.0.1", "::1"];
            let mut names: Vec<String> = names.map(str::to_owned).to_vec();
            names.sort();
            names.dedup();
            let entrances = [names.clone(), self.shared_names(cluster, member)].concat();
            names.push(PEER_NAME.to_owned());
            for (file, names) in [("server", entrances), ("peer", names)] {
                let owner = Order { names, for_server: true, ..self.client(&member.name) };
                vault.issue(&format!("{}/pki/etcd/{file}", member.name), &owner)?;
            }
            let probe = self.client("kube-etcd-healthcheck-client");
            vault.issue(&format!("{}/pki/etcd/healthcheck-client", member.name), &probe)?;
            self.api_server(&mut vault, &member.name)?;
        }
        for host in gateways(cluster).filter(|host| selected(host)) {
            vault.share(&format!("{host}/pki/etcd"))?;
            let names = cluster.shared_names();
            let shown = Order { names, for_server: true, for_client: false, ..self.client(host) };
            vault.issue(&format!("{host}/pki/etcd/server"), &shown)?;
            vault.issue(&format!("{host}/pki/etcd/gateway-client"), &self.client(GATEWAY))?;
        }
        if selected(API_SERVERS) {
            self.api_server(&mut vault, API_SERVERS)?;
        }
        let warning =
            "with --wildcard, the stolen key of one member passes for every host in the domain";
        let stderr = self.wildcard.then(|| warning.to_owned()).into_iter().collect();
        Ok(Outcome { stderr, ..Outcome::printed(vault.written()) })
    }

    /// If balancers pass encrypted connections on, clients look for their addresses in the member's certificate.
    fn shared_names(&self, cluster: &Description, member: &Member) -> Vec<String> {
        if cluster.mode() == Some(Mode::Path) {
            return Vec::new();
        }
        let label = if self.wildcard { "*" } else { &member.name };
        let own = cluster.domain_of_members().map(|domain| format!("{label}.{domain}"));
        cluster.shared_names().into_iter().chain(own).collect()
    }

    /// Makes the files with which an API server on this host connects.
    fn api_server(&self, vault: &mut Vault, host: &str) -> Result<(), Failure> {
        vault.share(&format!("{host}/pki/etcd"))?;
        let client = self.client("kube-apiserver-etcd-client");
        vault.issue(&format!("{host}/pki/apiserver-etcd-client"), &client)
    }

    fn client(&self, common_name: &str) -> Order {
        let common_name = common_name.to_owned();
        Order { common_name, for_client: true, days: 0..self.days, ..Order::default() }
    }
}
