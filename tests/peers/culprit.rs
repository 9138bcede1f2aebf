//! Accounting among a thousand clients. Their steady load is too much for a kvd that is not optimised.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use kvd_kit::cluster::{Cluster, Program, loopback_address, loopback_network};
use kvd_kit::{settings, wait};
use kvd_proto::etcdserverpb as etcd;
use kvd_proto::etcdserverpb::kv_client::KvClient;
use kvd_tests::accounts::{connect, load, watch};
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::{bulk, steady};
use kvd_tests::raw::{prefix, put};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tonic::transport::Channel;

const MODEST_CLIENTS: usize = 1000;

/// The time between two requests of a modest client.
const PACE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
enum Vice {
    Flood,
    List,
    Watch,
}

/// Has a watch, and reads and writes its own key now and then.
async fn be_modest(channel: Channel, number: usize, rounds: Arc<AtomicUsize>) -> Result<()> {
    let key = format!("/modest/{number}/key");
    let mut kv = KvClient::new(channel.clone());
    tokio::time::sleep(PACE.mul_f64(number as f64 / MODEST_CLIENTS as f64)).await;
    let _watch = watch(channel, "", vec![format!("{key}/idle")]).await?;
    let mut pace = tokio::time::interval(PACE);
    for round in number.. {
        pace.tick().await;
        if round % 10 == 0 {
            kv.put(put(key.clone(), 500)).await?;
        } else {
            kv.range(etcd::RangeRequest { key: key.clone().into(), ..Default::default() }).await?;
        }
        rounds.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}

/// A client that lists or watches too much makes no more requests than a modest one, after its first.
async fn be_culprit(channel: Channel, vice: Vice) -> Result<()> {
    let mut kv = KvClient::new(channel.clone());
    let _watches = match vice {
        Vice::Watch => {
            Some(watch(channel, "", (0..500).map(|it| format!("/w/{it}")).collect()).await?)
        }
        Vice::Flood | Vice::List => None,
    };
    let mut pace = tokio::time::interval(PACE);
    loop {
        match vice {
            Vice::Flood => drop(kv.range(prefix("/nothing/")).await?),
            Vice::List => drop((pace.tick().await, kv.range(prefix("/many/")).await?)),
            Vice::Watch => std::future::pending().await,
        }
    }
}

/// `KVD_RUNS=20` makes 20 tries of each vice, and then also demands that each takes at most 5 s.
#[test]
fn a_culprit_is_named_first_among_a_thousand_clients() -> Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    let cluster = Cluster::start_in_memory(&Program::kvd()?, 3, &steady())?;
    let urls = cluster.endpoints();
    bulk::fill(&Caller::new(&urls)?, "/many/", 2000, 200)?;
    Runtime::new()?.block_on(async {
        let networks: Vec<_> = (0..MODEST_CLIENTS / 250).map(|_| loopback_network()).collect();
        let (mut clients, rounds) = (JoinSet::new(), Arc::new(AtomicUsize::new(0)));
        for number in 0..MODEST_CLIENTS {
            let from = format!("{}{}", networks[number / 250], 1 + number % 250).parse()?;
            let channel = connect(&urls[number % 3], from).await?;
            clients.spawn(be_modest(channel, number, Arc::clone(&rounds)));
        }
        let are_busy = async || Ok(rounds.load(Ordering::Relaxed) >= 2 * MODEST_CLIENTS);
        wait::until_async("the modest clients are at work", are_busy).await?;
        let asked = connect(&urls[0], loopback_address()).await?;
        let first = async || {
            let first = load(&asked, "", 0).await?.clients.into_iter().next().unwrap_or_default();
            anyhow::Ok((first.client.unwrap_or_default().address, first.usage.unwrap_or_default()))
        };
        let mut former = "127.0.0.1".to_owned();
        for run in 0..usize::try_from(settings::runs(1))? {
            for vice in [Vice::List, Vice::Flood, Vice::Watch] {
                let is_forgotten = async || Ok(first().await?.0 != former);
                wait::until_async("the last culprit is forgotten", is_forgotten).await?;
                let (from, begun) = (loopback_address(), Instant::now());
                let culprit =
                    tokio::spawn(be_culprit(connect(&urls[(run + 1) % 3], from).await?, vice));
                former = from.to_string();
                wait::until_async("the culprit is first", async || Ok(first().await?.0 == former))
                    .await?;
                let took = begun.elapsed();
                eprintln!("{vice:?}: named first after {took:?}");
                ensure!(settings::chosen_runs().is_none() || took <= Duration::from_secs(5));
                if matches!(vice, Vice::Watch) && run == 0 {
                    wait::until_async("its idle watches alone keep it first", async || {
                        let (address, usage) = first().await?;
                        Ok(address == former && (usage.requests, usage.watches) == (0, 500))
                    })
                    .await?;
                }
                culprit.abort();
            }
        }
        ensure!(clients.try_join_next().is_none(), "a modest client has failed");
        Ok(())
    })
}
