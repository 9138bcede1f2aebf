//! Files for Linux's own balancer, IPVS, which keepalived sets up on the host that holds a virtual address.

use super::CHECK;
use crate::deploy::description::Description;

/// Lets the host forward packets, and lets nftables see those of IPVS.
const SYSCTL: &str =
    "net.ipv4.ip_forward = 1\nnet.ipv4.vs.conntrack = 1\nnet.ipv4.vs.expire_nodest_conn = 1\n";

/// The files of a balancer, besides keepalived's.
pub(super) fn files(cluster: &Description) -> Vec<(&'static str, String)> {
    vec![
        // The settings exist only after the module was loaded.
        ("modules-load.d/kvd.conf", "ip_vs\n".to_owned()),
        ("sysctl.d/kvd.conf", SYSCTL.to_owned()),
        ("kvd.nft", rules(cluster)),
    ]
}

/// The part of keepalived's configuration that spreads connections over healthy members.
pub(super) fn servers(cluster: &Description) -> String {
    let (port, client, metrics) = (cluster.port(), cluster.client_port, cluster.metrics_port);
    let mut text = String::new();
    for address in cluster.virtual_addresses.iter().map(|it| it.address) {
        text.push_str(&format!(
            "\nvirtual_server {address} {port} {{\n  lvs_sched lc\n  lvs_method NAT\n  protocol TCP\n  delay_loop 1\n"
        ));
        for member in cluster.members.iter().map(|member| member.address) {
            text.push_str(&format!(
                "  real_server {member} {client} {{\n    \
                     HTTP_GET {{\n      \
                       url {{\n        path {CHECK}\n        status_code 200\n      }}\n      \
                       connect_port {metrics}\n      \
                       connect_timeout 1\n      \
                       delay_before_retry 1\n    \
                     }}\n  \
                   }}\n"
            ));
        }
        text.push_str("}\n");
    }
    text
}

fn rules(cluster: &Description) -> String {
    let (port, client) = (cluster.port(), cluster.client_port);
    let members: Vec<String> = cluster.members.iter().map(|it| it.address.to_string()).collect();
    let clients: Vec<String> = cluster.client_networks().into_iter().map(str::to_owned).collect();
    let mut admitted = super::firewall::admit(port, &clients);
    if !clients.is_empty() {
        admitted.push_str(&format!("    tcp dport {port} drop\n"));
    }
    format!(
        "#!/usr/sbin/nft -f\n\
         # Admits clients, and gives their packets this host's address, so that the answers return through it.\n\
         table inet kvd\n\
         delete table inet kvd\n\
         table inet kvd {{\n  \
           chain input {{\n    \
             type filter hook input priority filter; policy accept;\n\
         {admitted}  \
           }}\n  \
           # IPVS does not use this chain. Without it, any neighbour could reach the members with this host's address.\n  \
           chain forward {{\n    \
             type filter hook forward priority filter; policy accept;\n    \
             ip daddr {{ {members} }} tcp dport {client} drop\n  \
           }}\n  \
           chain postrouting {{\n    \
             type nat hook postrouting priority srcnat; policy accept;\n    \
             ip daddr {{ {members} }} tcp dport {client} masquerade\n  \
           }}\n\
         }}\n",
        members = members.join(", "),
    )
}
