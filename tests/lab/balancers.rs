//! Balancers with the files of `kvctl generate` pass requests on, and give no new connection to a member that cannot
//! serve.

use std::fs;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use kvd_client::proto::etcdserverpb::WatchCreateRequest;
use kvd_kit::programs;
use kvd_kit::settings::runs;
use kvd_kit::wait::{self, TIMEOUT};
use tokio::net::TcpStream;

use crate::measure::Measured;
use crate::network::Network;
use crate::site::{MEMBERS, Role, Site};
use crate::writer::{client, write};

/// Longest time without an answer when a follower is killed, and when the leader is killed.
const LIMITS: [Duration; 2] = [Duration::from_millis(1500), Duration::from_millis(2500)];
/// How long answers are awaited after a member was killed.
const AFTER: Duration = Duration::from_secs(4);

#[test]
fn haproxy_replaces_a_killed_member() -> Result<()> {
    let settings = "balancers:\n  program: haproxy";
    let mut site = Site::new(&["haproxy"], 1, settings)?;
    site.start(Role::Balancer, MEMBERS)?;
    site.until_healthy(MEMBERS)?;
    let writer = write(&site.network, Network::address(MEMBERS))?;
    let mut measured = [("a follower is killed", LIMITS[0]), ("the leader is killed", LIMITS[1])]
        .map(Measured::new);
    for _ in 0..runs(1) {
        for (is_leader, measured) in [false, true].into_iter().zip(&mut measured) {
            writer.wait_acknowledged(20)?;
            let member = site.member(is_leader)?;
            let begin = Instant::now();
            site.kill(Role::Member, member)?;
            wait::let_pass(AFTER);
            measured.add(writer.gap(begin));
            site.start(Role::Member, member)?;
            site.until_healthy(member)?;
        }
    }
    writer.stop()?;
    measured.iter().try_for_each(Measured::judge)
}

#[test]
fn a_rolling_restart_behind_haproxy_fails_no_request() -> Result<()> {
    let settings = "balancers:\n  program: haproxy";
    let mut site = Site::new(&["haproxy"], 1, settings)?;
    site.start(Role::Balancer, MEMBERS)?;
    site.until_healthy(MEMBERS)?;
    let writer = write(&site.network, Network::address(MEMBERS))?;
    for _ in 0..runs(1) {
        for member in 0..MEMBERS {
            writer.wait_acknowledged(20)?;
            site.restart(member)?;
            site.until_healthy(member)?;
        }
    }
    let answered = writer.stop_without_failures()?.acknowledged();
    eprintln!("all {answered} requests were answered");
    Ok(())
}

#[test]
fn haproxy_avoids_members_without_a_majority() -> Result<()> {
    avoids("haproxy", &["haproxy"])
}

#[test]
fn nginx_avoids_members_without_a_majority() -> Result<()> {
    avoids("nginx", &["nginx"])
}

/// Passes a put and a watch, also after a member that the balancer still reaches has lost the others.
fn avoids(program: &str, needed: &[&str]) -> Result<()> {
    let settings = format!("balancers:\n  program: {program}");
    let mut site = Site::new(needed, 1, &settings)?;
    site.start(Role::Balancer, MEMBERS)?;
    site.until_healthy(MEMBERS)?;
    passes(&site)?;
    let lost = site.member(true)?;
    for other in (0..MEMBERS).filter(|other| *other != lost) {
        site.network.separate(lost, other)?;
    }
    wait::until("the member knows that it lost the others", || Ok(!site.is_healthy(lost)?))?;
    wait::until("the others have a new leader", || Ok(site.member(true)? != lost))?;
    // The balancer asks for the members' health every half second, and believes the third answer.
    wait::let_pass(Duration::from_secs(2));
    let connections = site.network.connections(lost)?;
    ensure!(connections == 0, "the lost member has {connections} connections");
    for _ in 0..10 {
        passes(&site)?;
    }
    Ok(())
}

/// Sends a put through the balancer, which a watch through the balancer sees.
fn passes(site: &Site) -> Result<()> {
    let address = Network::address(MEMBERS);
    site.network.run(move || async move {
        let request = WatchCreateRequest { key: "seen".into(), ..Default::default() };
        let mut watch = client(address)?.watch(request).await.context("a watch")?;
        client(address)?.put("seen", "1").await.context("a put")?;
        let update = tokio::time::timeout(TIMEOUT, watch.next()).await?;
        update.context("the watch ended")??;
        Ok(())
    })
}

/// Members with the generated rules for nftables serve clients, who reach no other port.
#[test]
fn clients_reach_only_the_client_port() -> Result<()> {
    let site = Site::new(&["curl"], 0, "")?;
    let is_open = |port: u16| {
        site.network.run(move || async move {
            let address = (Network::address(0), port);
            let connected =
                tokio::time::timeout(Duration::from_secs(1), TcpStream::connect(address));
            Ok(connected.await.is_ok_and(|connected| connected.is_ok()))
        })
    };
    ensure!(is_open(2379)?, "clients are refused");
    ensure!(!is_open(2380)?, "a client reached the members' port");
    Ok(())
}

/// Envoy itself is not started: its authors publish no program in a place that these tests can use.
#[test]
fn envoys_configuration_follows_its_schema() -> Result<()> {
    let go = programs::find("go")?;
    let folder = tempfile::tempdir()?;
    let description = "members: [{name: a, address: 10.0.0.1}, {name: b, address: 'fd00::2'}]\n\
        clients: [10.0.0.0/8, 'fd00::/8', 192.168.0.1]\n\
        balancers: {program: envoy, hosts: [{name: lb, address: 10.0.0.9}]}\n\
        control-plane: {hosts: [{name: cp, address: 10.0.0.5}], \
        balancers: {program: envoy, hosts: [{name: lb, address: 10.0.0.9}]}}\n";
    fs::write(folder.path().join("cluster.yaml"), description)?;
    let mut kvctl = programs::command(programs::kvctl()?);
    kvctl.args(["generate", "--topology=external", "cluster.yaml"]).current_dir(&folder);
    ensure!(kvctl.output()?.status.success(), "kvctl generate");
    // The reason for which the check refuses a text, if it does.
    let refused = |text: &str| -> Result<Option<String>> {
        let file = folder.path().join("checked.yaml");
        fs::write(&file, text)?;
        let mut check = Command::new(&go);
        check.args(["run", "-buildvcs=false", "."]);
        check.current_dir(programs::workspace().join("tests/lab/envoy"));
        let output = check.stdin(Stdio::from(fs::File::open(file)?)).output()?;
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        Ok((!output.status.success()).then_some(said))
    };
    let generated = fs::read_to_string(folder.path().join("lb/envoy.yaml"))?;
    let config: serde_json::Value = serde_saphyr::from_str(&generated)?;
    let limits = &config["static_resources"]["clusters"][0]["circuit_breakers"]["thresholds"][0];
    for limit in ["max_connections", "max_pending_requests"] {
        ensure!(limits[limit].as_u64() > Some(30_000), "{limit} defaults to 1,024: {limits}");
    }
    let said = refused(&generated)?;
    ensure!(said.is_none(), "{said:?}");
    let said = refused(&generated.replace("unhealthy_threshold", "sick_threshold"))?;
    let finds_it = said.as_ref().is_some_and(|said| said.contains("sick_threshold"));
    ensure!(finds_it, "the check accepts unknown fields: {said:?}");
    Ok(())
}
