//! Finds the few steps that make a revision with many or large events; pure.
//!
//! A small request can delete a million keys, or copy large values. The new cluster has the same keys as the old one had
//! before that revision, so steps of about the request's size have the same effect there.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use kvd_client::proto::etcdserverpb::{DeleteRangeRequest, PutRequest};
use kvd_client::proto::migration::change::Step;
use kvd_client::proto::mvccpb::event::EventType;
use kvd_client::proto::mvccpb::{Event, KeyValue};

/// The smallest key. As the end of a range, it stands for all later keys.
pub(super) const FIRST_KEY: Bytes = Bytes::from_static(&[0]);

/// The step that makes exactly this event.
pub(super) fn step(event: &Event) -> Option<Step> {
    let KeyValue { key, value, lease, .. } = event.kv.clone()?;
    Some(match event.r#type() {
        EventType::Put => Step::Put(PutRequest { key, value, lease, ..Default::default() }),
        EventType::Delete => delete(key, Bytes::new()),
    })
}

fn delete(key: Bytes, range_end: Bytes) -> Step {
    Step::Delete(DeleteRangeRequest { key, range_end, ..Default::default() })
}

/// The end of a range whose last key is this one.
pub(super) fn end_after(key: &Bytes) -> Bytes {
    [key, &[0][..]].concat().into()
}

/// The fewest steps that make these events. `unchanged` has the keys that are put with the value that they had. `count`
/// tells the number of keys between a first key and an end, before the revision.
///
/// etcd refuses a transaction that puts a key within a range that it has deleted, unless the range has no end. The steps
/// keep that rule if the original request did.
pub(super) async fn steps<E>(
    events: &[Event],
    unchanged: &BTreeSet<Bytes>,
    count: impl AsyncFn(Bytes, Bytes) -> Result<i64, E>,
) -> Result<Vec<Step>, E> {
    let key = |event: &Event| event.kv.as_ref().map(|kv| kv.key.clone()).unwrap_or_default();
    let is_put = |event: &Event| event.r#type() == EventType::Put;
    let puts = events.iter().filter(|event| is_put(event)).map(key).collect();
    let (mut keys, mut steps) = (Keys { count, grown: BTreeMap::new(), puts }, Vec::new());
    let ascends = |a: &Event, b: &Event| !is_put(a) && !is_put(b) && key(a) < key(b);
    for run in events.chunk_by(ascends) {
        if let Some(Step::Put(put)) = step(&run[0]) {
            let is_created = run[0].kv.as_ref().is_some_and(|kv| kv.version == 1);
            *keys.grown.entry(put.key.clone()).or_default() += i64::from(is_created);
            steps.push(Step::Put(match !is_created && unchanged.contains(&put.key) {
                true => PutRequest { value: Bytes::new(), ignore_value: true, ..put },
                false => put,
            }));
            continue;
        }
        let run = Vec::from_iter(run.iter().map(key));
        let mut rest = &run[..];
        while !rest.is_empty() {
            let (deleted, step) = keys.delete_some(rest).await?;
            rest[..deleted].iter().for_each(|key| *keys.grown.entry(key.clone()).or_default() -= 1);
            steps.push(step);
            rest = &rest[deleted..];
        }
    }
    Ok(steps)
}

/// The keys in the middle of a revision.
struct Keys<F> {
    /// Counts keys before the revision.
    count: F,
    /// 1 for each key that the revision has created so far, and -1 for each that it has deleted.
    grown: BTreeMap<Bytes, i64>,
    /// All keys that the revision puts.
    puts: BTreeSet<Bytes>,
}

impl<E, F: AsyncFn(Bytes, Bytes) -> Result<i64, E>> Keys<F> {
    /// The step that deletes the most of these ascending keys from the first one on, and their number.
    async fn delete_some(&self, keys: &[Bytes]) -> Result<(usize, Step), E> {
        let (first, mut length) = (&keys[0], self.adjacent(keys).await?);
        if let Some(put) = self.puts.range::<Bytes, _>(first..=&keys[length - 1]).next() {
            if self.has_only(first, FIRST_KEY, length).await? {
                return Ok((length, delete(first.clone(), FIRST_KEY)));
            }
            length = keys.partition_point(|key| key < put).max(1);
        }
        let end = if length > 1 { end_after(&keys[length - 1]) } else { Bytes::new() };
        Ok((length, delete(first.clone(), end)))
    }

    /// The number of keys at the front that have no other key between them. A count takes as long as its range, so the
    /// search begins with short ones.
    async fn adjacent(&self, keys: &[Bytes]) -> Result<usize, E> {
        let (mut known, mut beyond) = (1, keys.len() + 1);
        while known + 1 < beyond {
            let tried = match beyond > keys.len() {
                true => keys.len().min(2 * known),
                false => known.midpoint(beyond),
            };
            match self.has_only(&keys[0], end_after(&keys[tried - 1]), tried).await? {
                true => known = tried,
                false => beyond = tried,
            }
        }
        Ok(known)
    }

    async fn has_only(&self, first: &Bytes, end: Bytes, keys: usize) -> Result<bool, E> {
        let bound = if end == FIRST_KEY { Bound::Unbounded } else { Bound::Excluded(&end) };
        let grown = self.grown.range::<Bytes, _>((Bound::Included(first), bound));
        let grown: i64 = grown.map(|(_, grown)| grown).sum();
        Ok(usize::try_from((self.count)(first.clone(), end).await? + grown) == Ok(keys))
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures_util::FutureExt as _;
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    fn within<'a>(keys: &'a BTreeSet<Bytes>, key: &'a Bytes, end: &'a Bytes) -> Vec<Bytes> {
        let has = |it: &&Bytes| *it == key || (*it > key && (*end == FIRST_KEY || *it < end));
        keys.iter().filter(has).cloned().collect()
    }

    fn events(mut keys: BTreeSet<Bytes>, steps: &[Step]) -> Vec<Event> {
        let mut events = Vec::new();
        let mut push = |kind: EventType, key, version| {
            let kv = Some(KeyValue { key, version, ..Default::default() });
            events.push(Event { r#type: kind.into(), kv, ..Default::default() });
        };
        for step in steps {
            match step {
                Step::Put(it) => {
                    push(EventType::Put, it.key.clone(), 2 - i64::from(keys.insert(it.key.clone())))
                }
                Step::Delete(it) => {
                    for key in within(&keys, &it.key, &it.range_end) {
                        keys.remove(&key);
                        push(EventType::Delete, key, 0);
                    }
                }
            }
        }
        events
    }

    /// Whether no range with an end, or single key, is deleted before a key in it is put.
    fn suits_etcd(steps: &[Step]) -> bool {
        steps.iter().enumerate().all(|(at, step)| {
            let Step::Put(put) = step else { return true };
            let key = BTreeSet::from([put.key.clone()]);
            steps[..at].iter().all(|before| match before {
                Step::Delete(it) => {
                    it.range_end == FIRST_KEY || within(&key, &it.key, &it.range_end).is_empty()
                }
                Step::Put(it) => it.key != put.key,
            })
        })
    }

    #[test]
    fn few_steps_make_the_same_events() {
        let mut rng = StdRng::seed_from_u64(1);
        let key = |rng: &mut StdRng| Bytes::from(format!("{:02}", rng.random_range(0..40)));
        for _ in 0..5_000 {
            let keys: BTreeSet<_> = (0..30).map(|_| key(&mut rng)).collect();
            let any = |_| match (key(&mut rng), key(&mut rng), rng.random_range(0..6)) {
                (key, _, 0) => delete(key, FIRST_KEY),
                (key, _, 1) => delete(key, Bytes::new()),
                (one, other, 2 | 3) => {
                    delete(one.clone().min(other.clone()), end_after(&one.max(other)))
                }
                (key, ..) => Step::Put(PutRequest { key, ..Default::default() }),
            };
            let request = Vec::from_iter((0..4).map(any));
            let made = events(keys.clone(), &request);
            let count =
                async |key, end| Ok::<_, Infallible>(within(&keys, &key, &end).len() as i64);
            let Ok(found) = steps(&made, &BTreeSet::new(), count).now_or_never().unwrap();
            assert_eq!(events(keys.clone(), &found), made, "{request:?} became {found:?}");
            // Each range is cut around each key that is put.
            let puts = request.iter().filter(|step| matches!(step, Step::Put(_))).count();
            let most = puts + (request.len() - puts) * (1 + 2 * puts);
            assert!(found.len() <= most, "{request:?} became {found:?}");
            assert!(suits_etcd(&found) || !suits_etcd(&request), "{request:?} became {found:?}");
        }
    }
}
