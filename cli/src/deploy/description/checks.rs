//! Refuses descriptions whose files would not work together, or would open the store to every host.

use std::collections::BTreeSet;

use anyhow::{Result, anyhow, bail};
use kvd_config::Topology;

use super::{
    AddressManager, Description, Entrance, Host, OWN_FOLDERS, Provider, Service, VirtualAddress,
    is_name,
};

/// The longest name that Linux gives an interface.
const INTERFACE_BYTES_MAX: usize = 15;

/// How many hosts can hold virtual addresses, because healthy and unhealthy hosts share 254 priorities.
const HOLDERS_MAX: usize = 32;

impl Description {
    /// Whether the store has neither client certificates nor client networks, although it is not meant to be public.
    pub(crate) fn is_unprotected(&self) -> bool {
        !self.public && self.certificates.is_none() && self.client_networks().is_empty()
    }

    /// Checks hosts, balancers and virtual addresses.
    pub(super) fn check_entrances(&self) -> Result<()> {
        let hosts = self.check_hosts()?;
        self.check_mode().map_err(|reason| anyhow!("balancers: {reason}"))?;
        let [store, api] = self.entrances();
        self.check_entrance(&store, &hosts)?;
        let plane = self.check_entrance(&api, &hosts).and_then(|()| self.check_api(&api, &store));
        plane.map_err(|reason| anyhow!("control-plane: {reason}"))?;
        let (addresses, mut ids) = (self.addresses(), BTreeSet::new());
        // Each address needs a router id from 1 to 255.
        if addresses.len() > usize::from(u8::MAX) {
            bail!("virtual-addresses: at most 255");
        }
        if let Some((_, id)) = addresses.iter().find(|(_, id)| !ids.insert(*id)) {
            bail!("virtual-addresses: two have the router id {id}");
        }
        match self.address_manager {
            AddressManager::Bird if self.bgp.as_ref().is_none_or(|bgp| bgp.routers.is_empty()) => {
                bail!("address-manager: bird needs the routers under bgp")
            }
            AddressManager::Pacemaker if !is_name(&self.name) => {
                bail!("name: {:?} is not a name of letters, digits and -_.", self.name)
            }
            _ => Ok(()),
        }
    }

    /// Returns all hosts. One host may stand in several lists, with the same name and address.
    fn check_hosts(&self) -> Result<Vec<Host>> {
        let ([store, api], mut all) = (self.entrances(), Vec::<Host>::new());
        let members = Vec::from_iter(self.members.iter().map(super::Member::host));
        for (key, hosts) in [
            ("members", &members[..]),
            ("balancers", store.balancer_hosts()),
            ("control-plane: hosts", &self.control_plane.hosts),
            ("control-plane: balancers", api.balancer_hosts()),
        ] {
            for (at, host @ Host { name, address }) in hosts.iter().enumerate() {
                if !is_name(name) {
                    bail!("{key}: {name:?} is not a name of letters, digits and -_.");
                }
                if self.certificates.is_some() && OWN_FOLDERS.contains(&name.as_str()) {
                    bail!("the name {name:?} is that of a folder for other certificates");
                }
                if hosts[..at].contains(host) {
                    bail!("{key}: {name} is listed twice");
                }
                let is_other = |it: &&Host| (it.name == *name) != (it.address == *address);
                if let Some(other) = all.iter().find(is_other) {
                    bail!(
                        "{key}: {name} at {address} and {} at {} must be one host, or different hosts in both name and address",
                        other.name,
                        other.address
                    );
                }
                all.push(host.clone());
            }
        }
        // They would need the same ports.
        if store.balancer_hosts().iter().any(|host| members.contains(host)) {
            bail!("balancers: each needs a host of its own, without a member");
        }
        Ok(all)
    }

    fn check_entrance(&self, entrance: &Entrance<'_>, hosts: &[Host]) -> Result<()> {
        if entrance.balancers.is_some_and(|balancers| balancers.hosts.is_empty()) {
            bail!("balancers: at least one host is needed");
        }
        if let Some(cloud) = entrance.cloud
            && (cloud.provider == Provider::Metallb) != cloud.address.is_some()
        {
            bail!("cloud-balancer: metallb needs an address, and other providers take none");
        }
        let mut taken = BTreeSet::from_iter(hosts.iter().map(|host| host.address));
        let given = entrance.cloud.and_then(|cloud| cloud.address);
        let addresses = entrance.addresses.iter().map(|it| it.address);
        if let Some(address) = addresses.chain(given).find(|address| !taken.insert(*address)) {
            bail!("virtual-addresses: {address} is already in use");
        }
        for VirtualAddress { address, interface, strict, .. } in entrance.addresses {
            if let Some(name) = interface.as_ref().filter(|name| !is_interface(name)) {
                bail!("virtual-addresses: {name:?} is not an interface's name");
            }
            if entrance.holders().len() > HOLDERS_MAX {
                bail!("virtual-addresses: at most {HOLDERS_MAX} hosts can hold them");
            }
            if *strict && entrance.uses_ipvs() {
                bail!("virtual-addresses: with ipvs, none can be strict");
            }
            // A balancer would need a certificate that opens all data.
            if self.address_manager == AddressManager::Kvd
                && (address.is_ipv6() || entrance.balancers.is_some())
            {
                bail!("address-manager: kvd moves only IPv4 addresses, and none between balancers");
            }
        }
        if entrance.uses_ipvs() {
            if entrance.service == Service::Api {
                bail!("balancers: ipvs is only for members; use haproxy, nginx or envoy");
            }
            let is_v4 = !entrance.has_v6() && self.members.iter().all(|it| it.address.is_ipv4());
            let by_keepalived = self.address_manager == AddressManager::Keepalived;
            if entrance.addresses.is_empty() || !by_keepalived || !is_v4 {
                bail!("balancers: ipvs needs IPv4, and virtual-addresses that keepalived moves");
            }
        }
        Ok(())
    }

    fn check_api(&self, api: &Entrance<'_>, store: &Entrance<'_>) -> Result<()> {
        let is_host = |name: &&String| is_name(name) || name.parse::<std::net::IpAddr>().is_ok();
        if let Some(name) = self.control_plane.name.as_ref().filter(|name| !is_host(name)) {
            bail!("name: {name:?} is neither a host name nor an address; the port has its own key");
        }
        let has_member = api.servers.iter().any(|host| store.servers.contains(host));
        let of_members = [self.client_port, self.peer_port, self.metrics_port];
        if api.exists() && has_member && of_members.contains(&api.server_port) {
            bail!("the API servers cannot have the members' port {}", api.server_port);
        }
        let [own, other] = [api, store].map(|it| it.cloud.and_then(|cloud| cloud.address));
        if let Some(address) = own.filter(|own| other == Some(*own) || store.has(*own)) {
            bail!("cloud-balancer: {address} is already in use");
        }
        let Some(balancers) = api.balancers else {
            if !api.addresses.is_empty() && api.port != api.server_port {
                bail!("without balancers, port and api-server-port must be equal");
            }
            return Ok(());
        };
        if balancers.domain.is_some() || balancers.mode.is_some() {
            bail!("balancers: domain and mode are only for members; use name");
        }
        for host in &balancers.hosts {
            let mut ports = vec![api.port, api.health_port];
            if api.servers.contains(host) {
                ports.push(api.server_port);
            }
            if self.members.iter().any(|member| member.host() == *host) {
                ports.extend(of_members);
            }
            if let Some(shared) = store.balancers.filter(|it| it.hosts.contains(host)) {
                if shared.program != balancers.program {
                    bail!("balancers: {} balances members too, with another program", host.name);
                }
                ports.extend([store.port, store.health_port]);
            }
            let mut taken = BTreeSet::new();
            if let Some(port) = ports.into_iter().find(|port| !taken.insert(*port)) {
                bail!("balancers: {} needs the port {port} twice; change one use of it", host.name);
            }
        }
        Ok(())
    }

    /// Checks what depends on the topology.
    pub(super) fn check_topology(&self, topology: Topology) -> Result<()> {
        let [store, api] = self.entrances();
        let is_led_to = api.balancers.is_some() || !api.addresses.is_empty();
        if topology == Topology::External && is_led_to && self.control_plane.hosts.is_empty() {
            bail!("control-plane: with --topology=external, hosts must list the API servers");
        }
        if topology == Topology::Stacked
            && let Some(Host { name, .. }) = self.api_hosts_without_member().next()
        {
            bail!(
                "control-plane: hosts: {name} has no member for its API server; add one, or use --topology=external"
            );
        }
        if api.balancers.is_some() && self.api_endpoint().is_none() {
            bail!(
                "control-plane: a kubeconfig has one address, so several balancers need virtual-addresses or a name"
            );
        }
        if let Some(shared) = api.addresses.iter().find(|it| store.has(it.address))
            && api.holders() != store.holders()
        {
            let address = shared.address;
            bail!(
                "{address} leads to members and to API servers, but different hosts would hold it: give each an address"
            );
        }
        let is_open = self.client_networks().is_empty() && !self.public && !self.has_own_networks();
        if topology == Topology::External && is_open {
            bail!(
                "with --topology=external, the members need --client-networks: set clients, or hosts under control-plane"
            );
        }
        if store.exists() && self.is_unprotected() {
            bail!(
                "balancers and virtual addresses would let every host that reaches them read and write all data: set certificates or clients, or else `public: true`"
            );
        }
        Ok(())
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

    fn router_ids(more: &str) -> Vec<u8> {
        described(more).unwrap().addresses().into_iter().map(|(_, id)| id).collect()
    }

    #[test]
    fn router_ids_differ_within_and_between_clusters() {
        let many: Vec<String> = (0..255).map(|at| format!("{{address: 10.0.1.{at}}}")).collect();
        let many = format!("virtual-addresses: [{}]", many.join(", "));
        let ids = router_ids(&many);
        assert_eq!(ids, router_ids(&many), "hosts must agree");
        assert_eq!(ids.into_iter().collect::<BTreeSet<_>>(), (1..=255).collect());
        let first = |name: &str| {
            let text = format!("name: {name}\nvirtual-addresses: [{{address: 10.0.0.9}}]");
            router_ids(&text)
        };
        assert_ne!(first("one"), first("other"));
    }

    #[test]
    fn entrances_need_hosts_and_addresses_of_their_own() {
        let error = |more: &str| described(more).unwrap_err().to_string();
        let balancer =
            |host: &str| error(&format!("balancers: {{program: haproxy, hosts: [{host}]}}"));
        assert!(balancer("").contains("at least one host"));
        assert!(balancer("{name: a, address: 10.0.0.9}").contains("different hosts"));
        assert!(balancer("{name: lb, address: 10.0.0.1}").contains("different hosts"));
        assert!(balancer("{name: a, address: 10.0.0.1}").contains("of its own"));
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
    fn members_listen_where_clients_come() {
        let listens = |more: &str, topology| {
            let cluster = described(&format!("clients: [10.0.0.0/8]\n{more}")).unwrap();
            let cluster = cluster.settle(topology).unwrap();
            let flags = cluster.flags(&cluster.members[0], topology);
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
