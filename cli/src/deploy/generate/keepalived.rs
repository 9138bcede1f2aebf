//! The configuration of keepalived, which moves virtual addresses to healthy hosts.

use std::net::IpAddr;

use kvd_config::Topology;

use super::{CHECK, ipvs, turn};
use crate::deploy::description::{Description, VirtualAddress};

/// The highest priority of a healthy host. The lowest is 31 less, because 32 hosts at most can hold an address.
const PRIORITY_MAX: usize = 250;
/// How much a host loses by each failed check: more than the difference between any two hosts.
const LOSS: usize = 80;
/// A check that keepalived makes every second.
struct Check {
    name: &'static str,
    path: &'static str,
    /// After how many failures it counts.
    fall: u32,
}

/// The checks that order the hosts. If no host is healthy, one whose member is alive is better, because it still answers
/// some reads. While a leader is elected, all members are alive but none is healthy, so only a dead one counts at once.
const ORDER: [Check; 2] = [
    Check { name: "healthy", path: CHECK, fall: 2 },
    Check { name: "alive", path: "/livez", fall: 1 },
];
/// The check without which no host holds a strict address. It lasts longer than the election of a leader, during which
/// no host is healthy.
const STRICT: Check = Check { name: "served", path: CHECK, fall: 5 };
/// How much a host loses if its API server does not answer: more than the difference between any two hosts, and less than
/// for a member that is not healthy.
const API_LOSS: usize = 40;
/// Where a host's script writes the interfaces that it found, and keepalived reads them.
const FOUND: &str = "/run/keepalived-interfaces.conf";
/// Makes systemd run the script before keepalived.
const DROP_IN: &str = "[Service]\nExecStartPre=/bin/sh /etc/keepalived/interfaces.sh\n";

/// The files of all hosts that hold virtual addresses.
pub(super) fn files(cluster: &Description, topology: Topology) -> Vec<(String, String)> {
    let sought =
        cluster.virtual_addresses.iter().enumerate().filter(|(_, it)| it.interface.is_none());
    let sought: Vec<(usize, IpAddr)> = sought.map(|(at, it)| (at, it.address)).collect();
    let mut files = Vec::new();
    for (rank, host) in cluster.holders().iter().enumerate() {
        let mut file = |name: &str, text| files.push((format!("{}/{name}", host.name), text));
        file("keepalived.conf", config(cluster, topology, rank, &host.name, !sought.is_empty()));
        if !sought.is_empty() {
            file("interfaces.sh", script(&sought));
            file("keepalived.service.d/interfaces.conf", DROP_IN.to_owned());
        }
    }
    files
}

/// The script that finds the interfaces on the host, before keepalived starts.
fn script(sought: &[(usize, IpAddr)]) -> String {
    let calls = sought.iter().map(|(at, address)| format!("  find_interface {at} {address}\n"));
    let calls: String = calls.collect();
    format!(
        "#!/bin/sh\n\
         # Finds the interface that has each virtual address already, or that the route to it uses.\n\
         set -eu\n\
         find_interface() {{\n  \
           name=$(ip -o address show to \"$2\" | sed -n '1s/^[0-9]*: *\\([^ ]*\\) .*/\\1/p')\n  \
           [ -n \"$name\" ] || name=$(ip -o route get \"$2\" | sed -n 's/.* dev \\([^ ]*\\) .*/\\1/p')\n  \
           [ -n \"$name\" ] || {{ echo \"no interface leads to $2\" >&2; exit 1; }}\n  \
           echo \"\\$INTERFACE_$1=$name\"\n\
         }}\n\
         {{\n\
         {calls}\
         }} >{FOUND}\n",
    )
}

fn config(
    cluster: &Description,
    topology: Topology,
    rank: usize,
    host: &str,
    has_script: bool,
) -> String {
    let include = if has_script { format!("include {FOUND}\n") } else { String::new() };
    let mut text = format!(
        "global_defs {{\n  \
           router_id {host}\n  \
           vrrp_version 3\n  \
           script_user nobody\n  \
           enable_script_security\n\
         }}\n\
         {include}",
    );
    let is_strict = cluster.virtual_addresses.iter().any(|it| it.strict);
    for Check { name, path, fall } in ORDER.into_iter().chain(is_strict.then_some(STRICT)) {
        let question = format!("--fail http://127.0.0.1:{}{path}", cluster.metrics_port);
        // With IPVS, the host runs no other program that could fail.
        if !cluster.uses_ipvs() {
            text.push_str(&script_of(name, &question, fall));
        }
    }
    // API servers on the same hosts share the first address. Any answer shows that one lives.
    let api = cluster.control_plane(topology);
    if let Some(api) = api {
        let question = format!("--insecure https://127.0.0.1:{}/livez", api.port());
        text.push_str(&script_of("api", &question, 3));
    }
    let hosts = cluster.holders().len();
    for (at, (it, id)) in cluster.virtual_addresses.iter().zip(cluster.router_ids()).enumerate() {
        let priority = PRIORITY_MAX - turn(rank, at, hosts);
        let checks = (!cluster.uses_ipvs()).then(|| tracked(it, at == 0 && api.is_some()));
        text.push_str(&instance(it, id, priority, at, &checks.unwrap_or_default()));
    }
    if cluster.uses_ipvs() {
        text.push_str(&ipvs::servers(cluster));
    }
    text
}

/// A check that keepalived makes every second with curl.
fn script_of(name: &str, question: &str, fall: u32) -> String {
    format!(
        "vrrp_script {name} {{\n  \
           script \"/usr/bin/curl --silent --output /dev/null --max-time 1 {question}\"\n  \
           interval 1\n  \
           timeout 2\n  \
           fall {fall}\n  \
           rise 1\n\
         }}\n",
    )
}

/// The checks that decide which host holds an address.
fn tracked(it: &VirtualAddress, has_api: bool) -> String {
    let weighted = ORDER.iter().map(|check| format!("    {} weight -{LOSS}\n", check.name));
    let mut checks: String = weighted.collect();
    if has_api {
        checks.push_str(&format!("    api weight -{API_LOSS}\n"));
    }
    if it.strict {
        // A failed check without a weight makes a host give the address up, even if no other host takes it.
        checks.push_str(&format!("    {}\n", STRICT.name));
    }
    format!("  track_script {{\n{checks}  }}\n")
}

fn instance(it: &VirtualAddress, id: u8, priority: usize, at: usize, checks: &str) -> String {
    let address = it.address;
    let interface = it.interface.clone().unwrap_or_else(|| format!("$INTERFACE_{at}"));
    format!(
        "\n\
         vrrp_instance {address} {{\n  \
           state BACKUP\n  \
           interface {interface}\n  \
           virtual_router_id {id}\n  \
           priority {priority}\n  \
           advert_int 0.5\n  \
           virtual_ipaddress {{\n    \
             {address}\n  \
           }}\n\
         {checks}\
         }}\n",
    )
}
