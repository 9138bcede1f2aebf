//! The values for the files of balancers and virtual addresses. One host may serve the members and the API servers, so
//! its values list its entrances, addresses and checks.

use std::net::{IpAddr, SocketAddr};

use serde_json::{Value, json};

use crate::deploy::description::{Description, Entrance, Host, Service};

/// The path that says whether a server should get clients. A member fails it as a learner, without a leader, damaged or
/// stopping.
fn health_path(service: Service) -> &'static str {
    match service {
        Service::Store => "/role/voter",
        Service::Api => "/readyz",
    }
}

pub(super) fn entrance(cluster: &Description, entrance: &Entrance<'_>) -> Value {
    let is_store = entrance.service == Service::Store;
    let check_port = if is_store { cluster.metrics_port } else { entrance.server_port };
    let servers = entrance.servers.iter().map(|Host { name, address }| {
        json!({
            "name": name,
            "address": address,
            "socket": SocketAddr::new(*address, entrance.server_port),
            "checked": SocketAddr::new(*address, check_port),
            "subdomain": cluster.name_in_domain(name),
        })
    });
    json!({
        "name": if is_store { "members" } else { "apiservers" },
        "service": entrance.service,
        "servers": Vec::from_iter(servers),
        "server_port": entrance.server_port,
        "check_port": check_port,
        "health_path": health_path(entrance.service),
        "health_port": entrance.health_port,
        "port": entrance.port,
        "has_v6": entrance.has_v6(),
        "clients": if is_store { cluster.client_networks() } else { Vec::new() },
        "mode": cluster.mode().filter(|_| is_store),
        "balancers": Vec::from_iter(entrance.balancer_hosts().iter().map(|host| host.address)),
        "shared_addresses": Vec::from_iter(entrance.shared_addresses()),
        "cloud": entrance.cloud,
    })
}

/// Each balancer once, with the entrances that it serves.
pub(super) fn balancers(cluster: &Description) -> Value {
    let (entrances, mut hosts) = (cluster.entrances(), Vec::<Value>::new());
    for balancers in entrances.iter().filter_map(|entrance| entrance.balancers) {
        for host in &balancers.hosts {
            let served = entrances.iter().filter(|it| it.balancer_hosts().contains(host));
            let served = Vec::from_iter(served.map(|it| entrance(cluster, it)));
            let host =
                json!({"name": host.name, "program": balancers.program, "entrances": served});
            if !hosts.contains(&host) {
                hosts.push(host);
            }
        }
    }
    hosts.into()
}

/// Tells a holder whether it serves an entrance. Any response at `alive` shows that the program runs, and its absence
/// counts at once. `healthy` counts after `fall` failures a second apart, because all hosts fail it while members elect a
/// leader. A balancer fails it even longer, and one that runs is seldom worse than another.
fn check(entrance: &Entrance<'_>) -> Option<Value> {
    let own = format!("http://127.0.0.1:{}", entrance.health_port);
    let (url, alive, fall) = match entrance.service {
        // The host runs no other program that could fail.
        _ if entrance.uses_ipvs() => return None,
        _ if entrance.balancers.is_some() => (own, "/livez", 5),
        Service::Store => (own, "/livez", 2),
        // `/livez` would wait for the store.
        Service::Api => (format!("https://127.0.0.1:{}", entrance.server_port), "/livez/ping", 3),
    };
    Some(json!({
        "service": entrance.service,
        "alive": format!("{url}{alive}"),
        "healthy": format!("{url}{}", health_path(entrance.service)),
        "fall": fall,
    }))
}

/// The checks of the entrances with virtual addresses: of all, or of those that this host may hold.
pub(super) fn checks(entrances: &[Entrance<'_>], holder: Option<&str>) -> Vec<Value> {
    let is_held = |entrance: &&Entrance<'_>| {
        let has = |name| entrance.holders().iter().any(|host| host.name == name);
        !entrance.addresses.is_empty() && holder.is_none_or(has)
    };
    entrances.iter().filter(is_held).filter_map(check).collect()
}

/// Each virtual address, with the checks of all services that it stands for. `holders` has the names of its hosts in the
/// order in which they take it; each address begins with another host.
pub(super) fn vips(cluster: &Description) -> Vec<Value> {
    let entrances = cluster.entrances();
    let vips = cluster.addresses().into_iter().enumerate().map(|(number, (vip, router_id))| {
        let served = Vec::from_iter(entrances.iter().filter(|it| it.has(vip.address)));
        let holders = served.first().map_or(&[][..], |entrance| entrance.holders());
        let holders = holders.iter().cycle().skip(number).take(holders.len());
        json!({
            "address": vip.address,
            "interface": vip.interface,
            "strict": vip.strict,
            "router_id": router_id,
            "holders": Vec::from_iter(holders.map(|host| &host.name)),
            "checks": Vec::from_iter(served.iter().filter_map(|it| check(it))),
            "uses_ipvs": served.iter().any(|it| it.uses_ipvs()),
        })
    });
    vips.collect()
}

/// Each host that may hold a virtual address, with these addresses and their checks.
pub(super) fn holders(cluster: &Description) -> Value {
    let (vips, entrances) = (vips(cluster), cluster.entrances());
    let holders = cluster.holders().into_iter().map(|Host { name, address }| {
        let is_held =
            |vip: &&Value| vip["holders"].as_array().is_some_and(|it| it.contains(&json!(name)));
        json!({
            "checks": checks(&entrances, Some(&name)),
            "name": name,
            "address": address,
            "bgp_id": bgp_id(address),
            "has_member": cluster.members.iter().any(|it| it.name == name && !it.witness),
            "vips": Vec::from_iter(vips.iter().filter(is_held)),
        })
    });
    holders.collect()
}

/// Routers are told apart by a number in the form of an IPv4 address.
fn bgp_id(own: IpAddr) -> String {
    match own {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => {
            let [.., a, b, c, d] = address.octets();
            format!("{a}.{b}.{c}.{d}")
        }
    }
}
