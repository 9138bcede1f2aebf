//! Reads history once for many watchers that are behind. Ten thousand separate scans would overload the member.
//!
//! The View is held only during the scan, so that compaction can continue. If compaction removes events that a watcher
//! still needs, the watch is cancelled with that reason; events are never skipped.

use std::collections::HashMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use kvd_core::event::{Event, EventKind};
use kvd_core::ids::{ChangeId, Revision};
use kvd_core::mutants::{Mutant, active};
use kvd_core::outcome::{Fatal, Lost};
use kvd_core::view::{Access, ReadError, View};
use kvd_core::watch::{Matcher, encode_event};

use super::batch::Batch;
use super::classes::ClassKey;
use super::hub::{Found, ScanResult, Unreadable, Wanted, WatcherKey};
use super::large::LargeRevision;
use super::request::Interest;
use crate::limits::{CATCH_UP_BYTES, CATCH_UP_CHANGES, CATCH_UP_REVISIONS, REVISION_BYTES_MAX};

/// Bytes that an event takes in the lists of each class that wants it.
const LISTED_BYTES: usize = 128;

/// How far a scan came.
enum Reached {
    /// To the end of this revision.
    End(Revision),
    /// Its first revision has too many events.
    Overflow(Revision),
}

/// The events found for all watchers with the same interest.
struct Gathered {
    interest: Interest,
    watchers: Vec<(WatcherKey, Revision)>,
    events: Vec<(Revision, Bytes)>,
    /// Its puts whose values are lost, in order.
    losses: Vec<Lost>,
}

/// How a scan reads.
#[derive(Clone, Copy)]
pub(super) struct Manner {
    /// Reading from disk blocks, so async tasks must not do it.
    pub(super) access: Access,
    /// The most bytes for each watcher, unless one revision has more.
    pub(super) offer_bytes: usize,
}

/// Reads history for these watchers, starting at the lowest revision that one of them needs.
pub(super) fn scan(
    view: &View,
    wanted: Vec<Wanted>,
    manner: Manner,
) -> Result<Vec<ScanResult>, ReadError> {
    let mark = view.compacted();
    let is_gone = |next: Revision| mark.filter(|mark| next < *mark);
    let mut found = Vec::with_capacity(wanted.len());
    let mut classes: Vec<Gathered> = Vec::new();
    let mut by_class: HashMap<ClassKey, usize> = HashMap::new();
    let mut from = None;
    for mut one in wanted {
        if active(Mutant::CompactedSkipped) {
            one.next = one.next.max(mark.unwrap_or(one.next));
        }
        if let Some(mark) = is_gone(one.next) {
            found.push(ScanResult {
                watcher: one.watcher,
                events: None,
                read: Err(Unreadable::Compacted(mark)),
            });
            continue;
        }
        from = Some(from.map_or(one.next, |from: Revision| from.min(one.next)));
        let at = *by_class.entry(one.class).or_insert_with(|| {
            let interest = one.interest.clone();
            let (watchers, events, losses) = Default::default();
            classes.push(Gathered { interest, watchers, events, losses });
            classes.len() - 1
        });
        classes[at].watchers.push((one.watcher, one.next));
    }
    let Some(mut from) = from else { return Ok(found) };
    let unread = |(watcher, next): (WatcherKey, Revision)| ScanResult {
        watcher,
        events: None,
        read: Ok(Revision(next.0 - 1)),
    };
    loop {
        match gather(view, from, &matcher(&classes), &mut classes, manner)? {
            Reached::End(read) => {
                classes
                    .iter()
                    .for_each(|class| hand_out(class, read, manner.offer_bytes, &mut found));
                return Ok(found);
            }
            // One class alone may fit. The others get another turn.
            Reached::Overflow(_) if classes.len() > 1 => {
                found.extend(classes.drain(1..).flat_map(|class| class.watchers).map(unread));
                (classes[0].events, classes[0].losses) = Default::default();
                from = classes[0].watchers.iter().map(|(_, next)| *next).min().unwrap_or(from);
            }
            Reached::Overflow(at) => {
                let Gathered { interest, watchers, .. } = classes.remove(0);
                let large = match LargeRevision::measure(view, at, &interest) {
                    Err(ReadError::Lost(lost)) => Err(lost),
                    measured => Ok(Arc::new(measured?)),
                };
                found.extend(watchers.into_iter().map(|(watcher, next)| match large.clone() {
                    _ if next > at => unread((watcher, next)),
                    Ok(large) => {
                        ScanResult { watcher, events: Some(Found::Large(large)), read: Ok(at) }
                    }
                    Err(lost) => {
                        ScanResult { watcher, events: None, read: Err(Unreadable::Lost(lost)) }
                    }
                }));
                return Ok(found);
            }
        }
    }
}

/// Finds the classes of a key, by their positions.
fn matcher(classes: &[Gathered]) -> Matcher<Vec<usize>> {
    // There are few ranges, so the fixed seed is harmless: an unbalanced tree stays small.
    let mut matcher: Matcher<Vec<usize>> = Matcher::new(0);
    for (at, class) in classes.iter().enumerate() {
        let mut same_range = matcher.remove(&class.interest.range).unwrap_or_default();
        same_range.push(at);
        matcher.insert(&class.interest.range, same_range);
    }
    matcher
}

/// Visits history from a revision on, up to the limits of one scan.
fn gather(
    view: &View,
    from: Revision,
    matcher: &Matcher<Vec<usize>>,
    classes: &mut [Gathered],
    Manner { access, .. }: Manner,
) -> Result<Reached, ReadError> {
    let (mut bytes, mut changes, mut revisions) = (0, 0, 0);
    let mut last = None;
    let (mut reached, mut memory) = (Reached::End(view.revision()), 0);
    let start = ChangeId { main: from, sub: 0 };
    let visited = view.scan_with_losses(start, view.revision(), access, &mut |event| {
        let main = event.as_ref().map_or_else(|lost| lost.revision, |event| event.change.main);
        if last.is_some_and(|last| last != main) {
            revisions += 1;
            let is_full = revisions >= CATCH_UP_REVISIONS
                || changes >= CATCH_UP_CHANGES
                || bytes >= CATCH_UP_BYTES;
            if is_full {
                reached = Reached::End(last.unwrap_or(main));
                return Ok(ControlFlow::Break(()));
            }
        }
        last = Some(main);
        changes += 1;
        match event {
            Ok(event) => {
                let (offered, held) = take(view, &event, matcher, classes, access)?;
                (bytes, memory) = (bytes + offered, memory + held);
            }
            Err(lost) => matcher.visit(&lost.key, &mut |same_range| {
                for at in same_range {
                    let Gathered { interest, losses, .. } = &mut classes[*at];
                    losses.extend(interest.wants(EventKind::Put).then(|| Lost::clone(&lost)));
                }
            }),
        }
        // A read from memory holds the hub's lock, so it leaves a large revision to the next turn.
        if access == Access::Memory
            && (memory > REVISION_BYTES_MAX || changes > 2 * CATCH_UP_CHANGES)
        {
            return Err(ReadError::Miss);
        }
        if memory <= REVISION_BYTES_MAX {
            return Ok(ControlFlow::Continue(()));
        }
        for class in classes.iter_mut() {
            class.events.truncate(class.events.partition_point(|(revision, _)| *revision < main));
        }
        reached = if revisions == 0 {
            Reached::Overflow(main)
        } else {
            Reached::End(Revision(main.0 - 1))
        };
        Ok(ControlFlow::Break(()))
    });
    // The compaction mark came from the same View, so the View must have these revisions.
    visited?.map_err(|rejection| Fatal::Invariant(format!("a scan from {from}: {rejection}")))?;
    Ok(reached)
}

/// Gives an event to the classes that want it, and returns the bytes added to all of them, and the memory that this
/// takes.
fn take(
    view: &View,
    event: &Event,
    matcher: &Matcher<Vec<usize>>,
    classes: &mut [Gathered],
    access: Access,
) -> Result<(usize, usize), ReadError> {
    let main = event.change.main;
    let mut takers: Vec<usize> = Vec::new();
    matcher.visit(&event.kv.key, &mut |same_range| takers.extend(same_range));
    takers.retain(|at| active(Mutant::FilterForgotten) || classes[*at].interest.wants(event.kind));
    let (mut plain, mut with_prev): (Option<Bytes>, Option<Bytes>) = (None, None);
    let (mut bytes, listed) = (0, LISTED_BYTES * takers.len());
    for at in takers {
        let class = &mut classes[at];
        let encoded = match (&with_prev, &plain) {
            (Some(encoded), _) if class.interest.prev_kv => encoded.clone(),
            (_, Some(encoded)) if active(Mutant::PrevKvForgotten) => encoded.clone(),
            (_, Some(encoded)) if !class.interest.prev_kv => encoded.clone(),
            _ if class.interest.prev_kv => {
                let prev = view.previous(event, access)?;
                with_prev.insert(encode_event(event, prev.as_ref())).clone()
            }
            _ => plain.insert(encode_event(event, None)).clone(),
        };
        bytes += encoded.len();
        class.events.push((main, encoded));
    }
    Ok((bytes, listed + plain.iter().chain(&with_prev).map(Bytes::len).sum::<usize>()))
}

/// Gives each watcher of a class the events from its next revision on. Watchers that start at the same event share one
/// batch.
fn hand_out(class: &Gathered, read: Revision, bytes_max: usize, found: &mut Vec<ScanResult>) {
    let mut known = HashMap::new();
    for (watcher, next) in &class.watchers {
        let start = class.events.partition_point(|(revision, _)| revision < next);
        // A watcher gets all revisions before a lost event, and then ends.
        let lost = class.losses.iter().find(|lost| (*next..=read).contains(&lost.revision));
        if let Some(lost) = lost.filter(|lost| lost.revision == *next) {
            let read = Err(Unreadable::Lost(Box::new(lost.clone())));
            found.push(ScanResult { watcher: *watcher, events: None, read });
            continue;
        }
        let read = lost.map_or(read, |lost| Revision(lost.revision.0 - 1));
        let cut = || {
            let whole = class.events.partition_point(|(revision, _)| *revision <= read).max(start);
            let (end, read) = cut(&class.events[start..whole], read, bytes_max);
            let events = class.events[start..start + end].iter().map(|(_, event)| event.clone());
            ((end > 0).then(|| Found::Read(Batch::new(events.collect()))), read)
        };
        let (events, read) = known.entry((start, read)).or_insert_with(cut).clone();
        // A watcher that starts after the scanned part makes no progress.
        let read = read.max(Revision(next.0 - 1));
        found.push(ScanResult { watcher: *watcher, events, read: Ok(read) });
    }
}

/// The number of events to offer at once, in whole revisions, and the last revision that they cover.
fn cut(events: &[(Revision, Bytes)], read: Revision, bytes_max: usize) -> (usize, Revision) {
    let mut bytes = 0;
    let mut before: Option<Revision> = None;
    for (at, (revision, event)) in events.iter().enumerate() {
        if let Some(last) = before.filter(|last| last != revision && bytes >= bytes_max) {
            return (at, last);
        }
        bytes += event.len();
        before = Some(*revision);
    }
    (events.len(), read)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_offered_at_once_ends_with_a_revision() {
        let of = |sizes: &[(i64, usize)]| -> Vec<(Revision, Bytes)> {
            sizes.iter().map(|(at, size)| (Revision(*at), Bytes::from(vec![0; *size]))).collect()
        };
        let events = of(&[(2, 60), (2, 60), (3, 1), (5, 1)]);
        assert_eq!(cut(&events, Revision(9), 1000), (4, Revision(9)));
        assert_eq!(cut(&events, Revision(9), 100), (2, Revision(2)), "never within one");
        assert_eq!(cut(&events, Revision(9), 121), (3, Revision(3)));
        assert_eq!(cut(&[], Revision(9), 1), (0, Revision(9)));
    }
}
