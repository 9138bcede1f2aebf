//! The limits for a sick member, with real processes: a frozen disk, and a peer port that swallows all calls. The
//! simulator's drills have the same limits.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use kvd_cluster::disk::{Kind, LoopDisk};
use kvd_cluster::forwarder::Forwarder;
use kvd_kit::cluster::{Cluster, Place, Program, loopback_address};
use kvd_kit::isolate::in_private_mounts;
use kvd_kit::{settings, wait};
use kvd_proto::etcdserverpb::PutRequest;
use kvd_proto::etcdserverpb::kv_client::KvClient;
use kvd_tests::fault::caller::Caller;
use kvd_tests::http;
use tokio::task::JoinSet;
use tonic::Code;

use crate::measure::{Measured, data_folder};

const FROZEN_LEADER: (&str, Duration) =
    ("longest wait while the leader's disk is frozen", Duration::from_millis(500));
const FROZEN_FOLLOWER: (&str, Duration) =
    ("longest wait while a follower's disk is frozen", Duration::from_millis(200));
const NOT_READY: (&str, Duration) = ("a frozen member is still ready", Duration::from_secs(1));
const UNCALLABLE: (&str, Duration) =
    ("no write while the leader cannot be called", Duration::from_secs(2));

/// Space for the preallocated log and the reserve.
const DISK_BYTES: u64 = 700 << 20;

/// Time between two writes at one member.
const PACE: Duration = Duration::from_millis(20);

/// The writers' timeout.
const TIMEOUT: Duration = Duration::from_secs(5);

/// How long a fault lasts; longer than an election.
const LASTS: Duration = Duration::from_secs(3);

#[test]
fn a_frozen_disk_fails_no_write_of_the_other_members() -> Result<()> {
    in_private_mounts(&["mkfs.ext4"], || {
        let folder = data_folder()?;
        let disks = [0; 3].map(|_| LoopDisk::new_in(folder.path(), Kind::Ext4, DISK_BYTES));
        let disks = disks.into_iter().collect::<Result<Vec<_>>>()?;
        let folders: Vec<_> = disks.iter().map(|disk| disk.path().to_owned()).collect();
        let cluster = Cluster::start_in(&Program::kvd()?, &folders, &[])?;
        let (endpoints, caller) = (cluster.endpoints(), Caller::new(&cluster.endpoints())?);
        let mut waits = [FROZEN_LEADER, FROZEN_FOLLOWER].map(Measured::new);
        let mut ready = Measured::new(NOT_READY);
        for further in (0..settings::runs(1)).flat_map(|_| [0, 1]) {
            let leader = caller.leader()?;
            let sick = (leader + further) % 3;
            let is_ready = || Ok(http::ask(&endpoints[sick], "GET", "/readyz", "")?.status == 200);
            let writes = while_writing(&endpoints, sick, || {
                let frozen = disks[sick].freeze()?;
                let begun = Instant::now();
                wait::until("the member is not ready", || {
                    Ok(!is_ready()? || begun.elapsed() > LASTS)
                })?;
                ready.add(begun.elapsed());
                // It waits for as long as a hiccup may last.
                let refusal = caller.raw_put(&endpoints[sick], "k", Vec::new());
                ensure!(
                    refusal.as_ref().is_err_and(|it| it.code() == Code::Unavailable),
                    "{refusal:?}"
                );
                ensure!(begun.elapsed() > LASTS, "it gave up after {:?}", begun.elapsed());
                frozen.thaw()?;
                wait::until("the member is ready again", is_ready)
            })?;
            let failed: Vec<_> = writes.iter().filter_map(|write| write.error.as_ref()).collect();
            ensure!(failed.is_empty(), "{} writes failed: {:?}", failed.len(), failed[0]);
            let longest = writes.iter().map(|write| write.ended - write.begun).max();
            waits[further].add(longest.unwrap_or(TIMEOUT));
            let now = caller.leader()?;
            ensure!(
                now != sick && (sick == leader || now == leader),
                "m{now} leads after m{leader}"
            );
        }
        waits.iter().chain([&ready]).try_for_each(Measured::judge)?;
        caller.ensure_same_hashes()
    })
}

#[test]
fn a_leader_that_cannot_be_called_is_replaced() -> Result<()> {
    let folder = data_folder()?;
    let places = [0; 3].map(|_| Place::new(folder.path().to_owned()));
    let hidden = [0; 3].map(|_| SocketAddr::from((loopback_address(), 2380)));
    let forward = |(place, to): (&Place, _)| Forwarder::start((place.address, 2380).into(), to);
    let forwarders = places.iter().zip(hidden).map(forward).collect::<Result<Vec<_>>>()?;
    let listen = |name: &str| {
        let own = hidden.iter().enumerate().filter(|(at, _)| name == format!("m{at}"));
        own.map(|(_, address)| format!("--listen-peer-urls=http://{address}")).collect()
    };
    let cluster = Cluster::start_each(&Program::kvd()?, places.into(), listen)?;
    let (endpoints, caller) = (cluster.endpoints(), Caller::new(&cluster.endpoints())?);
    let mut outage = Measured::new(UNCALLABLE);
    for _ in 0..settings::runs(1) {
        let leader = caller.leader()?;
        let mut begun = Instant::now();
        let writes = while_writing(&endpoints, leader, || {
            forwarders[leader].swallow();
            begun = Instant::now();
            wait::let_pass(2 * LASTS);
            Ok(())
        })?;
        forwarders[leader].pass();
        let served = |member: usize| {
            let later = writes.iter().filter(|write| write.member == member && write.begun > begun);
            let first = later.filter(|write| write.error.is_none()).map(|write| write.ended).min();
            first.map_or(Duration::MAX, |ended| ended - begun)
        };
        outage.add(served((leader + 1) % 3).max(served((leader + 2) % 3)));
        wait::ok("the old leader serves", || {
            Ok(caller.raw_put(&endpoints[leader], "k", Vec::new())?)
        })?;
    }
    outage.judge()?;
    caller.ensure_same_hashes()
}

/// A write that has ended.
struct Write {
    member: usize,
    begun: Instant,
    ended: Instant,
    error: Option<String>,
}

/// Runs a fault while all members but the sick one get writes at a fixed pace. No write is repeated.
fn while_writing(
    endpoints: &[String],
    sick: usize,
    fault: impl FnOnce() -> Result<()>,
) -> Result<Vec<Write>> {
    let (caller, is_over) = (Caller::new(endpoints)?, AtomicBool::new(false));
    let write = async |client: kvd_client::Client| {
        let others = (0..endpoints.len()).filter(|member| *member != sick);
        let others = others.map(|member| Ok((member, client.at(&endpoints[member])?.channel())));
        let others = others.collect::<Result<Vec<_>>>()?;
        let mut writes = JoinSet::new();
        while !is_over.load(Ordering::Relaxed) {
            for (member, channel) in others.clone() {
                writes.spawn(async move {
                    let (mut kv, begun) = (KvClient::new(channel), Instant::now());
                    let put = kv.put(PutRequest { key: "k".into(), ..Default::default() });
                    let error = match tokio::time::timeout(TIMEOUT, put).await {
                        Ok(response) => response.err().map(|status| status.to_string()),
                        Err(elapsed) => Some(elapsed.to_string()),
                    };
                    Write { member, begun, ended: Instant::now(), error }
                });
            }
            tokio::time::sleep(PACE).await;
        }
        anyhow::Ok(writes.join_all().await)
    };
    std::thread::scope(|scope| {
        let writing = scope.spawn(|| caller.run(write));
        // Some writes are under way when the fault begins.
        wait::let_pass(10 * PACE);
        let ended = fault();
        is_over.store(true, Ordering::Relaxed);
        let writes = writing.join().map_err(|_| anyhow!("the writer panicked"))?;
        ended.and(writes)
    })
}
