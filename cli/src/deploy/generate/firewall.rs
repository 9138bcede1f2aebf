//! Rules for nftables: each port of a member admits only those who need it.

use std::net::IpAddr;

use kvd_config::Topology;

use crate::deploy::description::Description;

/// The rules for every member's host. On the hosts of a control plane, members have other clients, too.
pub(super) fn rules(cluster: &Description) -> String {
    let own = |address: IpAddr| address.to_string();
    let members: Vec<String> = cluster.members.iter().map(|it| own(it.address)).collect();
    let balancers = cluster.balancers.iter().flat_map(|balancers| &balancers.hosts);
    let balancers: Vec<String> = balancers.map(|host| own(host.address)).collect();
    let clients = cluster.client_networks().into_iter().map(str::to_owned);
    let clients: Vec<String> = clients.chain(balancers.iter().cloned()).collect();

    let of_clients = cluster.client_ports(Topology::External).into_iter();
    let mut ports: Vec<(u16, &[String])> = of_clients.map(|port| (port, &clients[..])).collect();
    ports.extend([(cluster.peer_port, &members[..]), (cluster.metrics_port, &balancers[..])]);
    let admitted: String = ports.iter().map(|(port, sources)| admit(*port, sources)).collect();
    let closed: Vec<String> = ports.iter().map(|(port, _)| port.to_string()).collect();
    format!(
        "#!/usr/sbin/nft -f\n\
         # Admits clients, balancers and other members to the ports that they need. Other ports stay as they are.\n\
         table inet kvd\n\
         delete table inet kvd\n\
         table inet kvd {{\n  \
           chain input {{\n    \
             type filter hook input priority filter; policy accept;\n    \
             iif lo accept\n\
         {admitted}    \
             tcp dport {{ {} }} drop\n  \
           }}\n\
         }}\n",
        closed.join(", "),
    )
}

/// Rules that admit these addresses and networks to a port.
pub(super) fn admit(port: u16, sources: &[String]) -> String {
    let mut rules = String::new();
    for (family, is_v6) in [("ip", false), ("ip6", true)] {
        let of_family = sources.iter().filter(|source| source.contains(':') == is_v6);
        for source in of_family {
            rules.push_str(&format!("    tcp dport {port} {family} saddr {source} accept\n"));
        }
    }
    rules
}
