//! The steps of an operator, right and wrong ones. Each ends with the same members on the same addresses as before.
//!
//! A process that is started wrongly must serve without harm, or end with a reason. What it acknowledges goes to the
//! checker like any other write.

mod disasters;
mod folders;
mod members;
mod processes;
mod space;

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use kvd_check::{PutRequest, Request};
use kvd_cluster::Member;
use kvd_kit::programs;

use super::strike::Strike;
use super::{DAMAGED, Nemesis};
use crate::cluster::{RECOVERY_TIME, flags, is_panic, last_words};
use crate::fault::Fault;
use crate::workload::Session;

/// Writes that show that the cluster works.
const SOME_WRITES: u64 = 20;

/// The reason with which a process ended, if it did.
type Refusal = Option<String>;

impl Nemesis<'_> {
    /// Takes a step. If that fails, the server is at fault: each step must work, or be refused with a reason.
    pub(super) fn operate(&mut self, strike: &mut Strike) -> Result<()> {
        if std::mem::take(&mut self.is_damaged) {
            self.cluster.replace(DAMAGED, &self.shared.orders.server)?;
        }
        let taken = self.take(strike.fault, &strike.order);
        match taken.and_then(|refusal| self.settle().map(|()| refusal)) {
            Ok(refusal) => strike.detail.extend(refusal.map(|why| format!("; refused: {why}"))),
            Err(error) => {
                self.incidents.outage = Some(format!("{}: {error:#}", strike.fault.name()))
            }
        }
        // A power cut must not undo the operator's copies.
        self.cluster.sync_disks()
    }

    fn take(&mut self, fault: Fault, order: &[usize]) -> Result<Refusal> {
        let at = order[0];
        match fault {
            Fault::Restart => self.restart_in_turn()?,
            Fault::PauseMajority => self.freeze(&order[..=order.len() / 2])?,
            Fault::PauseAll => self.freeze(order)?,
            Fault::Swallow => self.swallow(at)?,
            Fault::NoSpace => self.fill_store()?,
            Fault::NoVolume => self.fill_volumes()?,
            Fault::Replace => self.replace(at)?,
            Fault::ReplaceByKvctl => self.replace_by_kvctl(at)?,
            Fault::Grow => self.grow(order)?,
            Fault::LearnerPromote | Fault::LearnerDrop => {
                self.learn(at, fault == Fault::LearnerPromote)?
            }
            Fault::UrlUpdateFirst | Fault::UrlMoveFirst => {
                self.change_url(at, fault == Fault::UrlUpdateFirst)?
            }
            Fault::DataMove => self.relocate(at, "", "data-dir")?,
            Fault::LogMove => self.relocate(at, "member/wal", "wal-dir")?,
            Fault::Sectors => self.damage_states(order)?,
            Fault::LogDamage => self.damage_logs(order)?,
            Fault::Restore | Fault::RestoreUnraised => self.restore(at, fault == Fault::Restore)?,
            Fault::ForceInTurn => return self.force(order, 1),
            Fault::ForceAtOnce => return self.force(order, order.len()),
            Fault::RestartWrongList => return self.restart_with_wrong_list(at),
            Fault::JoinWrongList
            | Fault::JoinAsNew
            | Fault::JoinWrongToken
            | Fault::JoinElsewhere => {
                return self.join_wrongly(at, fault);
            }
            Fault::DataCopy => return self.start_copy(at),
            Fault::DataOld => return self.start_on_old_copy(at),
            Fault::DataSwap => return self.swap([at, order[1]]),
            _ => bail!("it is no step"),
        }
        Ok(None)
    }

    /// Waits until the cluster has exactly the members of the run, each of which serves.
    fn settle(&self) -> Result<()> {
        let cluster = &self.cluster;
        (0..cluster.seats.len()).try_for_each(|at| cluster.wait_serving(at, RECOVERY_TIME))?;
        cluster.retry(RECOVERY_TIME, || {
            let listed = self.runtime.block_on(cluster.client.member_list())?.members;
            ensure!(listed.len() == cluster.seats.len(), "the members are {listed:?}");
            Ok(true)
        })?;
        cluster.seats.iter().try_for_each(|seat| self.wait_voting(seat.member.peer_url()))?;
        self.wait_writes(SOME_WRITES)
    }

    fn member(&mut self, at: usize) -> &mut Member {
        &mut self.cluster.seats[at].member
    }

    /// Stops a member as a service manager does.
    fn stop(&mut self, at: usize) -> Result<()> {
        let end = self.member(at).terminate()?;
        // etcd ends by the signal itself.
        ensure!(end.success() || !self.shared.orders.is_kvd, "m{at} ended with {end}");
        Ok(())
    }

    /// Starts a member, which must serve.
    fn start(&mut self, at: usize) -> Result<()> {
        self.member(at).spawn()?;
        self.cluster.wait_serving(at, RECOVERY_TIME)
    }

    fn set_flag(&mut self, at: usize, name: &str, value: impl std::fmt::Display) {
        flags::set(self.member(at).arguments_mut(), name, value);
    }

    fn wait_voting(&self, peer_url: &str) -> Result<()> {
        if self.shared.orders.is_kvd { self.cluster.wait_voting(peer_url) } else { Ok(()) }
    }

    /// Waits until the clients have had this many more writes acknowledged, or have stopped.
    fn wait_writes(&self, more: u64) -> Result<()> {
        let writes = || self.shared.recorder.with(|it| it.tally.totals().2);
        let enough = writes() + more;
        let time = RECOVERY_TIME
            + Duration::from_secs(4 * more / u64::from(self.shared.orders.settings.rate));
        let waited =
            self.cluster.retry(time, || Ok(writes() >= enough || self.shared.is_stopped()));
        waited.context("the clients' writes are not acknowledged")
    }

    /// Waits until a process that was just started serves, or has ended with a reason.
    fn answer_of(&self, process: &Member) -> Result<Refusal> {
        if process.wait_ready().is_ok() {
            return Ok(None);
        }
        ensure!(
            process.has_ended(),
            "{} neither serves nor ends: {}",
            process.name(),
            last_words(process)
        );
        self.reason_of(process).map(Some)
    }

    /// Why a process has ended. A panic is no reason that an operator can act on.
    fn reason_of(&self, process: &Member) -> Result<String> {
        let (name, lines) = (process.name(), process.log());
        let has_panicked = lines.iter().any(|line| is_panic(line));
        ensure!(!has_panicked, "{name} crashed: {}", last_words(process));
        let reason = lines.iter().rev().find_map(|line| {
            let event: serde_json::Value = serde_json::from_str(line).ok()?;
            let text = event["msg"].as_str()?;
            (event["level"] == "fatal" || text.contains("removed")).then(|| text.to_owned())
        });
        reason.with_context(|| format!("{name} ended without a reason: {}", last_words(process)))
    }

    /// Writes at a process that may be no member.
    fn probe(&self, process: &Member) -> Result<()> {
        let put = Request::Put(PutRequest::of("probe", self.shared.unique().to_string()));
        let session = Session::stray(self.shared, process.client_url())?;
        let _judged_by_the_checker = self.runtime.block_on(session.ask(put));
        Ok(())
    }

    /// Runs kvctl with all permissions; returns its output.
    fn kvctl(&self, words: &[&str]) -> Result<String> {
        let orders = &self.shared.orders;
        let mut command = programs::command("timeout");
        command.args(["--signal=KILL", "120"]).arg(orders.kvctl()).args(&self.cluster.kvctl_flags);
        let output = command.args(words).output().context("running kvctl")?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "kvctl {}: {}", words.join(" "), said.trim());
        Ok(String::from_utf8(output.stdout)?)
    }
}
