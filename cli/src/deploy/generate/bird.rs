//! Files for BIRD: every healthy host announces the virtual addresses to the routers, which spread connections over the
//! hosts.

use std::net::IpAddr;

use super::CHECK;
use crate::deploy::description::{Bgp, Description, Host};

/// The files of all hosts.
pub(super) fn files(cluster: &Description, bgp: &Bgp) -> Vec<(String, String)> {
    let (script, unit) = (script(cluster), unit());
    let of = |host: Host| {
        [
            (format!("{}/bird.conf", host.name), config(cluster, bgp, host.address)),
            (format!("{}/announce.sh", host.name), script.clone()),
            (format!("{}/kvd-announce.service", host.name), unit.clone()),
        ]
    };
    cluster.holders().into_iter().flat_map(of).collect()
}

fn config(cluster: &Description, bgp: &Bgp, own: IpAddr) -> String {
    let of_family = |is_v6: bool| {
        let addresses = cluster.virtual_addresses.iter().map(|it| it.address);
        let networks = addresses.filter(|address| address.is_ipv6() == is_v6).map(network);
        networks.collect::<Vec<_>>().join(", ")
    };
    let mut text = format!(
        "# Announces the virtual addresses that announce.sh gives to the interface lo.\n\
         router id {};\n\
         protocol device {{\n  \
           scan time 1;\n\
         }}\n\
         protocol direct {{\n  \
           ipv4;\n  \
           ipv6;\n  \
           interface \"lo\";\n\
         }}\n",
        router_id(own)
    );
    for (at, router) in bgp.routers.iter().enumerate() {
        let is_v6 = router.address.is_ipv6();
        let (channel, held) = (if is_v6 { "ipv6" } else { "ipv4" }, of_family(is_v6));
        let filter = match held.is_empty() {
            true => "none".to_owned(),
            false => format!("where net ~ [ {held} ]"),
        };
        text.push_str(&format!(
            "protocol bgp router{at} {{\n  \
               local as {};\n  \
               neighbor {} as {};\n  \
               hold time 3;\n  \
               connect retry time 1;\n  \
               {channel} {{\n    \
                 import none;\n    \
                 export {filter};\n  \
               }};\n\
             }}\n",
            bgp.as_number, router.address, router.as_number
        ));
    }
    text
}

fn network(address: IpAddr) -> String {
    format!("{address}/{}", if address.is_ipv6() { 128 } else { 32 })
}

/// Routers are told apart by a number in the form of an IPv4 address.
fn router_id(own: IpAddr) -> String {
    match own {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => {
            let [.., a, b, c, d] = address.octets();
            format!("{a}.{b}.{c}.{d}")
        }
    }
}

/// The script that holds the addresses while the host is healthy.
fn script(cluster: &Description) -> String {
    let networks = cluster.virtual_addresses.iter().map(|it| network(it.address));
    let networks = networks.collect::<Vec<_>>().join(" ");
    let metrics = cluster.metrics_port;
    format!(
        "#!/bin/sh\n\
         # Holds the virtual addresses while this host is healthy, so that BIRD announces them.\n\
         give_up() {{\n  \
           for network in {networks}; do ip address del \"$network\" dev lo 2>/dev/null; done\n\
         }}\n\
         trap 'give_up; exit' TERM INT\n\
         while true; do\n  \
           if curl --silent --output /dev/null --max-time 1 --fail http://127.0.0.1:{metrics}{CHECK}; then\n    \
             for network in {networks}; do ip address replace \"$network\" dev lo; done\n  \
           else\n    \
             give_up\n  \
           fi\n  \
           sleep 0.5\n\
         done\n",
    )
}

fn unit() -> String {
    "[Unit]\n\
     Description=Announces kvd's virtual addresses while this host is healthy\n\
     After=bird.service\n\
     \n\
     [Service]\n\
     ExecStart=/bin/sh /etc/bird/announce.sh\n\
     Restart=always\n\
     RestartSec=1\n\
     \n\
     [Install]\n\
     WantedBy=multi-user.target\n"
        .to_owned()
}
