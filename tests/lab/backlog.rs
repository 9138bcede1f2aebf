//! One entry that deletes a million keys. It needs little memory, and the member serves meanwhile.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use kvd_client::proto::etcdserverpb::watch_request::RequestUnion;
use kvd_client::proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseKeepAliveRequest, RangeRequest, WatchCreateRequest,
    WatchRequest,
};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::wait;
use kvd_tests::fault::bulk::fill;
use kvd_tests::fault::caller::Caller;
use kvd_tests::raw::{Call, Connection, prefix};

const KEYS: usize = 1_000_000;
const VALUE_BYTES: usize = 100;

#[test]
fn a_large_delete_takes_little_memory_and_holds_up_no_renewal() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Program::kvd()?, 1, &[])?;
    let (url, pid) = (&cluster.endpoints()[0], cluster.members()[0].pid());
    let caller = Caller::new(&cluster.endpoints())?;
    let start_revision = fill(&caller, "many/", KEYS, VALUE_BYTES)? + 1;
    let RangeRequest { key, range_end, .. } = prefix("many/");
    let delete =
        DeleteRangeRequest { key: key.clone(), range_end: range_end.clone(), prev_kv: false };
    let watch =
        WatchCreateRequest { key, range_end, start_revision, prev_kv: true, ..Default::default() };
    let watch = WatchRequest { request_union: Some(RequestUnion::CreateRequest(watch)) };
    let read = Call::new("KV/Range", &RangeRequest { serializable: true, ..prefix("other") });
    let renew = Call::new("Lease/LeaseKeepAlive", &LeaseKeepAliveRequest { id: 7 });
    // The lease is so short that its renewals need the log.
    let grant = Call::new("Lease/LeaseGrant", &LeaseGrantRequest { ttl: 2, id: 7 });
    let rest = anonymous_bytes(pid)?;
    let (took, slowest, peak) = caller.run(|_| async {
        let connection = Connection::open(url).await?;
        let mut events =
            connection.begin(&Call::new("Watch/Watch", &watch)).await?.await?.into_body();
        connection.call(&grant).await??;
        let work = async {
            let begun = Instant::now();
            connection.call(&Call::new("KV/DeleteRange", &delete)).await??;
            let (took, mut bytes) = (begun.elapsed(), 0);
            while bytes < KEYS * (VALUE_BYTES + 40) {
                let data = tokio::time::timeout(wait::TIMEOUT, events.data()).await?;
                let data = data.context("the watch goes on")??;
                events.flow_control().release_capacity(data.len())?;
                bytes += data.len();
            }
            anyhow::Ok(took)
        };
        let (mut slowest, mut peak) = (Duration::ZERO, 0);
        let beside = async {
            let (other, mut ticks) =
                (Connection::open(url).await?, tokio::time::interval(Duration::from_millis(10)));
            loop {
                let begun = Instant::now();
                other.call(&read).await??;
                other.call(&renew).await??;
                (slowest, peak) = (slowest.max(begun.elapsed()), peak.max(anonymous_bytes(pid)?));
                ticks.tick().await;
            }
        };
        let took = tokio::select! {
            took = work => took,
            failed = beside => failed,
        };
        anyhow::Ok((took?, slowest, peak))
    })?;
    let above = peak.saturating_sub(rest) / 1_000_000;
    let rest = rest / 1_000_000;
    eprintln!(
        "the delete took {took:.1?} and {above} MB above {rest} MB; others waited {slowest:.0?}"
    );
    // A renewal waits a quarter of a second for the log before it does without.
    ensure!(above < 100 && slowest < Duration::from_millis(400));
    Ok(())
}

fn anonymous_bytes(pid: u32) -> anyhow::Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).context("RssAnon")?;
    Ok(line.trim_end_matches("kB").trim().parse::<u64>()? << 10)
}
