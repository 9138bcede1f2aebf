//! Findings about balancers and virtual addresses.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};

use futures_util::future::join_all;

use super::network::{self, Route, knock};
use super::{Finding, advice, problem};
use crate::deploy::description::{AddressManager, Description, Entrance, Host};

/// A port at which nothing listens, and which the rules of `generate` leave open. Its refusal shows that packets pass.
const DISCARD: u16 = 9;

/// Checks all entrances from this host.
pub(super) async fn examine(cluster: &Description) -> Vec<Finding> {
    let mut findings = Vec::new();
    let entrances = cluster.entrances();
    for entrance in &entrances {
        findings.extend(balancers(entrance).await);
    }
    for (address, id) in cluster.addresses().into_iter().map(|(it, id)| (it.address, id)) {
        let Some(entrance) = entrances.iter().find(|it| it.has(address)) else { continue };
        let manager = cluster.address_manager;
        if let Err(error) = virtual_address(entrance, manager, address, id, &mut findings).await {
            findings.push(advice(
                format!("not all checks of {address} were made: {error}"),
                "run this command as root, on a host with `ip` and with `arping` of iputils",
            ));
        }
    }
    findings
}

async fn balancers(entrance: &Entrance<'_>) -> Vec<Finding> {
    let Some(balancers) = entrance.balancers else { return Vec::new() };
    let ask = async |Host { name, address }: &Host| {
        let address = SocketAddr::new(*address, entrance.port);
        let error = knock(None, address).await.err()?;
        Some(problem(
            format!("the balancer {name} does not answer at {address}: {error}"),
            "start it with the files of `kvctl generate`, and check the firewalls on the way",
        ))
    };
    // IPVS serves only the virtual addresses.
    let asked = balancers.hosts.iter().filter(|_| !entrance.uses_ipvs()).map(ask);
    let mut findings: Vec<Finding> = join_all(asked).await.into_iter().flatten().collect();
    if let [Host { name, .. }] = balancers.hosts.as_slice() {
        findings.push(problem(
            format!(
                "{name} is the only balancer: if it fails, its clients reach no {}",
                entrance.server()
            ),
            "add another one and a virtual address to the description, and run `kvctl generate`",
        ));
    } else if entrance.addresses.is_empty() {
        findings.push(advice(
            "clients that know only one balancer fail with it".to_owned(),
            "give them the addresses of all balancers, or add a virtual address and run `kvctl generate`",
        ));
    }
    findings
}

/// Adds the findings about one address. Fails if this host lacks the means for a check.
async fn virtual_address(
    entrance: &Entrance<'_>,
    manager: AddressManager,
    address: IpAddr,
    router_id: u8,
    findings: &mut Vec<Finding>,
) -> io::Result<()> {
    let port = if entrance.balancers.is_some() { entrance.port } else { entrance.server_port };
    let (route, holders) = (Route::to(address)?, entrance.holders());
    let routes = holders.iter().map(|holder| Route::to(holder.address));
    let routes = routes.collect::<io::Result<Vec<_>>>()?;
    let to_holders = routes.into_iter().flatten().find(|route| !route.is_local());
    let is_here = route.as_ref().is_some_and(Route::is_local);
    // With BGP, all healthy hosts have the address, and routers lead to them.
    let is_routed = manager == AddressManager::Bird;
    if let Err(error) = knock(None, SocketAddr::new(address, port)).await {
        findings.push(match &to_holders {
            Some(right) if !is_routed && !is_here && route != to_holders => problem(
                format!("this host has no route to {address} that leads to its holders"),
                format!("choose an address in their subnet, or run `ip route add {address} {right}`"),
            ),
            _ => problem(
                format!("nothing answers at {address}, port {port}: {error}"),
                "start the program that holds the address, and check the firewalls; then run this command on its holder",
            ),
        });
    }
    if is_routed {
        return Ok(());
    }
    if is_here {
        findings.extend(spoofing(holders, address).await);
    }
    // Only neighbours of the holders hear ARP and VRRP.
    let link = to_holders.filter(|route| route.gateway.is_none());
    let (IpAddr::V4(address), Some(link)) = (address, link) else { return Ok(()) };
    if manager == AddressManager::Keepalived {
        let mut senders = network::vrrp_senders(&link, router_id)?;
        // Hosts may send from any of their addresses, so the announced address tells clusters apart.
        senders.retain(|(_, announced)| *announced != address);
        findings.extend(senders.iter().map(|(sender, announced)| {
            problem(
                format!("{sender} uses the router id {router_id} of {address} for {announced}"),
                "set another router-id in the description, and run `kvctl generate`",
            )
        }));
    }
    let mut owners = network::owners(&link, address)?;
    owners.extend(is_here.then(|| "this host".to_owned()));
    if owners.len() > 1 {
        findings.push(problem(
            format!("several hosts have {address}: {}", owners.join(", ")),
            "choose an address that nothing else uses; if these are your holders, allow VRRP (IP protocol 112) between them",
        ));
    }
    Ok(())
}

/// On the holder of an address: hosts that answer its own address, but not the virtual one.
async fn spoofing(holders: &[Host], address: IpAddr) -> Option<Finding> {
    let answers = async |from, host: &Host| {
        let knocked = knock(from, SocketAddr::new(host.address, DISCARD)).await;
        knocked.err().is_none_or(|error| error.kind() == ErrorKind::ConnectionRefused)
    };
    let is_deaf = async |host: Host| {
        (answers(None, &host).await && !answers(Some(address), &host).await).then_some(host.name)
    };
    let hosts = holders.iter().filter(|it| it.address.is_ipv4() == address.is_ipv4()).cloned();
    let deaf: Vec<String> = join_all(hosts.map(is_deaf)).await.into_iter().flatten().collect();
    (!deaf.is_empty()).then(|| {
        problem(
            format!("packets from {address} get no answer from {}, while this host's others do", deaf.join(", ")),
            "turn anti-spoofing off for the holders' ports in the switch or the cloud; check rp_filter and the routes on these hosts",
        )
    })
}
