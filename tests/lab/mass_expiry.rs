//! Thousands of leases end together while a client writes.

use std::time::{Duration, Instant};

use anyhow::ensure;
use futures_util::future::join_all;
use kvd_client::proto::etcdserverpb::{LeaseGrantRequest, LeaseLeasesRequest};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::wait::TIMEOUT;
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::lease::at;
use kvd_tests::fault::steady;
use tonic::Status;

/// A client's puts must not wait for the end of other clients' leases; etcd does not promise that.
#[test]
fn a_mass_expiry_does_not_stall_writes() -> anyhow::Result<()> {
    let count: i64 = 4_000;
    let ttl: i64 = 12;
    let cluster = Cluster::start(&Program::kvd()?, 3, &steady())?;
    let endpoints = cluster.endpoints();
    let caller = Caller::new(&endpoints)?;
    let begun = Instant::now();
    let leases = at(&caller, &endpoints[caller.leader()?])?;
    caller.run(|_| async {
        let lanes = (0..32).map(|lane| {
            let mut leases = leases.clone();
            async move {
                for id in (lane + 1..=count).step_by(32) {
                    leases.lease_grant(LeaseGrantRequest { ttl, id }).await?;
                }
                Ok::<_, Status>(())
            }
        });
        join_all(lanes).await.into_iter().collect::<Result<Vec<_>, _>>()
    })?;
    eprintln!("{count} leases granted in {:?}", begun.elapsed());
    ensure!(begun.elapsed() < Duration::from_secs(u64::try_from(ttl)?), "too slow to compare");
    let mut quiet = Vec::new();
    while quiet.len() < 200 {
        quiet.push(timed_put(&caller)?);
    }
    let left = || -> anyhow::Result<usize> {
        let mut leases = leases.clone();
        let reply = caller.run(|_| async move { leases.lease_leases(LeaseLeasesRequest {}).await });
        Ok(reply?.into_inner().leases.len())
    };
    let whole = left()?;
    ensure!(whole == usize::try_from(count)?, "some ended before: {whole}");
    while left()? == whole {}
    let (mut busy, ending) = (Vec::new(), Instant::now());
    while left()? > 0 {
        busy.extend([timed_put(&caller)?, timed_put(&caller)?]);
        ensure!(ending.elapsed() < TIMEOUT, "{} leases do not end", left()?);
    }
    let (quiet, busy, puts) = (p99(&mut quiet), p99(&mut busy), busy.len());
    eprintln!(
        "all ended in {:?}; p99 of puts {quiet:?} quiet, {busy:?} of {puts} meanwhile",
        ending.elapsed()
    );
    // Test machines are noisy, but a real stall would be much longer.
    ensure!(busy < quiet * 10 + Duration::from_millis(200), "writes stalled");
    Ok(())
}

fn timed_put(caller: &Caller) -> anyhow::Result<Duration> {
    let begun = Instant::now();
    caller.put("k", "v")?;
    Ok(begun.elapsed())
}

fn p99(times: &mut [Duration]) -> Duration {
    times.sort_unstable();
    times.get(times.len() * 99 / 100).copied().unwrap_or_default()
}
