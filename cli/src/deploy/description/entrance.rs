//! Where clients enter the store or the control plane: balancers and virtual addresses.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::num::NonZeroU8;

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::{Description, Mode};

/// The servers behind an entrance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Service {
    /// The members.
    Store,
    /// The API servers of Kubernetes.
    Api,
}

/// The way from clients to the servers of one service. It may have neither balancers nor addresses.
pub(crate) struct Entrance<'a> {
    pub(crate) service: Service,
    pub(crate) servers: Vec<Host>,
    pub(crate) server_port: u16,
    /// The port of balancers.
    pub(crate) port: u16,
    /// The port at which a balancer tells its own host whether it reaches a healthy server.
    pub(crate) health_port: u16,
    pub(crate) balancers: Option<&'a Balancers>,
    pub(crate) addresses: &'a [VirtualAddress],
    pub(crate) cloud: Option<CloudBalancer>,
}

/// Hosts that spread clients over servers.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) struct Balancers {
    pub(crate) program: Program,
    pub(crate) hosts: Vec<Host>,
    /// The name of the balancers.
    pub(super) domain: Option<String>,
    pub(super) mode: Option<Mode>,
}

/// The program on the balancers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Program {
    Haproxy,
    Nginx,
    Envoy,
    /// Linux's own balancer, which keepalived sets up.
    Ipvs,
}

/// The program that moves virtual addresses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum AddressManager {
    #[default]
    Keepalived,
    Pacemaker,
    Bird,
    /// `kvd vip`.
    Kvd,
}

/// How hosts announce virtual addresses to routers.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all(deserialize = "kebab-case"), deny_unknown_fields)]
pub(crate) struct Bgp {
    /// The number of the hosts' own network.
    pub(crate) as_number: u32,
    pub(crate) routers: Vec<Router>,
}

/// A router, with the number of its network.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all(deserialize = "kebab-case"), deny_unknown_fields)]
pub(crate) struct Router {
    pub(crate) address: IpAddr,
    pub(crate) as_number: u32,
}

/// A balancer that a cloud provider makes for a Service of Kubernetes.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(rename_all(deserialize = "kebab-case"), deny_unknown_fields)]
pub(crate) struct CloudBalancer {
    pub(crate) provider: Provider,
    /// Whether only the provider's private network reaches it.
    #[serde(default = "internal")]
    pub(crate) internal: bool,
    /// The address that MetalLB gives it.
    pub(crate) address: Option<IpAddr>,
}

/// A public balancer would show all data to everybody, unless certificates are set up.
fn internal() -> bool {
    true
}

/// A cloud provider, or MetalLB.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Provider {
    Aws,
    Gcp,
    Azure,
    Openstack,
    Metallb,
}

/// A host with its address.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) struct Host {
    pub(crate) name: String,
    pub(crate) address: IpAddr,
}

/// An address that moves between hosts.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) struct VirtualAddress {
    pub(crate) address: IpAddr,
    /// Without it, the host finds the interface when keepalived starts.
    pub(crate) interface: Option<String>,
    pub(super) router_id: Option<NonZeroU8>,
    /// Whether no host holds the address while all are unhealthy.
    #[serde(default)]
    pub(crate) strict: bool,
}

impl Entrance<'_> {
    pub(crate) fn balancer_hosts(&self) -> &[Host] {
        self.balancers.map_or(&[], |balancers| &balancers.hosts)
    }

    /// The hosts that hold the virtual addresses in turn: balancers, or without them the servers.
    pub(crate) fn holders(&self) -> &[Host] {
        self.balancers.map_or(&self.servers, |balancers| &balancers.hosts)
    }

    pub(crate) fn has(&self, address: IpAddr) -> bool {
        self.addresses.iter().any(|it| it.address == address)
    }

    /// Whether the description names any way to the servers besides their own addresses.
    pub(crate) fn exists(&self) -> bool {
        self.balancers.is_some() || !self.addresses.is_empty() || self.cloud.is_some()
    }

    /// Whether the balancers run no program but keepalived.
    pub(crate) fn uses_ipvs(&self) -> bool {
        self.balancers.is_some_and(|balancers| balancers.program == Program::Ipvs)
    }

    /// Whether clients may come by IPv6.
    pub(crate) fn has_v6(&self) -> bool {
        let hosts = self.holders().iter().map(|host| host.address);
        self.addresses.iter().map(|it| it.address).chain(hosts).any(|address| address.is_ipv6())
    }

    /// The addresses of balancers and the virtual ones, which the servers' certificates need.
    pub(crate) fn shared_addresses(&self) -> impl Iterator<Item = String> {
        let balancers = self.balancer_hosts().iter().map(|host| host.address);
        let virtual_ones = self.addresses.iter().map(|it| it.address);
        let given = self.cloud.and_then(|cloud| cloud.address);
        balancers.chain(virtual_ones).chain(given).map(|address| address.to_string())
    }

    /// The word for one server in messages.
    pub(crate) fn server(&self) -> &'static str {
        match self.service {
            Service::Store => "member",
            Service::Api => "API server",
        }
    }
}

impl Description {
    /// The port of the store's balancers and virtual addresses.
    pub(crate) fn port(&self) -> u16 {
        self.port.unwrap_or(self.client_port)
    }

    /// The way to the members.
    pub(crate) fn store(&self) -> Entrance<'_> {
        Entrance {
            service: Service::Store,
            servers: self.servers(),
            server_port: self.client_port,
            port: self.port(),
            health_port: self.metrics_port,
            balancers: self.balancers.as_ref(),
            addresses: &self.virtual_addresses,
            cloud: self.cloud_balancer,
        }
    }

    pub(crate) fn entrances(&self) -> [Entrance<'_>; 2] {
        [self.store(), self.api()]
    }

    /// Whether members hold the store's virtual addresses, because it has no balancers.
    pub(super) fn members_hold_addresses(&self) -> bool {
        !self.virtual_addresses.is_empty() && self.balancers.is_none()
    }

    /// All names and addresses, besides a member's own, that clients use to connect.
    pub(crate) fn shared_names(&self) -> Vec<String> {
        let names = self.names.iter().chain(self.domain()).cloned();
        self.store().shared_addresses().chain(names).collect()
    }

    /// Each virtual address once, with its router id. All hosts derive the same ids, and other clusters in the same
    /// network most likely others.
    pub(crate) fn addresses(&self) -> Vec<(&VirtualAddress, u8)> {
        let mut seen = BTreeSet::new();
        let all = self.entrances().into_iter().flat_map(|entrance| entrance.addresses);
        let all = Vec::from_iter(all.filter(|it| seen.insert(it.address)));
        let given = all.iter().filter_map(|it| it.router_id);
        let mut taken: BTreeSet<u8> = given.map(NonZeroU8::get).collect();
        let mut derived = |address: IpAddr| {
            let hash = digest(&SHA256, format!("{} {address}", self.name).as_bytes());
            let first = hash.as_ref().first().copied().unwrap_or_default().max(1);
            // The check of the description refuses more addresses than ids.
            (first..=u8::MAX).chain(1..first).find(|id| taken.insert(*id)).unwrap_or(first)
        };
        all.into_iter()
            .map(|it| (it, it.router_id.map_or_else(|| derived(it.address), NonZeroU8::get)))
            .collect()
    }

    /// Each host that may hold a virtual address, once.
    pub(crate) fn holders(&self) -> Vec<Host> {
        let entrances = self.entrances().into_iter().filter(|it| !it.addresses.is_empty());
        let mut seen = BTreeSet::new();
        let holders = entrances.flat_map(|entrance| entrance.holders().to_vec());
        holders.filter(|host| seen.insert(host.address)).collect()
    }
}
