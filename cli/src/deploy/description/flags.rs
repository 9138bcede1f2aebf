//! The members' flags that follow from a description, and the paths that its own flags name.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use kvd_config::Topology;
use url::Url;

use super::{Description, Member, PEER_NAME};

/// A file or a directory that a flag names.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct NamedPath {
    pub(crate) flag: String,
    pub(crate) path: String,
    pub(crate) is_directory: bool,
    pub(crate) is_written: bool,
}

impl Description {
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
            format!("--topology={}", member.topology(topology)),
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
        let admitted = self.admitted(member, topology);
        if !admitted.is_empty() {
            flags.push(format!("--client-networks={}", admitted.join(",")));
        }
        if member.witness {
            flags.push("--avoid-leadership".to_owned());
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

    /// The URLs at which a member serves clients. If members hold virtual addresses, these are all addresses, because a
    /// virtual address comes and goes while the member runs.
    fn listens(&self, member: &Member, topology: Topology) -> Vec<String> {
        if member.witness || !self.members_hold_addresses() {
            return vec![self.url(member.address, self.client_port)];
        }
        let all: IpAddr = if self.store().has_v6() {
            Ipv6Addr::UNSPECIFIED.into()
        } else {
            Ipv4Addr::UNSPECIFIED.into()
        };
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
        if self.balancers.is_some() && !member.witness {
            addresses.push(member.address);
        }
        let url = |address| format!("http://{}", SocketAddr::new(address, self.metrics_port));
        addresses.into_iter().map(url).collect()
    }

    /// The networks from which a member takes clients, besides its own host; none if it takes any.
    pub(crate) fn admitted(&self, member: &Member, topology: Topology) -> Vec<String> {
        if member.witness || topology == Topology::Stacked && self.is_unprotected() {
            return self.members.iter().map(|member| member.address.to_string()).collect();
        }
        let mut networks = self.client_networks();
        if networks.is_empty() && self.public && topology == Topology::External {
            return ["0.0.0.0/0", "::/0"].map(str::to_owned).to_vec();
        }
        if !networks.is_empty() {
            let store = self.store();
            networks.extend(store.balancer_hosts().iter().map(|host| host.address.to_string()));
        }
        networks
    }

    /// The networks that clients may connect from, with the API servers that have no member; none if all may.
    pub(crate) fn client_networks(&self) -> Vec<String> {
        let networks = self.clients.iter().flat_map(|networks| networks.split(','));
        let networks = networks.map(str::trim).filter(|network| !network.is_empty());
        let hosts = self.api_hosts_without_member().map(|host| host.address.to_string());
        networks.map(str::to_owned).chain(hosts).collect()
    }

    /// The name and the value of each flag in the description.
    pub(crate) fn own_flags(&self) -> Vec<(&str, &str)> {
        // A value may be a word of its own, and a negative number.
        let is_value = |word: &&String| {
            word.strip_prefix('-')
                .is_none_or(|rest| rest.starts_with(|it: char| it.is_ascii_digit()))
        };
        let mut words = self.flags.iter().peekable();
        let flags = std::iter::from_fn(|| {
            let flag = words.next()?.trim_start_matches('-');
            let apart = || (flag, words.next_if(is_value).map_or("true", String::as_str));
            Some(flag.split_once('=').unwrap_or_else(apart))
        });
        flags.collect()
    }

    /// Whether the description's own flags replace the networks of [`Self::admitted`].
    pub(crate) fn has_own_networks(&self) -> bool {
        self.own_flags().iter().any(|(name, _)| *name == "client-networks")
    }

    /// The paths in the description's own flags.
    pub(crate) fn named_paths(&self) -> Vec<NamedPath> {
        self.own_flags().into_iter().flat_map(|(flag, value)| paths(flag, value)).collect()
    }
}

fn paths(flag: &str, value: &str) -> Vec<NamedPath> {
    let list = value.split(',').map(str::trim);
    let (paths, is_directory, is_written): (Vec<String>, _, _) = match flag {
        "data-dir" | "wal-dir" => (vec![value.to_owned()], true, true),
        "backup-to" => {
            let url = Url::parse(value).ok().filter(|url| url.scheme() == "file");
            let path = url.and_then(|url| url.to_file_path().ok());
            (path.iter().map(|path| path.display().to_string()).collect(), true, true)
        }
        "log-outputs" | "log-output" | "audit-log" => {
            let is_stream = |name: &&str| {
                ["default", "stdout", "stderr", "systemd/journal"].contains(name)
                    || name.starts_with("/dev/")
            };
            (list.filter(|name| !is_stream(name)).map(str::to_owned).collect(), false, true)
        }
        "auth-token" => {
            let keys = list.filter_map(|option| Some(option.split_once("-key=")?.1.to_owned()));
            (keys.collect(), false, false)
        }
        _ if flag.ends_with("-file") => (vec![value.to_owned()], false, false),
        _ => return Vec::new(),
    };
    let named = |path| NamedPath { flag: flag.to_owned(), path, is_directory, is_written };
    paths.into_iter().filter(|path| !path.is_empty()).map(named).collect()
}
