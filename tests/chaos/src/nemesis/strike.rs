//! Begins and ends one fault.

use std::fs::{self, File};
use std::panic::resume_unwind;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use kvd_cluster::Member;
use kvd_cluster::disk::{Filler, Frozen, LoopDisk};
use rand::RngExt as _;
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use tokio::task::JoinSet;

use super::plan::link;
use super::{Nemesis, files};
use crate::clock::{self, Skew};
use crate::cluster::RECOVERY_TIME;
use crate::fault::Fault;
use crate::network::Link;
use crate::workload::{Session, compact};

/// Time between two compactions.
const COMPACT_EVERY: Duration = Duration::from_millis(200);

/// A fault that has begun.
pub(super) struct Strike {
    pub(super) fault: Fault,
    /// All members, the victims first.
    pub(super) order: Vec<usize>,
    pub(super) victims: usize,
    /// What happened, for the history and the report.
    pub(super) detail: String,
    frozen: Vec<Frozen>,
    fillers: Vec<(PathBuf, Filler)>,
    /// Tells the tasks to end when it is dropped.
    tasks: Option<(tokio::sync::oneshot::Sender<()>, JoinSet<()>)>,
}

impl Strike {
    /// A fault that has not begun yet.
    pub(super) fn new(fault: Fault, order: Vec<usize>, victims: usize) -> Self {
        let names: Vec<String> = order[..victims].iter().map(|at| format!("m{at}")).collect();
        let (frozen, fillers, detail) = (Vec::new(), Vec::new(), names.join(", "));
        Self { fault, order, victims, detail, frozen, fillers, tasks: None }
    }

    /// The members that it harms.
    pub(super) fn victims(&self) -> Vec<usize> {
        self.order[..self.victims].to_vec()
    }
}

impl Nemesis<'_> {
    /// Begins a fault.
    pub(super) fn begin(&mut self, strike: &mut Strike) -> anyhow::Result<()> {
        match strike.fault {
            Fault::PowerCut | Fault::KillAll => self.restart_all(strike.fault),
            Fault::Compact => self.compact(strike),
            // The history has its beginning by now; `operate` does the rest.
            fault if fault.is_step() => Ok(()),
            fault if fault.is_of_network() => {
                let is_outward = self.random.random();
                if fault == Fault::PartitionOneWay {
                    let side = if is_outward { "from" } else { "to" };
                    strike.detail = format!("packets {side} {}", strike.detail);
                } else if matches!(fault, Fault::PartitionBridge | Fault::PartitionRing) {
                    strike.detail = format!("members in the order {:?}", strike.order);
                }
                self.cut_links(strike, is_outward);
                Ok(())
            }
            _ => strike.victims().into_iter().try_for_each(|at| self.harm(strike, at)),
        }
    }

    /// Ends a fault. A member that lost data stays down until the others serve.
    pub(super) fn end(&mut self, strike: &mut Strike) -> anyhow::Result<()> {
        strike.frozen.drain(..).try_for_each(Frozen::thaw)?;
        for (bulk, filler) in strike.fillers.drain(..) {
            fs::remove_file(bulk)?;
            filler.remove()?;
        }
        if let Some((stop, tasks)) = strike.tasks.take() {
            drop(stop);
            self.runtime.block_on(tasks.join_all());
        }
        if strike.fault.is_of_network() {
            self.heal_links();
        }
        for at in strike.victims() {
            let switch = self.cluster.slow_switch(at);
            let member = &mut self.cluster.seats[at].member;
            match strike.fault {
                Fault::Kill => member.spawn()?,
                Fault::Pause if !member.has_ended() => member.resume()?,
                Fault::ClockJump | Fault::ClockDrift => set_clock(member, Skew::default())?,
                Fault::DiskSlow => fs::remove_file(switch)?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Sets the links of a fault of the network.
    pub(super) fn cut_links(&self, strike: &Strike, is_outward: bool) {
        let position = |at| strike.order.iter().position(|other| *other == at).unwrap_or(at);
        let (fault, members) = (strike.fault, strike.order.len());
        if let Some(network) = &self.cluster.network {
            network.set(|from, to| {
                link(fault, members, strike.victims, is_outward, (position(from), position(to)))
            });
        }
    }

    /// Makes all links healthy.
    pub(super) fn heal_links(&self) {
        self.cluster.network.iter().for_each(|network| network.set(|_, _| Link::default()));
    }

    fn harm(&mut self, strike: &mut Strike, at: usize) -> anyhow::Result<()> {
        let newer = self.cluster.command(at, &self.shared.orders.server);
        let switch = self.cluster.slow_switch(at);
        let seat = &mut self.cluster.seats[at];
        let (member, disk) = (&mut seat.member, seat.disk.as_ref().context("no disk of its own"));
        match strike.fault {
            Fault::Kill => member.kill()?,
            Fault::Pause if !member.has_ended() => member.pause()?,
            Fault::FileFlip | Fault::FileCut => {
                member.kill()?;
                let damage = if strike.fault == Fault::FileFlip { files::flip } else { files::cut };
                strike.detail += &format!(": {}", damage(member.data_dir(), &mut self.random)?);
            }
            // etcd refuses this for a while after a member was away. Other faults may keep it from succeeding at all; the
            // end of the episode repeats it.
            Fault::Members => {
                let time = self.shared.orders.settings.fault_time;
                let url = member.peer_url().to_owned();
                drop(self.cluster.retry(time, || self.cluster.remove(&url)));
            }
            Fault::Upgrade => {
                if !member.has_ended() {
                    member.terminate()?;
                }
                member.set_program(newer);
                member.spawn()?;
            }
            Fault::ClockJump | Fault::ClockDrift => {
                let sign = if self.random.random() { 1 } else { -1 };
                let mut skew = Skew::default();
                if strike.fault == Fault::ClockJump {
                    // From a quarter of a second to four minutes, which the age of a new certificate allows.
                    skew.offset_ms = sign * (1 << self.random.random_range(8..=18));
                    strike.detail += &format!(" {:+} ms", skew.offset_ms);
                } else {
                    skew.drift_percent = sign * self.random.random_range(10..=90);
                    strike.detail += &format!(" {:+} %", skew.drift_percent);
                }
                set_clock(member, skew)?;
            }
            Fault::DiskSlow => fs::write(switch, "")?,
            Fault::DiskStall => strike.frozen.push(disk?.freeze()?),
            Fault::DiskFull => strike.fillers.push(fill(disk?)?),
            _ => {}
        }
        Ok(())
    }

    fn restart_all(&mut self, fault: Fault) -> anyhow::Result<()> {
        let seats = &mut self.cluster.seats;
        // All stop first, so that no member acknowledges a write after another one has gone.
        seats.iter().filter(|it| !it.member.has_ended()).try_for_each(|it| it.member.pause())?;
        // All at once, because the time to mount the disks counts against the server.
        std::thread::scope(|scope| {
            let ends = seats.iter_mut().map(|seat| {
                scope.spawn(move || {
                    let disk = seat.disk.as_ref().filter(|_| fault == Fault::PowerCut);
                    disk.map(LoopDisk::cut_power).transpose()?;
                    seat.member.kill()?;
                    disk.map_or(Ok(()), LoopDisk::restore_power)
                })
            });
            let ends: Vec<_> = ends.collect();
            ends.into_iter().try_for_each(|end| end.join().unwrap_or_else(|it| resume_unwind(it)))
        })?;
        seats.iter_mut().try_for_each(|seat| seat.member.spawn())?;
        for at in 0..seats.len() {
            // The next fault needs a running program. The end of the episode deals with a member that does not serve.
            let _serves = self.cluster.wait_serving(at, RECOVERY_TIME / 4);
        }
        Ok(())
    }

    fn compact(&self, strike: &mut Strike) -> anyhow::Result<()> {
        let (stop, mut stopped) = tokio::sync::oneshot::channel();
        let (session, mut tasks) = (Session::roaming(self.shared)?, JoinSet::new());
        tasks.spawn(async move {
            while tokio::time::timeout(COMPACT_EVERY, &mut stopped).await.is_err() {
                compact(&session, 0).await;
            }
        });
        let at = strike.order[0];
        let (client, url) = (self.cluster.client(at)?, self.cluster.options.endpoints[at].clone());
        // A defragmentation may fail beside other faults.
        tasks.spawn(async move { drop(client.defragment(&url).await) });
        strike.detail = format!("defragmenting m{at}");
        strike.tasks = Some((stop, tasks));
        Ok(())
    }
}

fn set_clock(member: &Member, skew: Skew) -> anyhow::Result<()> {
    if member.has_ended() {
        return Ok(());
    }
    member.pause()?;
    let set = clock::set(member.pid(), skew);
    member.resume().and(set)
}

/// Fills a disk. Most of the space is only allocated, because writing it would slow the other members' disks.
fn fill(disk: &LoopDisk) -> anyhow::Result<(PathBuf, Filler)> {
    let (bulk, space) = (disk.path().join("bulk"), statvfs(disk.path())?);
    let bytes = (space.f_bfree * space.f_frsize).max(1);
    let allocated = fallocate(File::create(&bulk)?, FallocateFlags::empty(), 0, bytes);
    ensure!(matches!(allocated, Ok(()) | Err(rustix::io::Errno::NOSPC)), "filling: {allocated:?}");
    Ok((bulk, disk.fill()?))
}
