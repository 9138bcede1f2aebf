//! Where clients enter a cluster: balancers and virtual addresses.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU8;

use anyhow::{Result, anyhow, bail};
use kvd_config::Topology;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::foreign::Settings;
use super::{Description, Mode, is_name};

/// The longest name that Linux gives an interface.
const INTERFACE_BYTES_MAX: usize = 15;

/// How many hosts can hold virtual addresses, because healthy and unhealthy hosts share 254 priorities.
const HOLDERS_MAX: usize = 32;

/// Hosts that spread clients over the members.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) struct Balancers {
    pub(crate) program: Program,
    pub(crate) hosts: Vec<Host>,
    /// The name of the balancers.
    pub(super) domain: Option<String>,
    pub(super) mode: Option<Mode>,
}

/// The program on the balancers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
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
}

/// A public balancer would show all data to everybody, unless certificates are set up.
fn internal() -> bool {
    true
}

/// A cloud provider.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Provider {
    Aws,
    Gcp,
    Azure,
    Openstack,
}

/// A host with its address.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) struct Host {
    pub(crate) name: String,
    pub(crate) address: IpAddr,
}

/// An address that moves between hosts.
#[derive(Debug, Deserialize)]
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

impl Description {
    /// The port of balancers and virtual addresses.
    pub(crate) fn port(&self) -> u16 {
        self.port.unwrap_or(self.client_port)
    }

    /// The address at which clients of a control plane reach its API servers, if members on the same hosts hold it.
    pub(crate) fn control_plane(&self, topology: Topology) -> Option<SocketAddr> {
        let address = self.virtual_addresses.first()?.address;
        let leads_there = topology == Topology::Stacked && self.members_hold_addresses();
        leads_there.then(|| SocketAddr::new(address, self.port.unwrap_or(6443)))
    }

    /// Whether members hold the virtual addresses, because there are no balancers.
    pub(super) fn members_hold_addresses(&self) -> bool {
        !self.virtual_addresses.is_empty() && self.balancers.is_none()
    }

    /// The hosts that hold the virtual addresses in turn: balancers, or without them the members.
    pub(crate) fn holders(&self) -> Vec<Host> {
        match &self.balancers {
            Some(balancers) => balancers.hosts.clone(),
            None => {
                let host = |member: &super::Member| Host {
                    name: member.name.clone(),
                    address: member.address,
                };
                self.members.iter().map(host).collect()
            }
        }
    }

    /// Whether the balancers run no program but keepalived.
    pub(crate) fn uses_ipvs(&self) -> bool {
        self.balancers.as_ref().is_some_and(|balancers| balancers.program == Program::Ipvs)
    }

    /// Whether clients may come by IPv6.
    pub(crate) fn has_v6(&self) -> bool {
        let virtual_ones = self.virtual_addresses.iter().map(|it| it.address);
        let hosts = self.holders().into_iter().map(|host| host.address);
        virtual_ones.chain(hosts).any(|address| address.is_ipv6())
    }

    /// All names and addresses, besides a member's own, that clients use to connect.
    pub(crate) fn entrances(&self) -> Vec<String> {
        let balancers = self.balancers.iter().flat_map(|balancers| &balancers.hosts);
        let virtual_ones = self.virtual_addresses.iter().map(|it| it.address);
        let addresses = balancers.map(|host| host.address).chain(virtual_ones);
        let names = self.names.iter().chain(self.domain()).cloned();
        addresses.map(|address| address.to_string()).chain(names).collect()
    }

    /// Warns of members that add no safety, and of a balancer that clients cannot do without.
    pub(crate) fn weak_points(&self) -> Vec<String> {
        let mut points = Vec::new();
        let count = self.members.len();
        if count.is_multiple_of(2) {
            points.push(format!(
                "{count} members survive no more failures than {}: add one, which may be small",
                count - 1
            ));
        }
        if self.balancers.as_ref().is_some_and(|balancers| balancers.hosts.len() == 1) {
            let point = "without the only balancer, its clients reach no member: add another one, and a virtual address";
            points.push(point.to_owned());
        }
        points
    }

    /// The networks that clients may connect from; none if all may.
    pub(crate) fn client_networks(&self) -> Vec<&str> {
        let networks = self.clients.iter().flat_map(|networks| networks.split(','));
        networks.map(str::trim).filter(|network| !network.is_empty()).collect()
    }

    /// The router ids of the virtual addresses. All hosts derive the same ids, and other clusters in the same network
    /// most likely others.
    pub(crate) fn router_ids(&self) -> Vec<u8> {
        let given = self.virtual_addresses.iter().filter_map(|it| it.router_id);
        let mut taken: BTreeSet<u8> = given.map(NonZeroU8::get).collect();
        let derived = |address: IpAddr| {
            let text = format!("{} {address}", self.name);
            digest(&SHA256, text.as_bytes()).as_ref().first().copied().unwrap_or_default()
        };
        let mut id = |it: &VirtualAddress| {
            it.router_id.map_or_else(
                || {
                    let mut id = derived(it.address).max(1);
                    while !taken.insert(id) {
                        id = id.checked_add(1).unwrap_or(1);
                    }
                    id
                },
                NonZeroU8::get,
            )
        };
        self.virtual_addresses.iter().map(&mut id).collect()
    }

    /// Adds settings from another tool's file. Those of the description have precedence.
    pub(super) fn add(&mut self, settings: Settings) {
        self.port = self.port.or(settings.port);
        self.names.extend(settings.name);
        self.cloud_balancer = self.cloud_balancer.or(settings.cloud);
        let address = settings.address;
        let is_known = |new: &VirtualAddress| {
            self.virtual_addresses.iter().any(|known| known.address == new.address)
        };
        let new = address.filter(|new| !is_known(new));
        self.api_address = new.as_ref().map(|new| new.address).or(self.api_address);
        self.virtual_addresses.extend(new);
    }

    /// Checks balancers and virtual addresses.
    pub(super) fn check_entrance(&self) -> Result<()> {
        let hosts = self.balancers.as_ref().map_or(&[][..], |balancers| &balancers.hosts);
        if self.balancers.is_some() && hosts.is_empty() {
            bail!("balancers: at least one host is needed");
        }
        if let Some(host) = hosts.iter().find(|host| !is_name(&host.name)) {
            let name = &host.name;
            bail!("balancers: {name:?} is not a name of letters, digits and -_.");
        }
        self.check_mode().map_err(|reason| anyhow!("balancers: {reason}"))?;
        // A balancer and a member would need the same ports.
        let members = self.members.iter().map(|member| (&member.name, member.address));
        let all: Vec<_> =
            members.chain(hosts.iter().map(|host| (&host.name, host.address))).collect();
        let names: BTreeSet<_> = all.iter().map(|(name, _)| name).collect();
        let mut addresses: BTreeSet<_> = all.iter().map(|(_, address)| *address).collect();
        if names.len() < all.len() || addresses.len() < all.len() {
            bail!("balancers: each needs a name and a host of its own");
        }
        let mut ids = BTreeSet::new();
        for VirtualAddress { address, interface, router_id, .. } in &self.virtual_addresses {
            if !addresses.insert(*address) {
                bail!("virtual-addresses: {address} is already in use");
            }
            if let Some(name) = interface.as_ref().filter(|name| !is_interface(name)) {
                bail!("virtual-addresses: {name:?} is not an interface's name");
            }
            if let Some(id) = router_id.filter(|id| !ids.insert(*id)) {
                bail!("virtual-addresses: two have the router id {id}");
            }
        }
        if !self.virtual_addresses.is_empty() && self.holders().len() > HOLDERS_MAX {
            bail!("virtual-addresses: at most {HOLDERS_MAX} hosts can hold them");
        }
        // Each address needs a router id from 1 to 255.
        if self.virtual_addresses.len() > usize::from(u8::MAX) {
            bail!("virtual-addresses: at most 255");
        }
        self.check_manager()
    }

    /// Checks whether the chosen program can move the virtual addresses.
    fn check_manager(&self) -> Result<()> {
        let has_v6 = self.virtual_addresses.iter().any(|it| it.address.is_ipv6());
        if self.uses_ipvs() {
            let is_v4 = !self.has_v6() && self.members.iter().all(|it| it.address.is_ipv4());
            let by_keepalived = self.address_manager == AddressManager::Keepalived;
            if self.virtual_addresses.is_empty() || !by_keepalived || !is_v4 {
                bail!("balancers: ipvs needs IPv4, and virtual-addresses that keepalived moves");
            }
            if self.virtual_addresses.iter().any(|it| it.strict) {
                bail!("virtual-addresses: with ipvs, none can be strict");
            }
        }
        match self.address_manager {
            AddressManager::Bird if self.bgp.as_ref().is_none_or(|bgp| bgp.routers.is_empty()) => {
                bail!("address-manager: bird needs the routers under bgp")
            }
            AddressManager::Kvd if has_v6 || self.balancers.is_some() => {
                bail!("address-manager: kvd moves only IPv4 addresses, and only between members")
            }
            AddressManager::Pacemaker if !is_name(&self.name) => {
                bail!("name: {:?} is not a name of letters, digits and -_.", self.name)
            }
            _ => Ok(()),
        }
    }
}

/// Whether this can be an interface, such as `eth0` or `bond0.100`.
fn is_interface(name: &str) -> bool {
    is_name(name) && name.len() <= INTERFACE_BYTES_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBERS: &str = "members: [{name: a, address: 10.0.0.1}, {name: b, address: 10.0.0.2}]\n";

    fn described(more: &str) -> Result<Description> {
        Description::parse(&format!("{MEMBERS}{more}"))
    }

    #[test]
    fn router_ids_differ_within_and_between_clusters() {
        let many: Vec<String> = (0..255).map(|at| format!("{{address: 10.0.1.{at}}}")).collect();
        let many = format!("virtual-addresses: [{}]", many.join(", "));
        let ids = described(&many).unwrap().router_ids();
        assert_eq!(ids, described(&many).unwrap().router_ids(), "hosts must agree");
        assert_eq!(ids.into_iter().collect::<BTreeSet<_>>(), (1..=255).collect());
        let first = |name: &str| {
            let text = format!("name: {name}\nvirtual-addresses: [{{address: 10.0.0.9}}]");
            described(&text).unwrap().router_ids()
        };
        assert_ne!(first("one"), first("other"));
    }

    #[test]
    fn entrances_need_hosts_and_addresses_of_their_own() {
        let error = |more: &str| described(more).unwrap_err().to_string();
        let balancer =
            |host: &str| error(&format!("balancers: {{program: haproxy, hosts: [{host}]}}"));
        assert!(balancer("").contains("at least one host"));
        assert!(balancer("{name: a, address: 10.0.0.9}").contains("of its own"));
        assert!(balancer("{name: lb, address: 10.0.0.1}").contains("of its own"));
        assert!(balancer("{name: 'l b', address: 10.0.0.9}").contains("is not a name"));
        let domain = "balancers: {program: haproxy, hosts: [{name: lb, address: 10.0.0.9}], domain: kv.example}";
        assert!(error(domain).contains("needs certificates"));
        let address = |it: &str| error(&format!("virtual-addresses: [{it}]"));
        assert!(address("{address: 10.0.0.2}").contains("already in use"));
        assert!(address("{address: 10.0.0.9, interface: 'a b'}").contains("interface"));
        assert!(address("{address: 10.0.0.9, router-id: 0}").contains("router-id"));
        let moved = |by: &str| {
            error(&format!("virtual-addresses: [{{address: 'fd00::9'}}]\naddress-manager: {by}"))
        };
        assert!(moved("bird").contains("needs the routers"));
        assert!(moved("kvd").contains("only IPv4"));
        assert!(moved("pacemaker\nname: 'a b'").contains("is not a name"));
        let twice = "{address: 10.0.0.8, router-id: 7}, {address: 10.0.0.9, router-id: 7}";
        assert!(address(twice).contains("two have the router id 7"));
    }

    #[test]
    fn what_one_failure_takes_away_is_named() {
        let points = |more: &str| described(more).unwrap().weak_points().join("\n");
        assert!(points("").starts_with("2 members survive no more failures than 1"));
        let balancer = "balancers: {program: nginx, hosts: [{name: lb, address: 10.0.0.9}]}";
        assert!(points(balancer).contains("only balancer"));
        let three = format!(
            "{}- {{name: c, address: 10.0.0.3}}\n",
            "members:\n- {name: a, address: 10.0.0.1}\n- {name: b, address: 10.0.0.2}\n"
        );
        assert_eq!(Description::parse(&three).unwrap().weak_points(), [""; 0]);
    }

    #[test]
    fn members_listen_where_clients_come() {
        let listens = |more: &str, topology| {
            let cluster = described(&format!("clients: [10.0.0.0/8]\n{more}")).unwrap();
            let flags = cluster.flags(&cluster.members[0], topology);
            cluster.verify(topology).unwrap();
            let urls = flags.iter().find_map(|flag| flag.strip_prefix("--listen-client-urls="));
            urls.unwrap().to_owned()
        };
        let held = "port: 6443\nvirtual-addresses: [{address: 10.0.0.9}]\n";
        let all = "http://0.0.0.0:2379,http://0.0.0.0:6443";
        assert_eq!(listens(held, Topology::External), all);
        assert_eq!(listens(held, Topology::Stacked), "http://0.0.0.0:2379");
        let balanced = format!(
            "{held}balancers: {{program: nginx, hosts: [{{name: lb, address: 10.0.0.8}}]}}"
        );
        assert_eq!(listens(&balanced, Topology::External), "http://10.0.0.1:2379");
    }
}
