//! Sixty clients while one of three members is killed, frozen or cut off.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use kvd_client::{Client, Options};
use kvd_kit::cluster::{Cluster, Place, Program};
use kvd_kit::wait::{self, TIMEOUT};
use kvd_tests::fault::load::Load;
use tempfile::TempDir;

use crate::crowd::{self, judge};
use crate::measure::data_folder;
use crate::network::Network;

const CLIENTS: usize = 60;
/// How many of them one of three members may serve.
const SHARE: std::ops::RangeInclusive<usize> = 12..=28;
/// How long a member stays away.
const AWAY: Duration = Duration::from_secs(5);
/// Time limit until the clients are evenly spread again.
const BALANCE_MAX: Duration = Duration::from_secs(60);
/// Longest call when a follower is lost, and when the leader is lost.
const LIMITS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(2)];
/// Pause between two checks.
const LOOK: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    Stop,
    CutOff,
}

#[test]
fn nobody_waits_long_for_a_killed_member() -> Result<()> {
    scene(Fault::Kill)
}

#[test]
fn nobody_waits_long_for_a_member_that_stands_still() -> Result<()> {
    scene(Fault::Stop)
}

#[test]
fn nobody_waits_long_for_a_member_that_is_cut_off() -> Result<()> {
    scene(Fault::CutOff)
}

struct Scene {
    // Fields are dropped in this order, so the processes end before their network.
    cluster: Cluster,
    network: Network,
    _folder: TempDir,
}

fn scene(fault: Fault) -> Result<()> {
    let mut scene = Scene::new()?;
    let crowd = crowd::start(&scene.network, scene.cluster.endpoints(), CLIENTS)?;
    scene.until_spread(&crowd).context("at the beginning")?;
    for (is_leader, limit) in [(false, LIMITS[0]), (true, LIMITS[1])] {
        let member = scene.member(is_leader)?;
        let begin = Instant::now();
        scene.begin(fault, member)?;
        wait::let_pass(AWAY);
        let calls = crowd.calls(begin);
        let who = if is_leader { "leader" } else { "follower" };
        let longest = judge(&calls, limit)
            .with_context(|| format!("{fault:?} of the {who}, begun at {begin:?}"))?;
        eprintln!("{fault:?} of the {who}: {} calls, longest waits {longest:?}", calls.len());
        scene.end(fault, member)?;
    }
    let back = Instant::now();
    scene.until_spread(&crowd).context("after the member was back")?;
    eprintln!("{fault:?}: spread as before after {:?}", back.elapsed());
    crowd.stop().map(drop)
}

impl Scene {
    fn new() -> Result<Self> {
        let network = Network::new(3)?;
        let folder = data_folder()?;
        let place = |member| Place {
            folder: folder.path().to_owned(),
            address: Network::address(member),
            network: Some(network.name(member)),
            encrypted: false,
        };
        let cluster = Cluster::start_at(&Program::kvd()?, (0..3).map(place).collect(), &[])?;
        Ok(Self { cluster, network, _folder: folder })
    }

    /// The leader, or a follower.
    fn member(&self, is_leader: bool) -> Result<usize> {
        let endpoints = self.cluster.endpoints();
        let begin = Instant::now();
        while begin.elapsed() < TIMEOUT {
            let leads: Vec<bool> =
                endpoints.iter().map(|endpoint| self.leads(endpoint)).collect::<Result<_>>()?;
            if leads.iter().filter(|leads| **leads).count() == 1 {
                let found = leads.iter().position(|leads| *leads == is_leader);
                return found.context("three members are there");
            }
            wait::let_pass(LOOK);
        }
        bail!("no leader was found")
    }

    fn leads(&self, endpoint: &str) -> Result<bool> {
        let endpoint = endpoint.to_owned();
        self.network.run(move || async move {
            let client = Client::lazy(Options::new([endpoint.clone()]))?;
            let status = client.with_timeout(Duration::from_secs(1)).status(&endpoint).await;
            // A member that does not answer does not lead.
            let own = |header: Option<_>| {
                header
                    .map(|header: kvd_client::proto::etcdserverpb::ResponseHeader| header.member_id)
            };
            Ok(status.is_ok_and(|status| own(status.header) == Some(status.leader)))
        })
    }

    fn begin(&mut self, fault: Fault, member: usize) -> Result<()> {
        match fault {
            Fault::Kill => self.cluster.member(member).kill(),
            Fault::Stop => self.cluster.member(member).pause(),
            Fault::CutOff => self.network.cut_off(member),
        }
    }

    /// Ends the fault, and waits until the member serves again.
    fn end(&mut self, fault: Fault, member: usize) -> Result<()> {
        match fault {
            Fault::Kill => self.cluster.member(member).restart()?,
            Fault::Stop => self.cluster.member(member).resume()?,
            Fault::CutOff => self.network.heal()?,
        }
        let endpoint = self.cluster.endpoints()[member].clone();
        self.network.run(move || async move {
            let client = Client::lazy(Options::new([endpoint]))?.with_timeout(TIMEOUT);
            client.get("back").await?;
            Ok(())
        })
    }

    /// Waits until each member serves its share of the clients, and has its share of their connections.
    fn until_spread(&self, crowd: &Load) -> Result<()> {
        let begin = Instant::now();
        loop {
            let since = Instant::now();
            wait::let_pass(10 * LOOK);
            let served = crowd::served_by(crowd, since);
            let connections: Vec<usize> =
                (0..3).map(|member| self.network.connections(member)).collect::<Result<_>>()?;
            let fair = |count: &usize| SHARE.contains(count);
            let is_spread = served.len() == 3 && served.values().all(fair);
            if is_spread && connections.iter().all(fair) {
                return Ok(());
            }
            ensure!(begin.elapsed() < BALANCE_MAX, "served {served:?}, connected {connections:?}");
        }
    }
}
