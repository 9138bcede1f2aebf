//! The description of a cluster, and the members' flags that follow from it.

mod entrance;
mod foreign;
mod mode;
mod text;

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use anyhow::{Result, anyhow, bail};
use kvd_config::{Invocation, Topology};
use serde::Deserialize;

pub(crate) use self::entrance::{AddressManager, Host, Program};
use self::entrance::{Balancers, Bgp, CloudBalancer, Provider, VirtualAddress};
pub(crate) use self::mode::{GATEWAY, Mode};
use crate::failure::Failure;

pub(crate) const HELP: &str = "\
Description of the cluster, in YAML:

  members:                        # required
  - {name: a, address: 10.0.0.1}
  - {name: b, address: 10.0.0.2}
  - {name: c, address: 10.0.0.3}
  clients: [10.0.0.0/16]          # where clients are; for --topology external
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
    provider: aws                 # or gcp, azure, openstack
    internal: true                # false: reachable from the internet
  port: 2379                      # of balancers and virtual addresses; default: client-port

Further files add settings of balancers and virtual addresses that you already have: a kubeconfig, or Konvoy's
cluster.yaml and inventory.yaml.";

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
    pub(crate) virtual_addresses: Vec<VirtualAddress>,
    #[serde(default)]
    pub(crate) address_manager: AddressManager,
    pub(crate) bgp: Option<Bgp>,
    pub(crate) cloud_balancer: Option<CloudBalancer>,
    /// The port of balancers and virtual addresses.
    port: Option<u16>,
    /// Names by which clients know a balancer, from their own files.
    #[serde(skip)]
    names: Vec<String>,
    /// The virtual address of the API servers, if another tool's file has it.
    #[serde(skip)]
    api_address: Option<IpAddr>,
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
            cluster.check_entrance().map_err(failed)?;
        }
        Ok(cluster)
    }

    /// Parses a description. The error says what is wrong with it.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let read: Self = serde_saphyr::from_str(text)?;
        if read.members.is_empty() {
            bail!("members: at least one is needed");
        }
        if let Some(member) = read.members.iter().find(|member| !is_name(&member.name)) {
            bail!("members: {:?} is not a name of letters, digits and -_.", member.name);
        }
        let balancers = read.balancers.iter().flat_map(|it| &it.hosts).map(|host| &host.name);
        let mut hosts = read.members.iter().map(|member| &member.name).chain(balancers);
        let folder = hosts.find(|name| OWN_FOLDERS.contains(&name.as_str()));
        if let Some(name) = folder.filter(|_| read.certificates.is_some()) {
            bail!("the name {name:?} is that of a folder for other certificates");
        }
        let names: BTreeSet<_> = read.members.iter().map(|member| &member.name).collect();
        let addresses: BTreeSet<_> = read.members.iter().map(|member| member.address).collect();
        if names.len() < read.members.len() || addresses.len() < read.members.len() {
            bail!("members: two have the same name or address");
        }
        read.check_text()?;
        read.check_entrance()?;
        Ok(read)
    }

    fn url(&self, address: IpAddr, port: u16) -> String {
        let scheme = if self.certificates.is_some() { "https" } else { "http" };
        format!("{scheme}://{}", SocketAddr::new(address, port))
    }

    /// The client URLs of all members.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(|member| self.url(member.address, self.client_port)).collect()
    }

    /// The address at which a member serves clients.
    pub(crate) fn client_address(&self, member: &Member) -> SocketAddr {
        SocketAddr::new(member.address, self.client_port)
    }

    /// The address at which a member answers the health checks of balancers.
    pub(crate) fn metrics_address(&self, member: &Member) -> SocketAddr {
        SocketAddr::new(member.address, self.metrics_port)
    }

    /// The URL at which an API server reaches the member on its own host.
    pub(crate) fn loopback(&self) -> String {
        self.url(Ipv4Addr::LOCALHOST.into(), self.client_port)
    }

    /// The URLs at which a member serves clients. If members hold virtual addresses, these are all addresses, because a
    /// virtual address comes and goes while the member runs.
    fn listens(&self, member: &Member, topology: Topology) -> Vec<String> {
        if !self.members_hold_addresses() {
            return vec![self.url(member.address, self.client_port)];
        }
        let all: IpAddr =
            if self.has_v6() { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
        self.client_ports(topology).into_iter().map(|port| self.url(all, port)).collect()
    }

    /// The ports at which members serve clients.
    pub(crate) fn client_ports(&self, topology: Topology) -> Vec<u16> {
        let mut ports = vec![self.client_port];
        // The API server on a control plane's host uses the other port.
        if self.members_hold_addresses()
            && topology == Topology::External
            && self.port() != self.client_port
        {
            ports.push(self.port());
        }
        ports
    }

    /// The URLs at which a member answers health checks: on its own host, and of balancers.
    fn checked(&self, member: &Member) -> Vec<String> {
        let mut addresses = vec![IpAddr::from(Ipv4Addr::LOCALHOST)];
        if self.balancers.is_some() {
            addresses.push(member.address);
        }
        let url = |address| format!("http://{}", SocketAddr::new(address, self.metrics_port));
        addresses.into_iter().map(url).collect()
    }

    /// The data directory of a member.
    pub(crate) fn data_dir<'a>(&'a self, member: &'a Member) -> &'a str {
        member.data_dir.as_deref().unwrap_or(&self.data_dir)
    }

    /// The data directory of members that have none of their own.
    pub(crate) fn common_data_dir(&self) -> &str {
        &self.data_dir
    }

    /// The flags in the description.
    pub(crate) fn own_flags(&self) -> &[String] {
        &self.flags
    }

    /// A member's command line, without the program.
    pub(crate) fn flags(&self, member: &Member, topology: Topology) -> Vec<String> {
        let advertised = self.url(member.address, self.client_port);
        let peer = self.url(member.address, self.peer_port);
        let peers = self
            .members
            .iter()
            .map(|member| format!("{}={}", member.name, self.url(member.address, self.peer_port)));
        let mut flags = vec![
            format!("--name={}", member.name),
            format!("--data-dir={}", self.data_dir(member)),
            format!("--listen-client-urls={}", self.listens(member, topology).join(",")),
            format!("--advertise-client-urls={advertised}"),
            format!("--listen-peer-urls={peer}"),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--initial-cluster={}", peers.collect::<Vec<_>>().join(",")),
            format!("--initial-cluster-token={}", self.name),
            format!("--listen-metrics-urls={}", self.checked(member).join(",")),
            // The value that kubeadm sets for the API server's watch cache.
            "--watch-progress-notify-interval=5s".to_owned(),
            format!("--topology={topology}"),
        ];
        if let Some(folder) = &self.certificates {
            for (kind, files, revoked) in
                [("", "server", "client-crl-file"), ("peer-", "peer", "peer-crl-file")]
            {
                flags.extend([
                    format!("--{kind}cert-file={folder}/{files}.crt"),
                    format!("--{kind}key-file={folder}/{files}.key"),
                    format!("--{kind}client-cert-auth=true"),
                    format!("--{kind}trusted-ca-file={folder}/ca.crt"),
                ]);
                if self.revocation_list {
                    flags.push(format!("--{revoked}={folder}/revoked.crl"));
                }
            }
            flags.extend(self.allowed_peers());
        }
        if !self.clients.is_empty() {
            let balancers = self.balancers.iter().flat_map(|balancers| &balancers.hosts);
            let balancers = balancers.map(|host| host.address.to_string());
            let networks: Vec<String> = self.clients.iter().cloned().chain(balancers).collect();
            flags.push(format!("--client-networks={}", networks.join(",")));
        }
        flags.extend(self.mode_flags());
        flags.extend_from_slice(&self.flags);
        flags
    }

    /// The flag that keeps clients' certificates from the peer port. Certificates that lack [`PEER_NAME`] pass by their
    /// member's name. The names in the files of other tools are unknown, so members then check addresses themselves.
    fn allowed_peers(&self) -> Option<String> {
        let is_own =
            |flag: &String| flag.contains("peer-cert-") || flag.contains("peer-client-cert-file");
        let is_given = self.flags.iter().any(is_own);
        let names = self.members.iter().map(|member| member.name.as_str());
        let names: Vec<&str> = std::iter::once(PEER_NAME).chain(names).collect();
        (self.revocation_list && !is_given)
            .then(|| format!("--peer-cert-allowed-hostname={}", names.join(",")))
    }

    /// Checks that the members would start with their flags. The error names the file.
    pub(crate) fn verify(&self, topology: Topology) -> Result<()> {
        let named = |error| anyhow!("{}: {error}", self.file.display());
        self.verify_flags(topology).map_err(named)
    }

    fn verify_flags(&self, topology: Topology) -> Result<()> {
        if let Some(address) = self.api_address.filter(|_| topology == Topology::External) {
            bail!(
                "{address} is the address of the API servers, which run on other hosts: give the store one of its own in virtual-addresses"
            );
        }
        let is_open = self.clients.is_empty() && self.certificates.is_none();
        if is_open && self.members_hold_addresses() {
            bail!(
                "virtual-addresses: members then listen on all interfaces, so clients or certificates must be set"
            );
        }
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
        cluster.verify(Topology::Stacked).unwrap();
        assert!(
            cluster.verify(Topology::External).unwrap_err().to_string().contains("client-networks")
        );
    }

    #[test]
    fn certificates_encrypt_everything() {
        let cluster = Description::parse(&format!("{TWO}certificates: /pki/etcd")).unwrap();
        let flags = cluster.flags(&cluster.members[0], Topology::Stacked).join("\n");
        assert!(flags.contains("--listen-peer-urls=https://10.0.0.1:2380"));
        assert!(flags.contains("--peer-trusted-ca-file=/pki/etcd/ca.crt"));
        assert_eq!(flags.matches("http://").count(), 1, "the port for metrics on loopback");
        cluster.verify(Topology::Stacked).unwrap();
        let ca = "members: [{name: ca, address: 10.0.0.1}]\ncertificates: /pki";
        assert!(Description::parse(ca).unwrap_err().to_string().contains("folder"));
    }

    #[test]
    fn members_are_named_unless_their_certificates_may_have_other_names() {
        let allowed = |more: &str| {
            let cluster = Description::parse(&format!("{TWO}certificates: /pki\n{more}")).unwrap();
            cluster.verify(Topology::Stacked).unwrap();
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
            described.and_then(|cluster| cluster.verify(Topology::Stacked)).unwrap_err().to_string()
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
