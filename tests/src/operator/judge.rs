//! The end of a run: all members must have the same data, and it must match the answers to clients.

use std::time::Instant;

use anyhow::{Context as _, ensure};
use kvd_check::FinalRead;
use kvd_kit::wait::TIMEOUT;

use super::convert;
use super::site::Site;

/// Reads all members after the clients have stopped, and judges the whole history.
pub(super) fn judge(site: &Site) -> anyhow::Result<()> {
    site.ensure_listed()?;
    let _closed = site.load.close();
    let witnesses: Vec<u64> = site.seats.iter().map(|seat| seat.at as u64).collect();
    let begun = Instant::now();
    loop {
        let finals = read_all(site)?;
        let revision = finals.first().context("there are members")?.revision;
        // Leases still expire, so all reads must be from the same revision.
        let is_one_moment = finals.iter().all(|read| read.revision == revision);
        let next = |member: &u64| site.load.history.witness_next(*member).1;
        if is_one_moment && witnesses.iter().all(|member| next(member) == revision + 1) {
            let summary = site.load.history.finish(finals)?;
            eprintln!("  {summary:?}");
            return Ok(());
        }
        site.load.history.ensure_true()?;
        ensure!(begun.elapsed() < TIMEOUT, "witnesses or members do not come to one revision");
    }
}

fn read_all(site: &Site) -> anyhow::Result<Vec<FinalRead>> {
    let read = |endpoint: String| {
        let caller = site.caller()?;
        let (kvs, revision) = caller.all(&endpoint, "")?;
        let hash = if site.is_etcd {
            0
        } else {
            let reply =
                caller.run(|client| async move { client.hash_kv(&endpoint, revision).await });
            u64::from(reply?.hash)
        };
        anyhow::Ok(FinalRead {
            member: 0,
            revision,
            hash,
            kvs: kvs.iter().map(convert::key_value).collect(),
        })
    };
    site.endpoints().into_iter().map(read).collect()
}
