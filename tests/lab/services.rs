//! Balancers in the kernel: rules of nftables such as kube-proxy writes for a Service, and IPVS.

use std::collections::BTreeMap;
use std::time::Instant;

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use kvd_client::{Client, Options};
use kvd_kit::wait::TIMEOUT;

use crate::network;
use crate::network::{CLIENTS, Network};
use crate::site::{LOOK, MEMBERS, Site};

/// The address of the Service, which no host has.
const SERVICE: &str = "10.77.0.200";

/// Leads each new connection to the Service to a random one of the first members.
fn serve_by(namespace: &str, members: usize) -> Result<()> {
    let targets = (0..members).map(|at| format!("{at} : {}", Network::address(at)));
    let targets = targets.collect::<Vec<_>>().join(", ");
    let rules = format!(
        "table ip service; flush table ip service; table ip service {{ chain output {{
            type nat hook output priority -100
            ip daddr {SERVICE} dnat to numgen random mod {members} map {{ {targets} }}
        }}; }}"
    );
    network::run("ip", &["netns", "exec", namespace, "nft", &rules])
}

#[test]
fn old_connections_spread_to_a_member_that_returns_to_a_service() -> Result<()> {
    let settings = "flags: [--max-connection-age=500ms]";
    let site = Site::new(&["curl"], 0, settings)?;
    let namespace = site.network.name(CLIENTS);
    serve_by(&namespace, MEMBERS - 1)?;
    site.network.run(move || async move {
        let options = Options::new([format!("{SERVICE}:2379")]).request_timeout(TIMEOUT);
        let clients = (0..60).map(|_| Client::lazy(options.clone()));
        let clients = clients.collect::<Result<Vec<_>, _>>()?;
        // No write may fail.
        let shares = async || {
            let mut shares = BTreeMap::<u64, usize>::new();
            for put in try_join_all(clients.iter().map(|client| client.put("k", "v"))).await? {
                *shares.entry(put.header.unwrap_or_default().member_id).or_default() += 1;
            }
            anyhow::Ok(shares)
        };
        ensure!(shares().await?.len() == MEMBERS - 1);
        // Some of these writes begin just when their connection ends.
        for _ in 0..200 {
            shares().await?;
        }
        serve_by(&namespace, MEMBERS)?;
        let begin = Instant::now();
        loop {
            let shares = shares().await?;
            if shares.len() == MEMBERS && shares.values().all(|share| (12..=28).contains(share)) {
                return Ok(());
            }
            ensure!(begin.elapsed() < TIMEOUT, "{shares:?}");
            tokio::time::sleep(LOOK).await;
        }
    })
}

/// No connection goes through it, because kernels for tests often lack IPVS.
#[test]
fn keepalived_and_nftables_accept_the_files_for_ipvs() -> Result<()> {
    let settings = format!(
        "virtual-addresses: [{{address: {SERVICE}, interface: eth0}}]\nbalancers:\n  program: ipvs"
    );
    let site = Site::new(&["keepalived"], 1, &settings)?;
    site.run(
        MEMBERS,
        "nft -f h3/kvd.nft
        keepalived --config-test -f $PWD/h3/keepalived.conf
        sed s/connect_port/connect_door/ h3/keepalived.conf >wrong.conf
        ! keepalived --config-test -f $PWD/wrong.conf",
    )?;
    Ok(())
}
