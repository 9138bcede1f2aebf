//! The description of a cluster: its members, and the ways to them and to the API servers of its control plane.

mod checks;
mod control_plane;
mod entrance;
mod flags;
mod foreign;
mod mode;
mod text;

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use anyhow::{Result, anyhow, bail};
use kvd_config::{Invocation, Topology};
use serde::Deserialize;

pub(crate) use self::control_plane::API_PORT;
use self::control_plane::ControlPlane;
pub(crate) use self::entrance::{AddressManager, Entrance, Host, Program, Service, VirtualAddress};
use self::entrance::{Balancers, Bgp, CloudBalancer, Provider};
pub(crate) use self::flags::NamedPath;
pub(crate) use self::mode::{GATEWAY, Mode};
use crate::failure::Failure;

pub(crate) const HELP: &str = "\
Description of the cluster, in YAML:

  members:                        # required
  - {name: a, address: 10.0.0.1}
  - {name: b, address: 10.0.0.2}
  - {name: c, address: 10.0.0.3}  # with `witness: true`, it only votes: it avoids leadership and serves no clients
  clients: [10.0.0.0/16]          # where clients are, besides the control plane
  public: false                   # true: without clients and certificates, every host may read and write all data
  name: kvd                       # distinguishes clusters
  data-dir: /var/lib/kvd          # a member may have its own
  program: /usr/local/bin/kvd     # in the systemd unit
  image: kvd:1.2.3                # in the static pod; default: kvd with kvctl's version
  client-port: 2379
  peer-port: 2380
  metrics-port: 2381
  certificates: /etc/kubernetes/pki/etcd  # mTLS for all connections; kvctl tls makes the files
  revocation-list: true           # false for files of kubeadm or another tool: they have no revoked.crl, and other names
  flags: [--quota-backend-bytes=8589934592]

  balancers:                      # load balancers in front of the members
    program: haproxy              # or nginx, envoy, ipvs
    hosts: [{name: lb1, address: 10.0.0.11}, {name: lb2, address: 10.0.0.12}]
    domain: kv.example            # their name; needs certificates
    mode: subdomain               # a.kv.example leads to member a; with path, kv.example/m/a does
  virtual-addresses:              # VIPs; each is held by one healthy balancer; without balancers, by a member
  - address: 10.0.0.20
    interface: eth0               # default: the interface of the route to the address
    router-id: 51                 # 1 to 255; default: derived from the cluster's name and the address
    strict: false                 # true: if all hosts are unhealthy, none holds it; otherwise the last one keeps it
  address-manager: keepalived     # moves the virtual addresses; or pacemaker, bird, kvd
  bgp:                            # for bird: all healthy hosts announce the addresses to these routers
    as-number: 64512
    routers: [{address: 10.0.0.254, as-number: 64513}]
  cloud-balancer:                 # writes a Service for which the provider makes a balancer; for --topology stacked
    provider: aws                 # or gcp, azure, openstack; or metallb, with `address`
    internal: true                # false: reachable from the internet
  port: 2379                      # of balancers and virtual addresses; default: client-port

  control-plane:                  # the way to the API servers of Kubernetes
    hosts: [{name: cp1, address: 10.0.0.31}]  # for --topology stacked, default: the members, without witnesses
    balancers: {program: haproxy, hosts: [{name: lb1, address: 10.0.0.11}, {name: lb2, address: 10.0.0.12}]}
    virtual-addresses: [{address: 10.0.0.21}]  # held by a balancer; without balancers, by one of the hosts
    cloud-balancer: {provider: aws}
    name: kubernetes.example      # in kubeconfigs; default: the first virtual address, or the only balancer
    port: 6443                    # in kubeconfigs
    api-server-port: 6443         # behind balancers
    health-port: 2382             # on the loopback address of balancers

Further files add settings of the control plane that you already have: a kubeconfig, Konvoy's cluster.yaml and
inventory.yaml, or a bundle of Charmed Kubernetes.";

/// Folders beside those of the members.
pub(crate) const AUTHORITY: &str = "ca";
pub(crate) const API_SERVERS: &str = "apiserver";
const OWN_FOLDERS: [&str; 2] = [AUTHORITY, API_SERVERS];

/// A name that only the peer certificates of `kvctl tls` have. Members admit it, so they need no restart when another
/// one joins. No name server knows the domain.
pub(crate) const PEER_NAME: &str = "peer.kvd.invalid";

/// A cluster's description; [`HELP`] explains the fields.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) struct Description {
    pub(crate) members: Vec<Member>,
    #[serde(default)]
    clients: Vec<String>,
    /// Whether the store may be open to every host.
    #[serde(default)]
    public: bool,
    #[serde(default = "name")]
    pub(crate) name: String,
    #[serde(default = "data_dir")]
    data_dir: String,
    #[serde(default = "program")]
    pub(crate) program: String,
    #[serde(default = "image")]
    pub(crate) image: String,
    #[serde(default = "client_port")]
    pub(crate) client_port: u16,
    #[serde(default = "peer_port")]
    pub(crate) peer_port: u16,
    #[serde(default = "metrics_port")]
    pub(crate) metrics_port: u16,
    /// The folder of the certificates on the members' hosts. Without it, nothing is encrypted.
    pub(crate) certificates: Option<String>,
    #[serde(default = "revocation_list")]
    pub(crate) revocation_list: bool,
    #[serde(default)]
    flags: Vec<String>,
    pub(crate) balancers: Option<Balancers>,
    #[serde(default)]
    virtual_addresses: Vec<VirtualAddress>,
    #[serde(default)]
    pub(crate) address_manager: AddressManager,
    pub(crate) bgp: Option<Bgp>,
    cloud_balancer: Option<CloudBalancer>,
    /// The port of balancers and virtual addresses.
    port: Option<u16>,
    /// Names by which clients know a balancer, from their own files.
    #[serde(skip)]
    names: Vec<String>,
    #[serde(default)]
    control_plane: ControlPlane,
    /// The file that this was read from, for errors.
    #[serde(skip)]
    file: PathBuf,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) struct Member {
    pub(crate) name: String,
    pub(crate) address: IpAddr,
    data_dir: Option<String>,
    /// Whether it only votes, so that the cluster survives the loss of one of two other members.
    #[serde(default)]
    pub(crate) witness: bool,
}

impl Member {
    fn host(&self) -> Host {
        Host { name: self.name.clone(), address: self.address }
    }

    /// A witness runs on no control plane's host.
    pub(crate) fn topology(&self, of_cluster: Topology) -> Topology {
        if self.witness { Topology::External } else { of_cluster }
    }
}

fn name() -> String {
    "kvd".to_owned()
}

fn data_dir() -> String {
    "/var/lib/kvd".to_owned()
}

fn program() -> String {
    "/usr/local/bin/kvd".to_owned()
}

fn image() -> String {
    concat!("kvd:", env!("CARGO_PKG_VERSION")).to_owned()
}

fn revocation_list() -> bool {
    true
}

fn client_port() -> u16 {
    2379
}

fn peer_port() -> u16 {
    2380
}

fn metrics_port() -> u16 {
    2381
}

/// Whether a name consists of letters, digits and `-_.`, so that it can name a folder and stand in any file.
fn is_name(name: &str) -> bool {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    !name.is_empty() && !name.starts_with('.') && name.chars().all(plain)
}

impl Description {
    /// Reads a description, and files of other tools that add to it.
    pub(crate) fn read(files: &[PathBuf]) -> Result<Self, Failure> {
        let mut described = None;
        let mut added = Vec::new();
        let read = |file: &PathBuf| {
            let failed = |error| Failure::error(format!("{}: {error}", file.display()));
            fs::read_to_string(file).map_err(failed)
        };
        let texts = files.iter().map(read).collect::<Result<Vec<_>, _>>()?;
        let endpoint = foreign::control_plane_endpoint(&texts);
        for (file, text) in files.iter().zip(texts) {
            let failed =
                |error: anyhow::Error| Failure::error(format!("{}: {error}", file.display()));
            if let Some(settings) = foreign::parse(&text, endpoint.as_deref()).map_err(failed)? {
                added.push((file, settings));
                continue;
            }
            let cluster = Self { file: file.clone(), ..Self::parse(&text).map_err(failed)? };
            if described.replace(cluster).is_some() {
                return Err(failed(anyhow!("a second description of a cluster; one is needed")));
            }
        }
        let mut cluster = described.ok_or_else(|| {
            Failure::error("a description with the cluster's members is needed, too; see --help")
        })?;
        for (file, settings) in added {
            let failed = |error| Failure::error(format!("{}: {error}", file.display()));
            cluster.add(settings);
            cluster.check_entrances().map_err(failed)?;
        }
        Ok(cluster)
    }

    /// Parses a description. The error says what is wrong with it.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let read: Self = serde_saphyr::from_str(text)?;
        if read.members.is_empty() {
            bail!("members: at least one is needed");
        }
        if read.servers().is_empty() {
            bail!("members: all are witnesses, so none would serve clients");
        }
        let names: BTreeSet<_> = read.members.iter().map(|member| &member.name).collect();
        let addresses: BTreeSet<_> = read.members.iter().map(|member| member.address).collect();
        if names.len() < read.members.len() || addresses.len() < read.members.len() {
            bail!("members: two have the same name or address");
        }
        read.check_text()?;
        read.check_entrances()?;
        Ok(read)
    }

    fn url(&self, address: IpAddr, port: u16) -> String {
        let scheme = if self.certificates.is_some() { "https" } else { "http" };
        format!("{scheme}://{}", SocketAddr::new(address, port))
    }

    /// The members that serve clients.
    fn servers(&self) -> Vec<Host> {
        self.members.iter().filter(|member| !member.witness).map(Member::host).collect()
    }

    /// The client URLs of all members that serve clients.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.servers().iter().map(|host| self.url(host.address, self.client_port)).collect()
    }

    /// The URL at which an API server reaches the member on its own host.
    pub(crate) fn loopback(&self) -> String {
        self.url(Ipv4Addr::LOCALHOST.into(), self.client_port)
    }

    /// The data directory of a member.
    pub(crate) fn data_dir<'a>(&'a self, member: &'a Member) -> &'a str {
        member.data_dir.as_deref().unwrap_or(&self.data_dir)
    }

    /// The data directory of members that have none of their own.
    pub(crate) fn common_data_dir(&self) -> &str {
        &self.data_dir
    }

    /// Adds what follows from the topology, and checks that the members would start with their flags. The error names
    /// the file.
    pub(crate) fn settle(mut self, topology: Topology) -> Result<Self> {
        self.settle_control_plane(topology);
        let checked = self.check_entrances().and_then(|()| self.check_topology(topology));
        let checked = checked.and_then(|()| self.verify_flags(topology));
        checked.map_err(|error| anyhow!("{}: {error}", self.file.display()))?;
        Ok(self)
    }

    fn verify_flags(&self, topology: Topology) -> Result<()> {
        for member in &self.members {
            let flags = self.flags(member, topology);
            let no_file = |_: &std::path::Path| Err(std::io::ErrorKind::NotFound.into());
            match kvd_config::parse("kvd", &flags, [], no_file) {
                Ok(Invocation::Serve(config)) => {
                    config.verify_bootstrap(str::to_owned)?;
                }
                Ok(Invocation::Print(_)) => {
                    bail!("flags: --help and --version start no member");
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TWO: &str = "members: [{name: a, address: 10.0.0.1}, {name: b, address: 'fd00::1'}]\n";

    #[test]
    fn flags_follow_from_the_description() {
        let cluster = Description::parse(TWO).unwrap();
        let flags = cluster.flags(&cluster.members[1], Topology::Stacked);
        assert!(flags.contains(&"--listen-client-urls=http://[fd00::1]:2379".to_owned()));
        let initial = "--initial-cluster=a=http://10.0.0.1:2380,b=http://[fd00::1]:2380";
        assert!(flags.contains(&initial.to_owned()), "{flags:?}");
        let cluster = cluster.settle(Topology::Stacked).unwrap();
        assert!(
            cluster.settle(Topology::External).unwrap_err().to_string().contains("client-networks")
        );
    }

    #[test]
    fn certificates_encrypt_everything() {
        let cluster = Description::parse(&format!("{TWO}certificates: /pki/etcd")).unwrap();
        let flags = cluster.flags(&cluster.members[0], Topology::Stacked).join("\n");
        assert!(flags.contains("--listen-peer-urls=https://10.0.0.1:2380"));
        assert!(flags.contains("--peer-trusted-ca-file=/pki/etcd/ca.crt"));
        assert_eq!(flags.matches("http://").count(), 1, "the port for metrics on loopback");
        cluster.settle(Topology::Stacked).unwrap();
        let ca = "members: [{name: ca, address: 10.0.0.1}]\ncertificates: /pki";
        assert!(Description::parse(ca).unwrap_err().to_string().contains("folder"));
    }

    #[test]
    fn members_are_named_unless_their_certificates_may_have_other_names() {
        let allowed = |more: &str| {
            let cluster = Description::parse(&format!("{TWO}certificates: /pki\n{more}")).unwrap();
            let cluster = cluster.settle(Topology::Stacked).unwrap();
            let flags = cluster.flags(&cluster.members[0], Topology::Stacked);
            flags.into_iter().filter(|flag| flag.contains("allowed")).collect::<Vec<_>>()
        };
        assert_eq!(allowed(""), ["--peer-cert-allowed-hostname=peer.kvd.invalid,a,b"]);
        assert_eq!(allowed("flags: [--peer-cert-allowed-cn=a]"), ["--peer-cert-allowed-cn=a"]);
        assert_eq!(allowed("revocation-list: false"), [""; 0]);
    }

    #[test]
    fn what_is_wrong_is_named() {
        let error = |text: &str| {
            let described = Description::parse(text);
            described.and_then(|cluster| cluster.settle(Topology::Stacked)).unwrap_err().to_string()
        };
        assert!(error("members: []").contains("at least one"));
        assert!(error("members: [{name: a/b, address: 10.0.0.1}]").contains("not a name"));
        assert!(error("members: [{name: a, address: host}]").contains("IP address"));
        assert!(error(&format!("{TWO}colour: red")).contains("colour"));
        assert!(error(&format!("{TWO}flags: [--nonsense]")).contains("nonsense"));
        let twice = "members: [{name: a, address: 10.0.0.1}, {name: a, address: 10.0.0.2}]";
        assert!(error(twice).contains("the same name"));
    }
}
