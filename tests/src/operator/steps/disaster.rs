//! Clusters that continue with less data: a single member, or a snapshot.

use std::fs;
use std::path::Path;
use std::time::Instant;

use anyhow::Context as _;
use kvd_kit::wait::TIMEOUT;

use super::members::newcomer;
use crate::operator::history::Survivor;
use crate::operator::plan::{SIZES, Step};
use crate::operator::site::{Ended, SOME_WRITES, Site};
use crate::operator::{flags, tool};

const FORCE: &str = "--force-new-cluster";
/// kvctl's default for `--bump-revision`.
const RAISED: i64 = 1_000_000_000;

/// Stops all members but one, which continues alone; the old ones return, and new ones join.
pub(super) fn force(site: &mut Site, step: &Step, at_once: bool) -> anyhow::Result<Ended> {
    let places = site.chosen(step)?;
    let all: Vec<usize> = places.iter().map(|place| site.seats[*place].at).collect();
    let (survivor, others) = (all[0], &all[1..]);
    let mut closed = None;
    let mut at_least = 0;
    if step.choice.is_multiple_of(2) {
        // It has everything, so no write may be lost.
        closed = Some(site.load.close());
        site.caller_of(survivor)?.get("w/0")?;
        at_least = site.load.history.newest();
    }
    for at in others {
        site.cluster.member(*at).kill()?;
    }
    site.stop(survivor)?;
    let closed = closed.unwrap_or_else(|| site.load.close());
    site.cluster.member(survivor).arguments_mut().push(FORCE.to_owned());
    site.start_again(survivor).context("alone")?;
    cut(site, survivor, 0, at_least)?;
    drop(closed);
    site.look_around(&[survivor])?;
    site.load.watch(survivor as u64, &site.endpoints()[0]);
    site.load.pulse.wait(SOME_WRITES, TIMEOUT).context("alone")?;
    flags::remove(site.cluster.member(survivor).arguments_mut(), &FORCE[2..]);
    site.stop(survivor)?;
    site.start_again(survivor).context("without the flag")?;
    let refusal = if site.is_etcd { None } else { return_of(site, others, at_once)? };
    for at in others {
        site.cluster.member(*at).kill()?;
        site.load.leave(*at as u64);
    }
    while site.seats.len() < SIZES[0] {
        newcomer(site)?;
    }
    Ok(refusal.map_or(Ended::Done, Ended::Refused))
}

/// Restarts the old members with their old flags. The cluster must have every write that they acknowledge.
fn return_of(site: &mut Site, old: &[usize], at_once: bool) -> anyhow::Result<Option<String>> {
    let mut refusal = None;
    let groups: Vec<&[usize]> = if at_once { vec![old] } else { old.chunks(1).collect() };
    for group in groups {
        for at in group {
            site.cluster.member(*at).spawn()?;
        }
        for at in group {
            let said = site.must_speak(*at).context("an old member returns")?;
            if said.is_none() {
                site.probe(*at)?;
            }
            refusal = refusal.or(said);
        }
        site.load.history.ensure_true()?;
    }
    Ok(refusal)
}

/// Takes a snapshot, loses the whole cluster, and restores it.
pub(super) fn restore(site: &mut Site, step: &Step, is_raised: bool) -> anyhow::Result<Ended> {
    let source = site.seats[site.chosen(step)?[0]].at;
    let folder = site.cluster.place()?.folder;
    let file = folder.join(format!("snapshot-{}", site.load.history.epoch()));
    let at_least = site.load.history.newest();
    let endpoint = format!("--endpoints={}", site.member(source).client_url());
    let tool = tool::of_snapshots(site.is_etcd)?;
    tool::run(&tool, &[&endpoint, "snapshot", "save", text(&file)])?;
    // The restore may remove history that the judge needs.
    let newest = site.load.history.newest();
    site.until("a witness was told of all that is in the snapshot", || {
        Ok(site.load.history.is_told(source as u64, newest).then_some(()))
    })
    .or_else(|error| site.load.history.ensure_true().and(Err(error)))?;
    // These writes are lost.
    site.load.pulse.wait(SOME_WRITES, TIMEOUT)?;
    let members: Vec<usize> = site.seats.iter().map(|seat| seat.at).collect();
    for at in &members {
        site.cluster.member(*at).kill()?;
    }
    let closed = site.load.close();
    let token = format!("restored-{}", site.load.history.epoch());
    for at in &members {
        // The new store's reports of the past must not be taken for the old store's.
        site.load.leave(*at as u64);
        restore_one(site, *at, &file, &token, is_raised)?;
    }
    for at in &members {
        site.cluster.member(*at).spawn()?;
    }
    members.iter().try_for_each(|at| site.must_serve(*at)).context("restored")?;
    let raised = if is_raised && !site.is_etcd { RAISED } else { 0 };
    cut(site, source, raised, at_least)?;
    drop(closed);
    for at in &members {
        let endpoint = site.member(*at).client_url().to_owned();
        site.load.watch(*at as u64, &endpoint);
    }
    site.look_around(&members)?;
    Ok(Ended::Done)
}

fn restore_one(
    site: &mut Site,
    at: usize,
    file: &Path,
    token: &str,
    is_raised: bool,
) -> anyhow::Result<()> {
    let list = site.list();
    let (name, is_etcd) = (site.member(at).name().to_owned(), site.is_etcd);
    let arguments = site.cluster.member(at).arguments_mut();
    flags::set(arguments, "initial-cluster", &list);
    flags::set(arguments, "initial-cluster-token", token);
    flags::set(arguments, "initial-cluster-state", "new");
    let value = |flag: &str| flags::value(arguments, flag).unwrap_or_default();
    let (data_dir, peer_url) = (value("data-dir"), value("initial-advertise-peer-urls"));
    fs::rename(&data_dir, format!("{data_dir}.before-{token}"))?;
    let mut words = vec!["snapshot".to_owned(), "restore".to_owned(), text(file).to_owned()];
    words.push(format!("--name={name}"));
    words.push(format!("--data-dir={data_dir}"));
    words.push(format!("--initial-cluster={list}"));
    words.push(format!("--initial-cluster-token={token}"));
    words.push(format!("--initial-advertise-peer-urls={peer_url}"));
    if !is_raised && !is_etcd {
        words.push("--bump-revision=0".to_owned());
    }
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    tool::run(&tool::of_snapshots(is_etcd)?, &words)?;
    Ok(())
}

/// From now on, the history is that of this member's store. Clients send no requests meanwhile.
fn cut(site: &Site, at: usize, raised: i64, at_least: i64) -> anyhow::Result<()> {
    let caller = site.caller_of(at)?;
    let endpoint = site.member(at).client_url();
    let reply =
        site.until("the survivor answers", || Ok(Some(caller.raw_get(endpoint, "w/0", false)?)))?;
    let revision = reply.header.context("an answer has a header")?.revision;
    let begun = Instant::now();
    let lost = site.load.history.cut(Survivor { revision, raised, at_least })?;
    site.load.pulse.excuse(begun.elapsed());
    eprintln!("  goes on at revision {revision}; {lost} acknowledged writes were lost by that");
    Ok(())
}

fn text(path: &Path) -> &str {
    path.to_str().expect("temporary folders are text")
}
