//! Delivers events to live watchers, and the results of scans of history to lagging ones.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use kvd_core::event::{Event, KeyValue};
use kvd_core::ids::Revision;
use kvd_core::mutants::{Mutant, active};
use kvd_core::watch::encode_event;
use prometheus_client::metrics::counter::Counter;

use super::{Found, Hub, ScanResult, Unreadable, Wanted, Watcher, WatcherKey, WatcherState};
use crate::limits::{CATCH_UP_NEAR, CATCH_UP_REVISIONS, CATCH_UP_WATCHERS};
use crate::watch::batch::Batch;
use crate::watch::classes::{Class, ClassKey};
use crate::watch::large::LargeEvents;
use crate::watch::outbox::{Framing, Message, Queued};

/// The events of a slice while they are delivered.
pub(crate) struct Delivering {
    events: Vec<Event>,
    previous: Vec<Previous>,
    plain: Vec<Option<Bytes>>,
    with_prev: Vec<Option<Bytes>>,
}

/// The key as it was before an event.
enum Previous {
    /// It must be looked up before a watcher can be told.
    Unknown,
    /// There was none, or it was compacted.
    Absent,
    Found(KeyValue),
}

/// The result of an attempt to deliver a revision.
pub(crate) enum Delivery {
    /// This many events were sent, to all watchers together.
    Sent(usize),
    /// Nothing was sent, because the previous values of these events must be looked up first.
    LookUp(Vec<usize>),
}

impl Delivering {
    pub(crate) fn new(events: Vec<Event>) -> Self {
        let previous = events.iter().map(|event| match event.prev {
            Some(_) => Previous::Unknown,
            None => Previous::Absent,
        });
        let unencoded = vec![None; events.len()];
        Self {
            previous: previous.collect(),
            plain: unencoded.clone(),
            with_prev: unencoded,
            events,
        }
    }

    pub(crate) fn lacks_previous(&self, at: usize) -> bool {
        matches!(self.previous[at], Previous::Unknown)
    }

    pub(crate) fn set_previous(&mut self, at: usize, previous: Option<KeyValue>) {
        self.previous[at] = previous.map_or(Previous::Absent, Previous::Found);
    }

    pub(crate) fn event(&self, at: usize) -> &Event {
        &self.events[at]
    }

    fn encoded(&mut self, at: usize, prev_kv: bool) -> Bytes {
        let event = &self.events[at];
        if prev_kv {
            let prev = match &self.previous[at] {
                Previous::Found(previous) => Some(previous),
                Previous::Absent => None,
                Previous::Unknown => unreachable!("no revision is delivered before its look-ups"),
            };
            return self.with_prev[at].get_or_insert_with(|| encode_event(event, prev)).clone();
        }
        self.plain[at].get_or_insert_with(|| encode_event(event, None)).clone()
    }
}

impl Hub {
    /// Whether a watcher wants to know what this event replaced.
    pub(crate) fn wants_prev(&self, event: &Event) -> bool {
        let mut wanted = false;
        if event.prev.is_some() && self.classes.wants_prev() {
            self.classes.visit(&event.kv.key, &mut |_, class| wanted |= wants_prev(class, event));
        }
        wanted
    }

    /// Delivers the events of one revision, a part of `delivering`.
    pub(crate) fn deliver(&mut self, delivering: &mut Delivering, part: Range<usize>) -> Delivery {
        let revision = delivering.events[part.start].change.main;
        let mut matched: Vec<(ClassKey, usize)> = Vec::new();
        let mut unknown = Vec::new();
        for at in part {
            let event = &delivering.events[at];
            self.classes.visit(&event.kv.key, &mut |key, class| {
                if class.live.is_empty() || !class.interest.wants(event.kind) {
                    return;
                }
                matched.push((key, at));
                if class.interest.prev_kv && delivering.lacks_previous(at) {
                    unknown.push(at);
                }
            });
        }
        if !unknown.is_empty() {
            unknown.dedup();
            return Delivery::LookUp(unknown);
        }
        let mut touched = Vec::new();
        for (key, at) in matched {
            let Some(class) = self.classes.get_mut(key) else { continue };
            if class.matched.is_empty() {
                touched.push(key);
            }
            class.matched.push(at);
        }
        let mut delivered = 0;
        for key in touched {
            delivered += self.deliver_to_class(key, revision, delivering);
        }
        self.revision = self.revision.max(revision);
        Delivery::Sent(delivered)
    }

    fn deliver_to_class(
        &mut self,
        key: ClassKey,
        revision: Revision,
        delivering: &mut Delivering,
    ) -> usize {
        let Some(class) = self.classes.get_mut(key) else { return 0 };
        let prev_kv = class.interest.prev_kv;
        let events = class.matched.drain(..).map(|at| delivering.encoded(at, prev_kv)).collect();
        let batch = Batch::new(events);
        let is_covered = batch.is_covered(&self.budget);
        let mut behind = Vec::new();
        for key in &class.live {
            let Some(watcher) = self.watchers.get_mut(key) else { continue };
            let Some(stream) = self.streams.get(&watcher.stream) else { continue };
            if revision < watcher.next && !active(Mutant::EventTwice) {
                continue;
            }
            let message = Message::Events {
                id: watcher.id,
                revision,
                batch: Arc::clone(&batch),
                framing: Framing::Whole { may_fragment: watcher.may_fragment },
            };
            if is_covered && stream.outbox.offer(message) {
                watcher.is_active = true;
            } else {
                behind.push(*key);
            }
        }
        let count = (class.live.len() - behind.len()) * batch.events.len();
        for key in behind {
            self.fall_behind(key, revision);
        }
        count
    }

    /// The events up to this revision are missing from the feed, so live watchers must read them from history.
    pub(crate) fn gap(&mut self, to: Revision) {
        if to <= self.revision {
            return;
        }
        let from = self.revision.next();
        self.revision = to;
        if active(Mutant::GapIgnored) {
            return;
        }
        let is_missing_out = |watcher: &Watcher| {
            matches!(watcher.state, WatcherState::Live(_)) && watcher.next <= to
        };
        let missing_out = self.watchers.iter().filter(|(_, watcher)| is_missing_out(watcher));
        let missing_out: Vec<_> = missing_out.map(|(key, _)| *key).collect();
        for key in missing_out {
            self.fall_behind(key, from);
        }
    }

    /// All events up to this revision were delivered. The last revisions may have had none.
    pub(crate) fn reached(&mut self, revision: Revision) {
        self.revision = self.revision.max(revision);
    }

    /// Whether a watcher waits to read history.
    pub(crate) fn is_anyone_behind(&self) -> bool {
        self.lagging.is_waiting()
    }

    /// The watchers that read history next, and what each needs.
    pub(crate) fn next_turn(&mut self) -> Vec<Wanted> {
        let span = i64::try_from(CATCH_UP_REVISIONS).unwrap_or(i64::MAX);
        let turn = self.lagging.take_turn(span, CATCH_UP_WATCHERS);
        self.wanted(turn)
    }

    /// Watchers that lack only the last few revisions.
    pub(crate) fn nearly_there(&mut self) -> Vec<Wanted> {
        let from = Revision(self.revision.0 - CATCH_UP_NEAR + 1);
        let near = self.lagging.take_near(from, CATCH_UP_WATCHERS);
        self.wanted(near)
    }

    /// Gives another turn to watchers whose events could not be read.
    pub(crate) fn not_read(&mut self, wanted: impl Iterator<Item = (WatcherKey, Revision)>) {
        for (key, next) in wanted {
            if let Some(watcher) = self.watchers.get(&key) {
                self.lagging.put(key, watcher.flow, next, true);
            }
        }
    }

    fn wanted(&self, turn: Vec<(WatcherKey, Revision)>) -> Vec<Wanted> {
        let wanted = turn.into_iter().filter_map(|(key, next)| {
            let watcher = self.watchers.get(&key)?;
            let interest = self.classes.get(watcher.class)?.interest.clone();
            Some(Wanted { watcher: key, class: watcher.class, interest, next })
        });
        wanted.collect()
    }

    /// Delivers what a scan found for one watcher. `current` is the store's revision during the scan; the response's
    /// header states it. Adds the events that were sent to `sent`.
    pub(crate) fn deliver_scanned(&mut self, found: ScanResult, current: Revision, sent: &Counter) {
        let key = found.watcher;
        // The watcher may have been cancelled meanwhile.
        let Some(watcher) = self.watchers.get_mut(&key) else { return };
        let Some(stream) = self.streams.get(&watcher.stream) else { return };
        assert_eq!(watcher.state, WatcherState::Lagging, "a live watcher would get events twice");
        let id = watcher.id;
        let read = match found.read {
            Ok(read) => read,
            Err(Unreadable::Lost(lost)) => {
                let stream = watcher.stream;
                return self.end(stream, id, format!("kvd: {lost}"));
            }
            Err(Unreadable::Compacted(mark)) => {
                if stream.outbox.offer(Message::Compacted { id, mark }) {
                    watcher.state = WatcherState::Compacted;
                } else {
                    self.lagging.put(key, watcher.flow, watcher.next, false);
                }
                return;
            }
        };
        if let Some(found) = found.events {
            let may_fragment = watcher.may_fragment;
            let (count, events) = match found {
                // Its next turn waits for the memory.
                Found::Read(batch) if !batch.is_covered(&self.budget) => {
                    return self.lagging.put(key, watcher.flow, watcher.next, true);
                }
                Found::Read(batch) => {
                    let framing = Framing::Whole { may_fragment };
                    (
                        batch.events.len(),
                        Message::Events { id, revision: current, batch, framing }.into(),
                    )
                }
                Found::Large(events) => {
                    (0, Queued::Large(LargeEvents { id, current, events, may_fragment }))
                }
            };
            if !stream.outbox.offer(events) {
                // The watcher waits until the client takes messages, because this batch will not fit sooner.
                self.lagging.put(key, watcher.flow, watcher.next, false);
                return;
            }
            watcher.is_active = true;
            sent.inc_by(count as u64);
        }
        watcher.next = watcher.next.max(read.next());
        if watcher.next > self.revision {
            self.go_live(key);
        } else {
            let has_room = stream.outbox.has_room();
            self.lagging.put(key, watcher.flow, watcher.next, has_room);
        }
    }
}

fn wants_prev(class: &Class, event: &Event) -> bool {
    class.interest.prev_kv && class.interest.wants(event.kind)
}
