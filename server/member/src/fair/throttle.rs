//! Lets requests go on in a fair order, while their [`Window`] has room.

use kvd_core::limits::TXN_WORK_MAX;
use kvd_proto::peer::Writers;
use kvd_telemetry::accounts::tally;
use kvd_telemetry::ledger::Step;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::lightest::Lightest;
use super::window::{Sample, Window};
use super::{Capacity, Demand, Flow, Permit, Semaphore};
use crate::limits::{FAIR_SLACK, FAIR_SLACK_FOR_LIGHT, NARROW_WINDOW};

/// Limits the requests in flight. The members' own requests pass at once.
#[derive(Debug)]
pub(crate) struct Throttle {
    semaphore: Semaphore,
    floor: u64,
    control: Mutex<Control>,
}

#[derive(Debug)]
struct Control {
    window: Window,
    lightest: Lightest,
    /// The cost of the lightest flow on the other members.
    elsewhere: Option<u64>,
    is_narrow: bool,
}

/// A request that is in flight. Dropping it makes room for others.
#[derive(Debug)]
pub(crate) struct Turn {
    demand: Demand,
    waited: bool,
    begun: Instant,
    permit: Option<Permit>,
}

impl Throttle {
    /// `floor` is the cost that may be in flight whatever the latency.
    pub(crate) fn new(floor: u64) -> Self {
        let (window, lightest) =
            (Window::new(floor, Instant::now()), Lightest::new(Instant::now()));
        let control = Control { window, lightest, elsewhere: None, is_narrow: false };
        Self { semaphore: Semaphore::new(control.capacity()), floor, control: Mutex::new(control) }
    }

    /// A turn, if the request need not wait for it.
    pub(crate) fn try_enter(&self, demand: Demand) -> Option<Turn> {
        let permit = match demand.flow == Flow::OWN {
            true => None,
            false => Some(self.semaphore.try_acquire(Some(demand.flow), demand.cost)?),
        };
        Some(Turn { demand, waited: false, begun: Instant::now(), permit })
    }

    /// Waits for a turn.
    pub(crate) async fn enter(&self, demand: Demand) -> Turn {
        if let Some(turn) = self.try_enter(demand) {
            return turn;
        }
        let _step = tally::during(Step::Turn);
        let permit = self.semaphore.acquire(demand).await;
        Turn { demand, waited: true, begun: Instant::now(), permit: Some(permit) }
    }

    /// Learns from the latency of a request that was served.
    pub(crate) fn served(&self, turn: &Turn) {
        if turn.permit.is_none() {
            return;
        }
        let (mut control, now, load) = (self.control(), Instant::now(), self.semaphore.used());
        control.lightest.count(turn.demand.flow, turn.demand.cost, now);
        if control.window.note(Sample { latency: now - turn.begun, load, waited: turn.waited }, now)
        {
            let has_light = control.lightest.has_light(control.elsewhere);
            control.window.adjust(if has_light { FAIR_SLACK_FOR_LIGHT } else { FAIR_SLACK }, now);
            self.semaphore.resize(control.capacity());
        }
    }

    /// Tells the other members of this one's clients.
    pub(crate) fn report(&self) -> Writers {
        let lightest_cost = self.control().lightest.lightest(Instant::now());
        Writers { lightest_cost, are_waiting: self.semaphore.free() == 0 }
    }

    /// Takes their reports. The members whose clients wait share the floor, because all their writes queue in one log.
    pub(crate) fn note_others(&self, others: impl Iterator<Item = Writers> + Clone) {
        let mut control = self.control();
        control.elsewhere = others.clone().filter_map(|it| it.lightest_cost).min();
        control
            .window
            .set_floor(self.floor / (1 + others.filter(|it| it.are_waiting).count() as u64));
    }

    /// While it is narrow, only a few small requests are in flight, and large ones wait.
    pub(crate) fn set_narrow(&self, is_narrow: bool) {
        let mut control = self.control();
        control.is_narrow = is_narrow;
        self.semaphore.resize(control.capacity());
    }

    fn control(&self) -> MutexGuard<'_, Control> {
        // A panic aborts the process, so the content is always whole.
        self.control.lock()
    }
}

impl Control {
    fn capacity(&self) -> Capacity {
        if self.is_narrow {
            return Capacity {
                whole: NARROW_WINDOW,
                each_max: u64::MAX,
                alone_from: u64::MAX,
                overdraft: NARROW_WINDOW,
            };
        }
        // The steps of two large writes overlap. But a cheap one waits for at most one that keeps the applier busy for long.
        let whole = self.window.size();
        Capacity {
            whole,
            each_max: whole / 2,
            alone_from: TXN_WORK_MAX / 4,
            overdraft: self.window.floor() / 2,
        }
    }
}

#[cfg(test)]
mod tests;
