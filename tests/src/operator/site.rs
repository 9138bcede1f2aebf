//! The cluster as its operator knows it: its members, their processes, and whether they work.

use std::time::Instant;

use anyhow::{Context as _, bail, ensure};
use kvd_check::Request;
use kvd_kit::cluster::{Cluster, Member, Program};
use kvd_kit::wait::{self, TIMEOUT};

use super::flags;
use super::load::Load;
use super::plan::Step;
use crate::fault::caller::Caller;

/// Text of a crashed process; it is not a valid reason for an operator.
const PANIC: &str = "panic";
/// Number of writes that show that the cluster works.
pub(super) const SOME_WRITES: u64 = 20;

/// A member, as the operator knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seat {
    /// Its index among the processes.
    pub at: usize,
    /// Its id.
    pub id: u64,
    /// Its peer URL.
    pub peer_url: String,
}

/// The result of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ended {
    /// It worked as the operator intended.
    Done,
    /// A process or a call refused, with this message.
    Refused(String),
}

/// The processes, the clients, and the members.
pub struct Site {
    /// All processes, current and former.
    pub cluster: Cluster,
    /// The members.
    pub seats: Vec<Seat>,
    /// The clients.
    pub load: Load,
    /// A real etcd is not judged: its silent failures are only recorded.
    pub is_etcd: bool,
}

impl Site {
    /// A cluster of three with clients.
    pub fn start(program: &Program) -> anyhow::Result<Self> {
        let is_etcd = matches!(program, Program::Etcd(_));
        let cluster = Cluster::start(program, 3, &flags::of_members(is_etcd))?;
        let mut load = Load::start(&cluster.endpoints(), is_etcd)?;
        for (at, endpoint) in cluster.endpoints().iter().enumerate() {
            load.watch(at as u64, endpoint);
        }
        let mut site = Self { cluster, seats: Vec::new(), load, is_etcd };
        site.look_around(&[0, 1, 2])?;
        site.settle()?;
        Ok(site)
    }

    /// Makes these processes the members.
    pub(super) fn look_around(&mut self, members: &[usize]) -> anyhow::Result<()> {
        let seat = |at: &usize| {
            let member = &self.cluster.members()[*at];
            let status = self.caller_of(*at)?.status(member.client_url())?;
            let id = status.header.context("an answer has a header")?.member_id;
            let peer_url = flags::value(member.arguments(), "initial-advertise-peer-urls");
            anyhow::Ok(Seat { at: *at, id, peer_url: peer_url.unwrap_or_default() })
        };
        self.seats = members.iter().map(seat).collect::<anyhow::Result<_>>()?;
        Ok(())
    }

    /// The client URLs of the members.
    pub fn endpoints(&self) -> Vec<String> {
        self.seats.iter().map(|seat| self.member(seat.at).client_url().to_owned()).collect()
    }

    /// The process with this index.
    pub fn member(&self, at: usize) -> &Member {
        &self.cluster.members()[at]
    }

    /// The value of `--initial-cluster` for the members.
    pub(super) fn list(&self) -> String {
        let pair = |seat: &Seat| format!("{}={}", self.member(seat.at).name(), seat.peer_url);
        self.seats.iter().map(pair).collect::<Vec<_>>().join(",")
    }

    /// A client of all members.
    pub(super) fn caller(&self) -> anyhow::Result<Caller> {
        Caller::new(&self.endpoints())
    }

    /// A client of one process.
    pub(super) fn caller_of(&self, at: usize) -> anyhow::Result<Caller> {
        Caller::new(&[self.member(at).client_url().to_owned()])
    }

    /// The members in the order in which a step affects them.
    pub(super) fn chosen(&self, step: &Step) -> anyhow::Result<Vec<usize>> {
        let (leader, count) = (self.caller()?.leader()?, self.seats.len());
        let follower = 1 + step.choice as usize % (count - 1);
        let first = if step.to_leader { leader } else { leader + follower };
        Ok((0..count).map(|next| (first + next) % count).collect())
    }

    /// Waits until a function returns a value.
    pub(super) fn until<T>(
        &self,
        what: &str,
        mut look: impl FnMut() -> anyhow::Result<Option<T>>,
    ) -> anyhow::Result<T> {
        wait::ok(what, || look()?.context("not yet"))
    }

    /// Waits until a process that was started serves.
    pub(super) fn must_serve(&self, at: usize) -> anyhow::Result<()> {
        let member = self.member(at);
        let reason = || format!("{} does not start: {:?}", member.name(), reason(member));
        member.wait_ready().with_context(reason)
    }

    /// Waits until a started process serves, or has ended with a reason, which is returned.
    pub(super) fn must_speak(&mut self, at: usize) -> anyhow::Result<Option<String>> {
        let member = self.member(at);
        let (serves, name) = (member.wait_ready().is_ok(), member.name());
        match (member.has_ended(), reason(member)) {
            _ if serves => Ok(None),
            (true, Some(reason)) if !reason.contains(PANIC) || self.is_etcd => Ok(Some(reason)),
            (true, Some(reason)) => bail!("{name} crashed: {reason}"),
            _ if self.is_etcd => {
                self.cluster.member(at).kill()?;
                Ok(Some("(silence)".to_owned()))
            }
            (true, None) => bail!("{name} ended without a reason"),
            // The reason may be in its log, but an operator who waits for it does not see that.
            (false, warned) => bail!(
                "silence: {name} neither serves nor ended in {TIMEOUT:?}; it warned: {}",
                warned.unwrap_or_default()
            ),
        }
    }

    /// Stops a process like a service manager.
    pub(super) fn stop(&mut self, at: usize) -> anyhow::Result<()> {
        self.cluster.member(at).terminate().map(drop)
    }

    /// Restarts a process, which must serve.
    pub(super) fn start_again(&mut self, at: usize) -> anyhow::Result<()> {
        self.cluster.member(at).spawn()?;
        self.must_serve(at)
    }

    /// Waits until every member answers and writes continue, and checks that there is no violation.
    pub(super) fn settle(&self) -> anyhow::Result<()> {
        self.load.know(&self.endpoints())?;
        for seat in &self.seats {
            let (endpoint, caller) = (self.member(seat.at).client_url(), self.caller_of(seat.at)?);
            let member = self.member(seat.at);
            let answers = self.until(&format!("{} answers", member.name()), || {
                let answer = caller.raw_get(endpoint, "w/0", false);
                Ok((member.has_ended() || answer.is_ok()).then_some(()))
            });
            ensure!(!member.has_ended(), "{} has ended: {:?}", member.name(), reason(member));
            answers?;
        }
        self.load.pulse.wait(SOME_WRITES, TIMEOUT)?;
        self.load.history.ensure_true()
    }

    /// Writes at one process, which may no longer be a member: the cluster must have every write that it acknowledges.
    pub(super) fn probe(&self, at: usize) -> anyhow::Result<()> {
        let name = format!("probe/{at}/{:?}", Instant::now());
        let put = kvd_check::PutRequest::of(name, "of an old member");
        self.load.ask_at(self.member(at).client_url(), Request::Put(put))?;
        Ok(())
    }

    /// Checks that every member has the identity that the cluster lists.
    pub(super) fn ensure_listed(&self) -> anyhow::Result<()> {
        let listed = self.caller()?.run(|client| async move { client.member_list().await })?;
        let mut listed: Vec<u64> = listed.members.iter().map(|member| member.id).collect();
        let mut known: Vec<u64> = self.seats.iter().map(|seat| seat.id).collect();
        listed.sort_unstable();
        known.sort_unstable();
        ensure!(listed == known, "the members are {listed:x?}, not {known:x?}");
        Ok(())
    }
}

/// Why a process ended: its line on stderr besides the log, or else its last warning or error.
pub(super) fn reason(member: &Member) -> Option<String> {
    let lines = member.log();
    if let Some(at) =
        lines.iter().position(|line| line.contains("panicked at") || line.starts_with("panic: "))
    {
        return Some(lines[at..].iter().take(2).cloned().collect::<Vec<_>>().join(" "));
    }
    let log = |line: &String| serde_json::from_str::<serde_json::Value>(line).ok();
    let said = lines.iter().rev().find(|line| log(line).is_none() && !line.trim().is_empty());
    let alarm = || {
        let mut events = lines.iter().rev().filter_map(log);
        let event = events.find(|event| {
            let removed = event["msg"].as_str().is_some_and(|text| text.contains("removed"));
            removed || !matches!(event["level"].as_str(), Some("debug" | "info"))
        })?;
        Some(format!("{} {}", event["msg"].as_str()?, event["error"].as_str().unwrap_or_default()))
    };
    said.cloned().or_else(alarm)
}
