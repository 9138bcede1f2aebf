//! A cluster as the writer of backups sees it: the real state machine, and a log that all members share.
//!
//! Consensus is left out, so that a run can last for several periods of retention.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use kvd_backup::{Content, Health, Member, Repository, Schedule, StateId};
use kvd_core::checkpoint::mem::MemStore;
use kvd_core::codec::encode_proposal;
use kvd_core::command::{Command, Entry, Membership, Proposal, Publish};
use kvd_core::ids::{ClusterId, Incarnation, Index, LogId, MemberId, Term};
use kvd_core::lineage::Lineage;
use kvd_core::state::{Options, State};
use kvd_core::view::{Access as Reading, View};
use kvd_etcd_files::Plan;
use ring::digest::{SHA256, digest};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::store::Access;

pub(super) const MEMBERS: usize = 3;

/// Entries that one read of the log returns.
const ENTRIES_READ: usize = 7;

/// The true time of day.
#[derive(Clone, Copy)]
pub(super) struct Clock(pub(super) Instant);

impl Clock {
    pub(super) fn now(self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(1_700_000_000) + self.0.elapsed()
    }
}

/// An entry, the state after it, and when it was acknowledged.
#[derive(Clone)]
pub(super) struct Committed {
    entry: Entry,
    pub(super) at: StateId,
    pub(super) time: SystemTime,
}

/// One line of history, and the members that write it.
pub(super) struct Line {
    pub(super) log: RefCell<Vec<Committed>>,
    pub(super) leader: Cell<Option<usize>>,
    /// The members' logs lack the entries up to this one.
    pub(super) purged: Cell<Index>,
    /// By how much each member's clock is ahead.
    pub(super) ahead: [Cell<Duration>; MEMBERS],
    /// The last report of a leader.
    pub(super) health: RefCell<Health>,
    state: RefCell<State>,
    applied: watch::Sender<Index>,
    term: Cell<u64>,
    running: RefCell<[Option<Running>; MEMBERS]>,
    access: Access,
    schedule: Schedule,
    clock: Clock,
}

struct Running {
    task: JoinHandle<()>,
    stop: oneshot::Sender<()>,
}

impl Line {
    /// A cluster with the same id as all others. Its disks are new, or have this beginning of another line's log.
    pub(super) fn new(
        access: Access,
        schedule: Schedule,
        clock: Clock,
        log: &[Committed],
    ) -> Rc<Self> {
        let mut state =
            State::open(Arc::new(MemStore::new()), Options::DEFAULT).expect("it is empty");
        log.iter()
            .for_each(|it| drop(state.apply(&it.entry, false).expect("it was applied before")));
        state.publish();
        let line = Self {
            log: RefCell::new(log.to_vec()),
            leader: Cell::new(None),
            purged: Cell::new(Index(0)),
            ahead: Default::default(),
            health: RefCell::default(),
            applied: watch::Sender::new(state.applied().index),
            state: RefCell::new(state),
            term: Cell::new(log.last().map_or(1, |last| last.at.term.0)),
            running: RefCell::default(),
            access,
            schedule,
            clock,
        };
        if log.is_empty() {
            line.found();
        }
        Rc::new(line)
    }

    fn found(&self) {
        let ids = (1..=MEMBERS as u64).map(MemberId);
        let nodes = ids.clone().map(|id| (id, vec![format!("http://m{id}:2380")])).collect();
        self.append(None, Some(Membership { voters: vec![ids.clone().collect()], nodes }));
        for member in ids {
            let incarnation = Incarnation(10 * self.access.line as u64 + member.0);
            let (name, client_urls) = (member.to_string(), vec![format!("http://m{member}:2379")]);
            self.commit(Command::Publish(Publish { member, name, client_urls, incarnation }));
        }
    }

    pub(super) fn commit(&self, command: Command) {
        self.append(Some(encode_proposal(&Proposal::internal(command))), None);
    }

    fn append(&self, proposal: Option<Bytes>, membership: Option<Membership>) {
        let mut state = self.state.borrow_mut();
        let index = state.applied().index.next();
        let log_id = LogId { term: Term(self.term.get()), node: MemberId(1), index };
        let entry = Entry { log_id, proposal, membership };
        state.apply(&entry, false).expect("the entry is valid");
        let at = StateId::of(&state.publish());
        self.log.borrow_mut().push(Committed { entry, at, time: self.clock.now() });
        self.applied.send_replace(index);
    }

    pub(super) fn last(&self) -> StateId {
        StateId::of(&self.state.borrow().view())
    }

    pub(super) fn elect(&self, member: usize) {
        self.term.set(self.term.get() + 1);
        self.leader.set(Some(member));
        self.append(None, None);
    }

    pub(super) fn start(self: &Rc<Self>, number: usize) {
        let (line, (stop, stopped)) = (Rc::clone(self), oneshot::channel());
        let task = tokio::task::spawn_local(async move {
            let (repository, schedule) =
                (Repository::new(line.access.clone(), None), line.schedule);
            let stop = async { drop(stopped.await) };
            kvd_backup::write(&Node { line, number }, &repository, schedule, stop).await;
        });
        self.running.borrow_mut()[number] = Some(Running { task, stop });
    }

    pub(super) fn start_all(self: &Rc<Self>, leader: usize) {
        (0..MEMBERS).for_each(|member| self.start(member));
        self.elect(leader);
    }

    pub(super) fn kill(&self, number: usize) {
        self.running.borrow_mut()[number].take().into_iter().for_each(|it| it.task.abort());
        self.leader.set(self.leader.get().filter(|leader| *leader != number));
    }

    pub(super) fn kill_all(&self) {
        (0..MEMBERS).for_each(|member| self.kill(member));
    }

    /// Stops all members in order.
    pub(super) async fn stop_all(&self) {
        for Running { task, stop } in self.running.take().into_iter().flatten() {
            stop.send(()).expect("the writer runs");
            task.await.expect("the writer does not panic");
        }
        self.leader.set(None);
    }
}

/// One member.
struct Node {
    line: Rc<Line>,
    number: usize,
}

impl Member for Node {
    fn cluster(&self) -> ClusterId {
        ClusterId(7)
    }

    fn lineage(&self) -> Lineage {
        Lineage::default()
    }

    fn leads(&self) -> bool {
        self.line.leader.get() == Some(self.number)
    }

    fn view(&self) -> View {
        self.line.state.borrow().view()
    }

    fn now(&self) -> SystemTime {
        self.line.clock.now() + self.line.ahead[self.number].get()
    }

    async fn applied(&self, index: Index) {
        let mut applied = self.line.applied.subscribe();
        applied.wait_for(|applied| *applied >= index).await.expect("the line has the sender");
    }

    async fn confirm(&self) -> bool {
        sleep(Duration::from_millis(2)).await;
        self.line.leader.get().is_some()
    }

    async fn entries_after(&self, index: Index) -> io::Result<Option<Vec<Entry>>> {
        let log = self.line.log.borrow();
        let later = log.iter().skip(usize::try_from(index.0).expect("the log is short"));
        let entries = later.take(ENTRIES_READ).map(|committed| committed.entry.clone()).collect();
        Ok((index >= self.line.purged.get()).then_some(entries))
    }

    async fn entries_of_others(&self, _: Index) -> Option<Vec<Entry>> {
        None
    }

    fn keep_log_after(&self, _: Index) {}

    async fn snapshot(&self) -> anyhow::Result<(StateId, Content)> {
        let mut plan = Plan::new(self.line.state.borrow().capture());
        while plan.step(Reading::Disk).expect("memory is readable") {}
        let mut file = plan.finish().expect("memory is readable");
        let bytes = file.next_bytes(usize::MAX, Reading::Disk).expect("memory is readable");
        let bytes = bytes.expect("a file is not empty");
        let hash = Bytes::copy_from_slice(digest(&SHA256, &bytes).as_ref());
        Ok((StateId::of(file.view()), stream::iter([Ok(bytes), Ok(hash)]).boxed_local()))
    }

    fn report(&self, health: Option<&Health>) {
        if let Some(health) = health.filter(|_| self.leads()) {
            self.line.health.replace(health.clone());
        }
    }

    fn failed(&self) {}
}
