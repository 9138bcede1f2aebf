//! Files for Corosync and Pacemaker, which move virtual addresses to healthy hosts.

use super::{CHECK, turn};
use crate::deploy::description::{Description, Host, VirtualAddress};

/// The resource agent, which knows whether a host is healthy.
const AGENT: &str = include_str!("pacemaker/healthy");
/// How much a healthy host is preferred: more than the difference between any two hosts.
const HEALTHY: usize = 1000;

/// The files of all hosts, and the script that describes the addresses to the cluster.
pub(super) fn files(cluster: &Description) -> Vec<(String, String)> {
    let corosync = corosync(cluster);
    let mut files = vec![("pacemaker.sh".to_owned(), script(cluster))];
    for host in cluster.holders() {
        files.push((format!("{}/corosync.conf", host.name), corosync.clone()));
        files.push((format!("{}/healthy", host.name), AGENT.to_owned()));
    }
    files
}

fn corosync(cluster: &Description) -> String {
    let hosts = cluster.holders();
    let node = |(at, host): (usize, &Host)| {
        format!(
            "  node {{\n    name: {}\n    nodeid: {}\n    ring0_addr: {}\n  }}\n",
            host.name,
            at + 1,
            host.address
        )
    };
    let nodes: String = hosts.iter().enumerate().map(node).collect();
    // Two hosts have no majority after one fails.
    let two = if hosts.len() == 2 { "  two_node: 1\n" } else { "" };
    format!(
        "# The hosts' names must be those that `uname -n` prints there.\n\
         totem {{\n  \
           version: 2\n  \
           cluster_name: {}\n  \
           transport: knet\n  \
           # Milliseconds of silence after which a host counts as lost; the others then agree on that for as long again.\n  \
           token: 800\n  \
           token_coefficient: 0\n\
         }}\n\
         nodelist {{\n\
         {nodes}\
         }}\n\
         quorum {{\n  \
           provider: corosync_votequorum\n\
         {two}\
         }}\n\
         logging {{\n  \
           to_syslog: yes\n\
         }}\n",
        cluster.name
    )
}

fn script(cluster: &Description) -> String {
    let url = format!("http://127.0.0.1:{}{CHECK}", cluster.metrics_port);
    let hosts = cluster.holders();
    let (mut resources, mut constraints) = (String::new(), String::new());
    for (at, it) in cluster.virtual_addresses.iter().enumerate() {
        let id = format!("address-{at}");
        resources.push_str(&resource(&id, it));
        constraints.push_str(&rule(&id, it.strict));
        for (rank, host) in hosts.iter().enumerate() {
            let score = hosts.len() - turn(rank, at, hosts.len());
            constraints.push_str(&format!(
                "  <rsc_location id=\"{id}-host-{rank}\" rsc=\"{id}\" node=\"{}\" score=\"{score}\"/>\n",
                host.name
            ));
        }
    }
    format!(
        "#!/bin/sh\n\
         # Describes the virtual addresses to Pacemaker. Run it once, on one host, after all hosts have joined. It replaces\n\
         # all resources of the cluster.\n\
         set -eu\n\
         # Only members with a majority accept writes, so a second holder of an address damages no data. Pacemaker therefore\n\
         # need not switch hosts off.\n\
         crm_attribute --type crm_config --name stonith-enabled --update false\n\
         cibadmin --replace --scope resources --xml-pipe <<'XML'\n\
         <resources>\n  \
           <clone id=\"kvd-healthy-clone\">\n    \
             <primitive id=\"kvd-healthy\" class=\"ocf\" provider=\"kvd\" type=\"healthy\">\n      \
               <instance_attributes id=\"kvd-healthy-set\">\n        \
                 <nvpair id=\"kvd-healthy-url\" name=\"url\" value=\"{url}\"/>\n      \
               </instance_attributes>\n      \
               <operations>\n        \
                 <op id=\"kvd-healthy-monitor\" name=\"monitor\" interval=\"1s\" timeout=\"10s\"/>\n      \
               </operations>\n    \
             </primitive>\n  \
           </clone>\n\
         {resources}\
         </resources>\n\
         XML\n\
         cibadmin --replace --scope constraints --xml-pipe <<'XML'\n\
         <constraints>\n\
         {constraints}\
         </constraints>\n\
         XML\n",
    )
}

fn resource(id: &str, it: &VirtualAddress) -> String {
    let bits = if it.address.is_ipv6() { 128 } else { 32 };
    let mut settings = vec![("ip", it.address.to_string()), ("cidr_netmask", bits.to_string())];
    // Without it, the agent takes the interface of the route to the address.
    settings.extend(it.interface.clone().map(|interface| ("nic", interface)));
    let set = |(name, value): &(&str, String)| {
        format!("      <nvpair id=\"{id}-{name}\" name=\"{name}\" value=\"{value}\"/>\n")
    };
    let settings: String = settings.iter().map(set).collect();
    format!(
        "  <primitive id=\"{id}\" class=\"ocf\" provider=\"heartbeat\" type=\"IPaddr2\">\n    \
             <instance_attributes id=\"{id}-set\">\n\
         {settings}    \
             </instance_attributes>\n    \
             <operations>\n      \
               <op id=\"{id}-monitor\" name=\"monitor\" interval=\"10s\"/>\n    \
             </operations>\n  \
           </primitive>\n",
    )
}

/// Prefers healthy hosts. If no host is healthy, only a strict address has none.
fn rule(id: &str, is_strict: bool) -> String {
    let (score, operation) = match is_strict {
        true => ("-INFINITY".to_owned(), "ne"),
        false => (HEALTHY.to_string(), "eq"),
    };
    let unknown = match is_strict {
        true => format!(
            "      <expression id=\"{id}-unknown\" attribute=\"kvd-healthy\" operation=\"not_defined\"/>\n"
        ),
        false => String::new(),
    };
    format!(
        "  <rsc_location id=\"{id}-healthy\" rsc=\"{id}\">\n    \
             <rule id=\"{id}-rule\" score=\"{score}\" boolean-op=\"or\">\n\
         {unknown}      \
               <expression id=\"{id}-is\" attribute=\"kvd-healthy\" operation=\"{operation}\" value=\"1\"/>\n    \
             </rule>\n  \
           </rsc_location>\n",
    )
}
