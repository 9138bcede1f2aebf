//! The hub: all watchers, the next revision that each needs, and the decision what each is sent. It never waits and
//! does no I/O.
//!
//! A watcher is *live* if every event up to the hub's revision was put into its stream's queue. Otherwise it is
//! *lagging*. Each watcher has one number, the next revision that it needs, and is never sent an event below it. So no
//! event comes twice or is missed. A slow client loses nothing and is not cut off: if its stream has no room, its
//! watchers become lagging, and read history once the client has made room.

mod deliver;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use kvd_core::auth::{Auth, AuthError};
use kvd_core::ids::Revision;
use kvd_core::mutants::{Mutant, active};
use kvd_core::outcome::Lost;
use kvd_core::range::KeyRange;

use super::batch::Batch;
use super::classes::{ClassKey, Classes};
use super::lagging::Lagging;
use super::large::LargeRevision;
use super::outbox::{Message, Outbox};
use super::request::{Create, Interest, WatchId};
use crate::budget::Budget;
use crate::fair::{Flow, Kind};
use crate::{Caller, User};

pub(crate) use self::deliver::{Delivering, Delivery};

/// The reason for refusing a watch that memory has no room for.
pub const TOO_MANY: &str = "etcdserver: too many requests";

/// Identifies a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct StreamKey(u64);

impl StreamKey {
    pub(crate) fn number(self) -> u64 {
        self.0
    }
}

/// Identifies a watcher; never used twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct WatcherKey(pub(super) u64);

impl WatcherKey {
    /// Smaller than the key of any watcher.
    pub(crate) const FIRST: Self = Self(0);
}

/// All streams and watchers of a member.
#[derive(Debug)]
pub(crate) struct Hub {
    /// Live watchers were sent every event up to this revision.
    revision: Revision,
    last_key: u64,
    streams: HashMap<StreamKey, Stream>,
    watchers: BTreeMap<WatcherKey, Watcher>,
    classes: Classes,
    lagging: Lagging,
    /// The users and roles by which all watches were judged last.
    judged: Arc<Auth>,
    /// The memory for events.
    budget: Budget,
}

#[derive(Debug)]
struct Stream {
    /// The user that created the latest watch.
    user: User,
    /// Bytes of memory that its watches take.
    bytes: usize,
    outbox: Arc<Outbox>,
    watchers: BTreeMap<WatchId, WatcherKey>,
    next_id: i64,
}

#[derive(Debug)]
struct Watcher {
    stream: StreamKey,
    id: WatchId,
    class: ClassKey,
    /// The flow in which it takes its turns to read history.
    flow: Flow,
    /// The start that the client asked for. No progress is reported before the watch has reached it.
    start: Option<Revision>,
    /// The next revision that the watcher needs; no event below it is delivered.
    next: Revision,
    state: WatcherState,
    progress_notify: bool,
    may_fragment: bool,
    /// Whether it was sent events since the last progress notification; if so, it needs none.
    is_active: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WatcherState {
    /// Up to date; the position in its class's list of live watchers.
    Live(usize),
    /// Waits for its turn to read history, or reads it.
    Lagging,
    /// The events that it needs were compacted. Its id stays in use until the client cancels it, as in etcd.
    Compacted,
}

/// What a lagging watcher needs from history.
#[derive(Debug)]
pub(crate) struct Wanted {
    pub(crate) watcher: WatcherKey,
    pub(crate) class: ClassKey,
    pub(crate) interest: Interest,
    pub(crate) next: Revision,
}

/// The events that a scan of history found for a lagging watcher.
#[derive(Debug)]
pub(crate) struct ScanResult {
    pub(crate) watcher: WatcherKey,
    /// The events for this watcher, if there were any.
    pub(crate) events: Option<Found>,
    /// The last revision that the scan covered.
    pub(crate) read: Result<Revision, Unreadable>,
}

/// Events that a scan has found.
#[derive(Clone, Debug)]
pub(crate) enum Found {
    Read(Arc<Batch>),
    Large(Arc<LargeRevision>),
}

/// Why a watcher cannot get the revision that it needs next.
#[derive(Debug)]
pub(crate) enum Unreadable {
    /// It is before this compaction mark.
    Compacted(Revision),
    /// The value of one of its events is lost.
    Lost(Box<Lost>),
}

/// Numbers of streams and watches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Open streams.
    pub streams: usize,
    /// Watches on all streams.
    pub watchers: usize,
    /// Watches that are behind.
    pub lagging: usize,
    /// Revisions that the slowest watch lacks.
    pub lag_revisions: i64,
}

/// Requests of clients.
impl Hub {
    pub(crate) fn new(revision: Revision, budget: Budget) -> Self {
        Self {
            budget,
            revision,
            last_key: 0,
            streams: HashMap::new(),
            watchers: BTreeMap::new(),
            classes: Classes::new(),
            lagging: Lagging::default(),
            judged: Arc::default(),
        }
    }

    pub(crate) fn revision(&self) -> Revision {
        self.revision
    }

    pub(crate) fn counts(&self) -> Counts {
        Counts {
            streams: self.streams.len(),
            watchers: self.watchers.len(),
            lagging: self.lagging.count(),
            lag_revisions: self.lagging.furthest().map_or(0, |next| self.revision.0 - next.0 + 1),
        }
    }

    pub(crate) fn open(&mut self, outbox: Arc<Outbox>) -> StreamKey {
        let key = StreamKey(self.next_key());
        let (user, watchers) = (User::Anonymous, BTreeMap::new());
        self.streams.insert(key, Stream { user, bytes: 0, outbox, watchers, next_id: 0 });
        key
    }

    /// Bytes of memory that the watches of a stream take.
    pub(crate) fn bytes(&self, stream: StreamKey) -> usize {
        self.streams.get(&stream).map_or(0, |stream| stream.bytes)
    }

    /// The users and roles of the previous call, unless they are the same.
    pub(crate) fn judged_before(&mut self, auth: &Arc<Auth>) -> Option<Arc<Auth>> {
        let is_same = Arc::ptr_eq(&self.judged, auth);
        (!is_same).then(|| std::mem::replace(&mut self.judged, Arc::clone(auth)))
    }

    /// The watches that a check refuses, in the order of their creation.
    pub(crate) fn refused(
        &mut self,
        check: impl Fn(&User, &KeyRange) -> Result<(), AuthError>,
    ) -> Vec<(StreamKey, WatchId, AuthError)> {
        let mut refused = Vec::new();
        for watcher in self.watchers.values() {
            let Some(stream) = self.streams.get(&watcher.stream) else { continue };
            let Some(class) = self.classes.get_mut(watcher.class) else { continue };
            if let Err(error) = check(&stream.user, &class.interest.range) {
                refused.push((watcher.stream, watcher.id, error));
            }
        }
        refused
    }

    /// Removes a stream with all its watches.
    pub(crate) fn close(&mut self, stream: StreamKey) {
        let Some(closed) = self.streams.remove(&stream) else { return };
        for key in closed.watchers.into_values() {
            self.remove(key);
        }
    }

    /// Creates a watch, or answers why it cannot be created. Every request gets exactly one answer, in order, because
    /// clients match answers to requests by nothing else.
    pub(crate) fn create(&mut self, stream: StreamKey, caller: &Caller, create: Create) {
        let Some(target) = self.streams.get(&stream) else { return };
        let reason = if create.interest.range.is_empty() {
            "mvcc: watcher range is empty"
        } else if create.id.is_some_and(|id| target.watchers.contains_key(&id)) {
            "mvcc: duplicate watch ID provided on the WatchStream"
        } else {
            return self.register(stream, caller, create);
        };
        self.refuse(stream, reason);
    }

    /// Answers that a watch was not created.
    pub(crate) fn refuse(&self, stream: StreamKey, reason: &'static str) {
        if let Some(stream) = self.streams.get(&stream) {
            stream.outbox.answer(Message::Refused { revision: self.revision, reason });
        }
    }

    fn register(&mut self, stream: StreamKey, caller: &Caller, create: Create) {
        let key = WatcherKey(self.next_key());
        let Some(target) = self.streams.get_mut(&stream) else { return };
        let id = create.id.unwrap_or_else(|| {
            while target.watchers.contains_key(&WatchId(target.next_id)) {
                target.next_id += 1;
            }
            target.next_id += 1;
            WatchId(target.next_id - 1)
        });
        target.watchers.insert(id, key);
        target.user = caller.user.clone();
        target.bytes += create.interest.bytes();
        target.outbox.answer(Message::Created { id, revision: self.revision });
        let late = i64::from(active(Mutant::EventLostOnResume));
        let next = create.start.map_or(self.revision.next(), |start| Revision(start.0 + late));
        let has_room = target.outbox.has_room();
        let flow = caller.flow().of_kind(Kind::of(create.interest.range.start()));
        let watcher = Watcher {
            stream,
            id,
            flow,
            class: self.classes.join(&create.interest),
            start: create.start,
            next,
            state: WatcherState::Lagging,
            progress_notify: create.progress_notify,
            may_fragment: create.may_fragment,
            is_active: false,
        };
        self.watchers.insert(key, watcher);
        if next > self.revision {
            self.go_live(key);
        } else {
            self.lagging.put(key, flow, next, has_room);
        }
    }

    /// Ends a watch for its client.
    pub(crate) fn cancel(&mut self, stream: StreamKey, id: WatchId) {
        self.end(stream, id, "");
    }

    /// Ends a watch, and sends the reason. For an unknown id there is no message, as in etcd.
    pub(crate) fn end(&mut self, stream: StreamKey, id: WatchId, reason: impl Into<String>) {
        let Some(target) = self.streams.get_mut(&stream) else { return };
        let Some(key) = target.watchers.remove(&id) else { return };
        let class = self.watchers.get(&key).and_then(|watcher| self.classes.get(watcher.class));
        target.bytes -= class.map_or(0, |class| class.interest.bytes());
        let outbox = Arc::clone(&target.outbox);
        self.remove(key);
        outbox.answer(Message::Canceled { id, revision: self.revision, reason: reason.into() });
    }

    /// Reports the stream's progress if all its watches are up to date. Otherwise it sends nothing, and the client asks
    /// again.
    pub(crate) fn progress(&self, stream: StreamKey) {
        let Some(target) = self.streams.get(&stream) else { return };
        let watchers = target.watchers.values().filter_map(|key| self.watchers.get(key));
        let all_there = active(Mutant::ProgressOvertakes)
            || watchers.clone().all(|watcher| self.is_there(watcher));
        if all_there && watchers.count() > 0 {
            let (id, revision) = (WatchId::ALL, self.revision);
            target.outbox.offer(Message::Progress { id, revision });
        }
    }

    /// Reports progress of those watches that asked for notifications and had no events since the last one.
    pub(crate) fn tick(&mut self, stream: StreamKey) {
        let Some(target) = self.streams.get(&stream) else { return };
        let mut told = Vec::new();
        for key in target.watchers.values() {
            let Some(watcher) = self.watchers.get_mut(key) else { continue };
            let was_active = std::mem::take(&mut watcher.is_active);
            if watcher.progress_notify && !was_active {
                told.push(*key);
            }
        }
        for watcher in told.iter().filter_map(|key| self.watchers.get(key)) {
            if self.is_there(watcher) {
                let (id, revision) = (watcher.id, self.revision);
                target.outbox.offer(Message::Progress { id, revision });
            }
        }
    }

    /// A client took messages, so its stream has room again.
    pub(crate) fn drained(&mut self, stream: StreamKey) {
        let Some(target) = self.streams.get(&stream) else { return };
        // The watchers that are furthest behind come first. Otherwise one that is ahead could take the room each time.
        self.lagging.have_room(target.watchers.values().copied());
    }

    /// Whether the watch was sent every event up to the hub's revision and none after it, and starts at that revision
    /// or before.
    fn is_there(&self, watcher: &Watcher) -> bool {
        matches!(watcher.state, WatcherState::Live(_))
            && watcher.next <= self.revision.next()
            && watcher.start.is_none_or(|start| start <= self.revision)
    }

    fn next_key(&mut self) -> u64 {
        self.last_key += 1;
        self.last_key
    }

    fn remove(&mut self, key: WatcherKey) {
        self.leave_live(key);
        if let Some(watcher) = self.watchers.remove(&key) {
            self.lagging.remove(key);
            self.classes.leave(watcher.class);
        }
    }

    fn go_live(&mut self, key: WatcherKey) {
        let Some(watcher) = self.watchers.get_mut(&key) else { return };
        if let Some(class) = self.classes.get_mut(watcher.class) {
            watcher.state = WatcherState::Live(class.live.len());
            class.live.push(key);
        }
    }

    fn leave_live(&mut self, key: WatcherKey) {
        let Some(watcher) = self.watchers.get_mut(&key) else { return };
        let WatcherState::Live(place) = watcher.state else { return };
        watcher.state = WatcherState::Lagging;
        let Some(class) = self.classes.get_mut(watcher.class) else { return };
        class.live.swap_remove(place);
        if let Some(moved) = class.live.get(place)
            && let Some(moved) = self.watchers.get_mut(moved)
        {
            moved.state = WatcherState::Live(place);
        }
    }

    /// Makes a live watcher lagging: it continues in history from this revision, or from its start if that is later.
    fn fall_behind(&mut self, key: WatcherKey, from: Revision) {
        self.leave_live(key);
        let Some(watcher) = self.watchers.get_mut(&key) else { return };
        watcher.next = watcher.next.max(from);
        let has_room =
            self.streams.get(&watcher.stream).is_some_and(|stream| stream.outbox.has_room());
        self.lagging.put(key, watcher.flow, watcher.next, has_room);
    }
}
