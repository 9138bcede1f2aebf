//! Estimates which key prefixes get the most writes, with a fixed number of counters ("Space-Saving", Metwally et al.
//! 2005).
//!
//! A new prefix replaces the one with the lowest count and inherits that count. So counts are never too low, and too
//! high by at most the lowest count.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::registry::Registry;

/// Number of prefixes that are counted.
const COUNTED: usize = 64;

/// Number of prefixes that the metrics show.
const SHOWN: usize = 10;

/// One of this many writes is counted.
const SAMPLED: u32 = 16;

/// Maximum length of a prefix in bytes.
const PREFIX_BYTES_MAX: usize = 64;

/// Write counts of the busiest prefixes.
#[derive(Clone, Debug, Default)]
pub(super) struct HotPrefixes {
    writes: Arc<AtomicU32>,
    counts: Arc<Mutex<Vec<(Bytes, u64)>>>,
}

impl HotPrefixes {
    /// Records that a key was written or deleted.
    pub(super) fn written(&self, key: &Bytes) {
        if self.writes.fetch_add(1, Ordering::Relaxed).is_multiple_of(SAMPLED) {
            self.count(key, u64::from(SAMPLED));
        }
    }

    fn count(&self, key: &Bytes, writes: u64) {
        let prefix = prefix(key);
        let mut counts = self.lock();
        if let Some((_, count)) = counts.iter_mut().find(|(known, _)| known == prefix) {
            *count += writes;
        } else if counts.len() < COUNTED {
            counts.push((Bytes::copy_from_slice(prefix), writes));
        } else if let Some(least) = counts.iter_mut().min_by_key(|(_, count)| *count) {
            *least = (Bytes::copy_from_slice(prefix), least.1 + writes);
        }
    }

    /// The busiest prefixes, in descending order of writes.
    fn top(&self) -> Vec<(String, u64)> {
        let mut counts = self.lock().clone();
        counts.sort_by(|one, other| other.1.cmp(&one.1).then_with(|| one.0.cmp(&other.0)));
        counts.truncate(SHOWN);
        let shown = |(prefix, count): (Bytes, u64)| (prefix.escape_ascii().to_string(), count);
        counts.into_iter().map(shown).collect()
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register_collector(Box::new(self.clone()));
    }

    fn lock(&self) -> MutexGuard<'_, Vec<(Bytes, u64)>> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Collector for HotPrefixes {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let help = "Writes below the busiest prefixes, estimated from one write in 16";
        let counter = ConstCounter::new(0_u64);
        let mut family = encoder.encode_descriptor(
            "kvd_hot_prefix_writes",
            help,
            None,
            counter.metric_type(),
        )?;
        for (prefix, count) in self.top() {
            let label = [("prefix", prefix)];
            ConstCounter::new(count).encode(family.encode_family(&label)?)?;
        }
        Ok(())
    }
}

/// The prefix under which a key is counted: the first two parts of its path with their slashes, such as
/// `/registry/pods/`.
fn prefix(key: &[u8]) -> &[u8] {
    let slashes = key.iter().enumerate().skip(1).filter(|(_, byte)| **byte == b'/');
    let end = slashes.map(|(at, _)| at + 1).nth(1).or_else(|| {
        key.iter().enumerate().skip(1).find(|(_, byte)| **byte == b'/').map(|(at, _)| at + 1)
    });
    &key[..end.unwrap_or(key.len()).min(PREFIX_BYTES_MAX)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_are_two_parts_of_a_path() {
        let of = |key: &'static str| std::str::from_utf8(prefix(key.as_bytes())).unwrap();
        assert_eq!(of("/registry/pods/default/a"), "/registry/pods/");
        assert_eq!(of("/registry/pods"), "/registry/");
        assert_eq!(of("a/b/c/d"), "a/b/");
        assert_eq!(of("alone"), "alone");
        assert_eq!(of(""), "");
    }

    #[test]
    fn any_key_makes_one_short_line() {
        let (hot, mut registry) = (HotPrefixes::default(), Registry::default());
        hot.register(&mut registry);
        hot.count(&[b"\"} 1\n\x1b\xff\\".repeat(9), b"/a".repeat(40_000)].concat().into(), 1);
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        let lines: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        assert!(lines.len() == 1 && lines[0].len() < 6 * PREFIX_BYTES_MAX, "{text}");
        assert!(lines[0].contains(r#"{prefix="\\\"} 1\\n\\x1b\\xff\\\\"#), "{text}");
    }

    #[test]
    fn the_busiest_stay() {
        let hot = HotPrefixes::default();
        for round in 0..100 {
            hot.count(&Bytes::from_static(b"/busy/a/1"), 1);
            for other in 0..20 {
                hot.count(&Bytes::from(format!("/rare{}/x/", round * 20 + other)), 1);
            }
            hot.count(&Bytes::from_static(b"/busy/b/1"), 1);
        }
        let top = hot.top();
        assert_eq!(top.len(), SHOWN);
        for busy in ["/busy/a/", "/busy/b/"] {
            let count = top.iter().find(|(prefix, _)| prefix == busy).map(|(_, count)| *count);
            assert!(count.is_some_and(|count| count >= 100), "{top:?}");
        }
    }
}
