//! The slowest recent requests, and the steps in which a request spends its time.

use std::cmp::Reverse;
use std::collections::VecDeque;

use super::names::{Client, Prefix};

/// The number of requests that are kept of each minute, and that are reported.
pub const SLOW_REQUESTS: usize = 20;

/// The number of past minutes that are kept, besides the running one.
const MINUTES: usize = 5;

/// What a request does or waits for, in the usual order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// It waits until the member has a state, or a leader.
    Admission,
    /// Its user is identified.
    Login,
    /// Its message arrives.
    Receiving,
    /// It waits for a share of a budget.
    Memory,
    /// It waits behind the requests of other clients.
    Turn,
    /// The leader confirms with a quorum that the read misses no write.
    ReadIndex,
    /// The member applies the writes that the read must see.
    CatchingUp,
    /// It waits for a reader thread, and runs there.
    Reading,
    /// A quorum stores the write, and the member applies it.
    Commit,
    /// Everything else, such as a read from memory.
    Processing,
    /// Its response leaves.
    Sending,
}

impl Step {
    const NAMED: [(Self, &str); 11] = [
        (Self::Admission, "waiting for a leader"),
        (Self::Login, "login"),
        (Self::Receiving, "receiving"),
        (Self::Memory, "waiting for memory"),
        (Self::Turn, "waiting for its turn"),
        (Self::ReadIndex, "read index"),
        (Self::CatchingUp, "catching up"),
        (Self::Reading, "reading"),
        (Self::Commit, "commit and apply"),
        (Self::Processing, "processing"),
        (Self::Sending, "sending"),
    ];
}

/// The microseconds of each step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Steps([u32; Step::NAMED.len()]);

impl Steps {
    /// Adds to the time of a step.
    pub fn add(&mut self, step: Step, micros: u64) {
        let spent = &mut self.0[step as usize];
        *spent = spent.saturating_add(u32::try_from(micros).unwrap_or(u32::MAX));
    }

    /// The time of waiting for a turn or for memory.
    #[must_use]
    pub fn waiting_us(&self) -> u64 {
        u64::from(self.0[Step::Memory as usize]) + u64::from(self.0[Step::Turn as usize])
    }

    /// The steps that took any time, in order, with their names.
    pub fn named(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let spent = Step::NAMED.iter().map(|(step, name)| (*name, self.0[*step as usize].into()));
        spent.filter(|(_, micros)| *micros > 0)
    }
}

/// The end of a call with one response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The name of its method.
    pub method: &'static str,
    /// Its gRPC code.
    pub code: i32,
    /// Its latency.
    pub took_us: u64,
    /// Where it spent that time.
    pub steps: Steps,
}

/// One of the slowest requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlowRequest {
    /// When it arrived.
    pub begun_ms: u64,
    /// Its client.
    pub client: Client,
    /// The prefix of its first key.
    pub prefix: Option<Prefix>,
    /// The size of its response.
    pub bytes_out: u64,
    /// Its method, result and times.
    pub timing: Timing,
}

/// The slowest requests of each minute, the slowest first.
#[derive(Debug, Default)]
pub(super) struct Slowest {
    running: Vec<SlowRequest>,
    past: VecDeque<Vec<SlowRequest>>,
}

impl Slowest {
    pub(super) fn wants(&self, took_us: u64) -> bool {
        self.running.get(SLOW_REQUESTS - 1).is_none_or(|last| took_us > last.timing.took_us)
    }

    /// Keeps a request that it [wants](Self::wants).
    pub(super) fn keep(&mut self, request: SlowRequest) {
        self.running.truncate(SLOW_REQUESTS - 1);
        let at = self.running.partition_point(|it| it.timing.took_us >= request.timing.took_us);
        self.running.insert(at, request);
    }

    pub(super) fn end_minute(&mut self) {
        self.past.truncate(MINUTES - 1);
        self.past.push_front(std::mem::take(&mut self.running));
    }

    pub(super) fn list(&self) -> Vec<SlowRequest> {
        let mut all: Vec<_> = self.running.iter().chain(self.past.iter().flatten()).collect();
        all.sort_by_key(|it| Reverse(it.timing.took_us));
        all.into_iter().take(SLOW_REQUESTS).copied().collect()
    }
}
