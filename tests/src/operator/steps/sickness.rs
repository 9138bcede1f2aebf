//! Members that cannot do their job. The others must serve meanwhile, and the sick member must return by itself.
//!
//! For most steps, the member is moved to a disk of its own, or behind a forwarder; afterwards it is moved back.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use anyhow::{Context as _, ensure};
use kvd_check::{Outcome, PutRequest, Request};
use kvd_client::proto::etcdserverpb::MoveLeaderRequest;
use kvd_cluster::disk::{Kind, LoopDisk};
use kvd_cluster::forwarder::Forwarder;
use kvd_kit::wait::TIMEOUT;

use super::folders::{copy, data_dir};
use crate::operator::flags;
use crate::operator::plan::Step;
use crate::operator::site::{Ended, Seat, Site};

/// Space for a member's log, its reserve, and a state up to the quota.
const DISK_BYTES: u64 = 1 << 30;

/// An offset in the first frame of a segment of the log.
const FIRST_FRAME: u64 = 520;

/// Freezes a member's disk.
pub(super) fn freeze_disk(site: &mut Site, step: &Step) -> anyhow::Result<Ended> {
    on_own_disk(site, step, |site, seat, disk| {
        let frozen = disk.freeze()?;
        others_serve(site, step, seat)?;
        frozen.thaw()
    })
}

/// Fills a member's disk.
pub(super) fn fill_disk(site: &mut Site, step: &Step) -> anyhow::Result<Ended> {
    on_own_disk(site, step, |site, seat, disk| {
        let filler = disk.fill()?;
        others_serve(site, step, seat)?;
        filler.remove()
    })
}

/// Lets a member's peer port swallow all calls.
pub(super) fn swallow_calls(site: &mut Site, step: &Step) -> anyhow::Result<Ended> {
    let seat = site.seats[site.chosen(step)?[0]].clone();
    let hidden = site.cluster.place()?.peer_url();
    site.stop(seat.at)?;
    let forwarder = Forwarder::start(address(&seat.peer_url)?, address(&hidden)?)?;
    flags::set(site.cluster.member(seat.at).arguments_mut(), "listen-peer-urls", &hidden);
    site.start_again(seat.at).context("behind a forwarder")?;
    give_role(site, step, &seat)?;
    forwarder.swallow();
    others_serve(site, step, &seat)?;
    forwarder.pass();
    returns(site, &seat)?;
    site.stop(seat.at)?;
    drop(forwarder);
    flags::set(site.cluster.member(seat.at).arguments_mut(), "listen-peer-urls", &seat.peer_url);
    site.start_again(seat.at).context("at its own port again")?;
    Ok(Ended::Done)
}

/// Kills a member, flips a bit in each segment of its log, and starts it again.
pub(super) fn damage_log(site: &mut Site, step: &Step) -> anyhow::Result<Ended> {
    let seat = site.seats[site.chosen(step)?[0]].clone();
    site.cluster.member(seat.at).kill()?;
    for file in fs::read_dir(data_dir(site, seat.at)?.join("member/wal"))? {
        let path = file?.path();
        if path.extension().is_some_and(|extension| extension == "seg") {
            let (segment, mut byte) = (fs::File::options().read(true).write(true).open(path)?, [0]);
            segment.read_exact_at(&mut byte, FIRST_FRAME)?;
            segment.write_all_at(&[byte[0] ^ 8], FIRST_FRAME)?;
        }
    }
    site.start_again(seat.at).context("with its log damaged")?;
    site.member(seat.at).wait_log("the log is repaired")?;
    serves(site, &seat)?;
    Ok(Ended::Done)
}

fn address(url: &str) -> anyhow::Result<SocketAddr> {
    Ok(url.trim_start_matches("http://").parse()?)
}

/// Runs a fault while the chosen member's data directory is on a file system of its own.
fn on_own_disk(
    site: &mut Site,
    step: &Step,
    fault: impl FnOnce(&Site, &Seat, &LoopDisk) -> anyhow::Result<()>,
) -> anyhow::Result<Ended> {
    let seat = site.seats[site.chosen(step)?[0]].clone();
    let (home, disk) = (data_dir(site, seat.at)?, LoopDisk::new(Kind::Ext4, DISK_BYTES)?);
    move_data(site, seat.at, &disk.path().join("data"))?;
    give_role(site, step, &seat)?;
    fault(site, &seat, &disk)?;
    returns(site, &seat)?;
    move_data(site, seat.at, &home)?;
    Ok(Ended::Done)
}

/// Restarts a member with its data directory on another file system.
fn move_data(site: &mut Site, at: usize, to: &Path) -> anyhow::Result<()> {
    let from = data_dir(site, at)?;
    site.stop(at)?;
    copy(&from, to, false)?;
    fs::remove_dir_all(from)?;
    flags::set(site.cluster.member(at).arguments_mut(), "data-dir", &to.display().to_string());
    site.start_again(at).context("with its data moved")
}

/// Makes a restarted member the leader again, if the step is meant for the leader.
fn give_role(site: &Site, step: &Step, seat: &Seat) -> anyhow::Result<()> {
    let (caller, target_id) = (site.caller()?, seat.id);
    site.until("it has its role", || {
        let leader = &site.seats[caller.leader()?];
        if !step.to_leader || leader == seat {
            return Ok(Some(()));
        }
        let request = MoveLeaderRequest { target_id };
        site.caller_of(leader.at)?
            .run(|client| async move { client.move_leader(request).await })?;
        Ok(None)
    })
}

/// Waits until another member leads, and each of the others acknowledges a write.
fn others_serve(site: &Site, step: &Step, sick: &Seat) -> anyhow::Result<()> {
    // A real etcd's leader notices a full disk only once its preallocated log ends.
    if !site.is_etcd {
        for seat in site.seats.iter().filter(|seat| *seat != sick) {
            let (caller, member) = (site.caller_of(seat.at)?, site.member(seat.at));
            site.until(&format!("{} follows a healthy leader", member.name()), || {
                let leader = caller.status(member.client_url())?.leader;
                Ok((leader != 0 && leader != sick.id).then_some(()))
            })?;
            serves(site, seat)?;
        }
    }
    // Sometimes so many that the sick member needs a snapshot.
    site.load.pulse.wait(step.choice.into(), TIMEOUT).context("while a member is sick")
}

/// Waits until a cured member acknowledges a write. A real etcd ends on a full disk, and is restarted.
fn returns(site: &mut Site, seat: &Seat) -> anyhow::Result<()> {
    if site.member(seat.at).has_ended() {
        ensure!(site.is_etcd, "{} has ended", site.member(seat.at).name());
        site.start_again(seat.at)?;
    }
    serves(site, seat)
}

fn serves(site: &Site, seat: &Seat) -> anyhow::Result<()> {
    let member = site.member(seat.at);
    site.until(&format!("{} acknowledges a write", member.name()), || {
        // The judge needs a unique value for each write.
        let put = PutRequest::of("sick", format!("{:?}", std::time::Instant::now()));
        let outcome = site.load.ask_at(member.client_url(), Request::Put(put))?;
        Ok(matches!(outcome, Outcome::Answered { .. }).then_some(()))
    })
}
