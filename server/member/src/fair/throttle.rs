//! Lets requests go on in a fair order, while their [`Window`] has room.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kvd_core::ids::MemberId;
use kvd_proto::peer::{self, Allotment, Load};
use kvd_telemetry::accounts::tally;
use kvd_telemetry::ledger::Step;
use tokio::time::Instant;

use super::census::{Census, HERE, Parts};
use super::modesty::Modesty;
use super::window::{Sample, Window};
use super::{Demand, Flow, Permit, Semaphore};
use crate::limits::{FAIR_SLACK, FAIR_SLACK_FOR_MODEST};

/// A request counts as at most this part of the floor, so that the steps of several large ones still overlap.
const AMOUNT_MAX_DIVISOR: u64 = 4;

/// How long a census lasts.
const CENSUS: Duration = Duration::from_millis(200);

/// How long the window stays divided among the members after too much was in flight. While the log keeps up, dividing it
/// would only make some wait.
const CONGESTION_REMEMBERED: Duration = Duration::from_secs(1);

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
    census: Census,
    census_begun: Instant,
    parts: Parts,
    modesty: Modesty,
    has_modest: bool,
    congested_until: Instant,
    /// The cost in flight at each member that has forwarded requests during this census.
    loads: BTreeMap<MemberId, u64>,
    /// This member's part of its own window.
    own: Allotment,
    /// Its part of the leader's window, while another member leads.
    told: Option<Allotment>,
}

/// A request that is in flight. Dropping it makes room for others.
#[derive(Debug)]
pub(crate) struct Turn {
    demand: Demand,
    waited: bool,
    begun: Instant,
    permit: Option<Permit>,
}

impl Turn {
    /// The request as a census counts it; `None` for one of the member itself.
    pub(crate) fn demand(&self) -> Option<peer::Demand> {
        let Demand { flow: Flow([user, connection, kind]), cost } = self.demand;
        let demand = peer::Demand { user, connection, kind, cost, waited: self.waited };
        self.permit.is_some().then_some(demand)
    }
}

impl Throttle {
    /// `floor` is the cost that may be in flight whatever the latency.
    pub(crate) fn new(floor: u64) -> Self {
        let now = Instant::now();
        let window = Window::new(floor, now);
        let semaphore = Semaphore::with_overdraft(window.size(), floor / 2);
        let control = Control {
            own: Parts::default().allot(HERE, window.size()),
            window,
            census: Census::default(),
            census_begun: now,
            parts: Parts::default(),
            modesty: Modesty::new(now),
            has_modest: false,
            congested_until: now,
            loads: BTreeMap::new(),
            told: None,
        };
        Self { semaphore, floor, control: Mutex::new(control) }
    }

    /// A turn, if the request need not wait for it.
    pub(crate) fn try_enter(&self, demand: Demand) -> Option<Turn> {
        let permit = match demand.flow == Flow::OWN {
            true => None,
            false => Some(self.semaphore.try_acquire(Some(demand.flow), self.amount(demand))?),
        };
        Some(Turn { demand, waited: false, begun: Instant::now(), permit })
    }

    /// Waits for a turn.
    pub(crate) async fn enter(&self, demand: Demand) -> Turn {
        if let Some(turn) = self.try_enter(demand) {
            return turn;
        }
        let _step = tally::during(Step::Turn);
        let cost = demand.cost.saturating_mul(self.control().percent(demand.flow)) / 100;
        let permit = self.semaphore.acquire(Demand { cost, ..demand }, self.amount(demand)).await;
        Turn { demand, waited: true, begun: Instant::now(), permit: Some(permit) }
    }

    /// Ends the turn of a request that was served, and learns from its latency. `leads` tells whether no other member has a
    /// window for these requests.
    pub(crate) fn leave(&self, turn: Turn, leads: impl Fn() -> bool) {
        if let Some(demand) = turn.demand() {
            self.learn(&mut self.control(), HERE, &[demand], turn.begun, leads);
        }
    }

    /// This member's load, which it sends to the leader with these requests.
    pub(crate) fn load(&self, member: MemberId, demands: Vec<peer::Demand>) -> Load {
        Load { member: member.0, in_flight: self.semaphore.used(), demands }
    }

    /// Learns from requests that another member has forwarded to this leader, and returns that member's part.
    pub(crate) fn served(&self, load: &Load, begun: Instant) -> Allotment {
        let (mut control, member) = (self.control(), MemberId(load.member));
        control.loads.insert(member, load.in_flight);
        self.learn(&mut control, member, &load.demands, begun, || true);
        control.parts.allot(member, control.window.size())
    }

    /// Keeps to the part that the leader has told, if any.
    pub(crate) fn follow(&self, told: Option<Allotment>) {
        let mut control = self.control();
        if control.told != told {
            control.told = told;
            self.semaphore.resize(control.capacity());
        }
    }

    fn learn(
        &self,
        control: &mut Control,
        member: MemberId,
        demands: &[peer::Demand],
        begun: Instant,
        leads: impl Fn() -> bool,
    ) {
        let now = Instant::now();
        let load = control.loads.values().copied().fold(self.semaphore.used(), u64::saturating_add);
        let mut is_round_over = false;
        for demand in demands {
            let waited = demand.waited;
            // Under a light load no client needs protection, and each request is cheaper without it.
            if waited || load > self.floor {
                control.census.count(member, *demand);
            }
            is_round_over |=
                control.window.note(Sample { latency: now - begun, load, waited }, now);
        }
        if is_round_over {
            control.end_round(leads(), now);
            self.semaphore.resize(control.capacity());
        }
    }

    fn amount(&self, demand: Demand) -> u64 {
        demand.cost.min(self.floor / AMOUNT_MAX_DIVISOR)
    }

    fn control(&self) -> MutexGuard<'_, Control> {
        // A panic aborts the process, so the content is always whole.
        self.control.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Control {
    fn end_round(&mut self, leads: bool, now: Instant) {
        if now - self.census_begun >= CENSUS {
            let census = std::mem::take(&mut self.census);
            self.has_modest = self.modesty.judge(census.costs(), now);
            self.parts = if now < self.congested_until { census.parts() } else { Parts::default() };
            self.census_begun = now;
            self.loads.clear();
        }
        let slack = if self.has_modest { FAIR_SLACK_FOR_MODEST } else { FAIR_SLACK };
        // A follower's latency includes the leader's queue. Its own window is for the case that the follower is the limit.
        if self.window.adjust(if leads { slack } else { 2 * slack }, now) {
            self.congested_until = now + CONGESTION_REMEMBERED;
        }
        self.own = self.parts.allot(HERE, self.window.size());
        self.told.take_if(|_| leads);
    }

    fn capacity(&self) -> u64 {
        self.told.as_ref().map_or(self.own.cost, |told| told.cost.min(self.own.cost))
    }

    /// The percentage of their cost with which a flow's requests count.
    fn percent(&self, Flow([user, ..]): Flow) -> u64 {
        let surcharges = &self.told.as_ref().unwrap_or(&self.own).surcharges;
        surcharges.iter().find(|it| it.user == user).map_or(100, |it| it.percent)
    }
}

#[cfg(test)]
mod tests;
