//! `kvctl doctor` finds each fault around a cluster that the test makes, and none before.

use std::net::Ipv4Addr;

use anyhow::{Context as _, Result, ensure};
use kvd_kit::wait;
use serde_json::Value;

use crate::network::{CLIENTS, Network};
use crate::site::{MEMBERS, Role, Site};

/// The problems that `doctor` finds on a host, with their remedies.
fn problems(site: &Site, place: usize) -> Result<String> {
    let endpoint = format!("--endpoints={}:2379", Network::address(0));
    let script = format!("kvctl {endpoint} doctor -w json cluster.yaml 2>/dev/null || true");
    let printed: Value = serde_json::from_str(&site.run(place, &script)?)?;
    let findings = printed["findings"].as_array().context("findings")?;
    Ok(findings.iter().filter(|it| it["is_problem"] == true).map(Value::to_string).collect())
}

fn finds(site: &Site, place: usize, expected: &str) -> Result<()> {
    wait::until(expected, || Ok(problems(site, place)?.contains(expected)))
        .with_context(|| format!("{:?}", problems(site, place)))
}

#[test]
fn faults_of_a_virtual_address_are_found() -> Result<()> {
    // Outside of the hosts' subnet.
    let address = Ipv4Addr::new(10, 77, 1, 200);
    let settings = format!(
        "virtual-addresses: [{{address: {address}, interface: eth0, router-id: 7}}]\nbalancers:\n  program: haproxy"
    );
    let needed = ["keepalived", "haproxy", "curl", "arping"];
    let mut site = Site::new(&needed, 2, &settings)?;
    let (holder, spare) = (MEMBERS, MEMBERS + 1);
    site.start(Role::Balancer, holder)?;
    site.start(Role::Addresses, holder)?;
    let route = format!("ip route add {address} dev eth0");
    let found = problems(&site, CLIENTS)?;
    ensure!(found.contains(&route) && found.contains("balancer h4 does not answer"), "{found}");

    site.start(Role::Balancer, spare)?;
    site.run(CLIENTS, &route)?;
    site.run(spare, &route)?;
    for place in [CLIENTS, holder] {
        wait::until("all is well", || Ok(problems(&site, place)?.is_empty()))
            .with_context(|| format!("{:?}", problems(&site, place)))?;
    }

    site.run(0, &format!("ip address add {address} dev eth0"))?;
    finds(&site, CLIENTS, "several hosts have")?;
    site.run(0, &format!("ip address del {address}/32 dev eth0"))?;

    site.network.distrust(address)?;
    finds(&site, holder, "anti-spoofing")?;

    site.run(CLIENTS, &format!("sed -i s/{address}/10.77.0.200/ cluster.yaml"))?;
    finds(&site, CLIENTS, &format!("{} uses the router id 7", Network::address(holder)))
}

#[test]
fn an_only_balancer_is_a_single_point_of_failure() -> Result<()> {
    let settings = "balancers:\n  program: haproxy";
    let mut site = Site::new(&["haproxy"], 1, settings)?;
    site.start(Role::Balancer, MEMBERS)?;
    finds(&site, CLIENTS, "h3 is the only balancer")?;
    let get =
        format!("kvctl --endpoints={}:2379 --command-timeout=1s get k", Network::address(MEMBERS));
    wait::until("it serves", || Ok(site.run(CLIENTS, &get).is_ok()))?;
    site.kill(Role::Balancer, MEMBERS)?;
    wait::until("its clients fail with it", || Ok(site.run(CLIENTS, &get).is_err()))
}
