//! Which key becomes which, what differs between two clusters, and how far a mirror is; pure.

use std::cmp::Ordering;

use bytes::Bytes;
use kvd_client::prefix_range;
use kvd_client::proto::mvccpb::KeyValue;

use crate::compat::quote;

/// Prefix of the keys in which destinations keep the progress of their mirrors. They are never copied.
const MARKS: &str = "kvctl/mirror/";

/// Maps keys with one prefix to keys with another one.
#[derive(Clone, Debug)]
pub(super) struct Mapping {
    from: String,
    to: String,
}

/// The progress of a mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Progress {
    /// The destination has every change up to this revision of the source. Zero while the first copy is incomplete.
    pub(super) copied: i64,
    /// The destination's revision before the mirror wrote to it. Older keys are not the mirror's.
    pub(super) since: i64,
}

/// The next step of a comparison, in which both sides are read in the order of their keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Both have the same.
    Same,
    /// The source's key is missing or different.
    Copy,
    /// The source does not have the destination's key.
    Delete,
    /// The source does not have the destination's key, which was there before the mirror.
    Leave,
    End,
}

impl Mapping {
    pub(super) fn new(from: String, to: String) -> Self {
        Self { from, to }
    }

    /// The key in the destination; `None` if it would be one of a mirror's marks.
    pub(super) fn copy_of(&self, key: &[u8]) -> Option<Bytes> {
        let rest = key.strip_prefix(self.from.as_bytes())?;
        let copy = [self.to.as_bytes(), rest].concat();
        (!is_mark(&copy)).then(|| copy.into())
    }

    /// First key and end of the source's range.
    pub(super) fn source(&self) -> (Bytes, Bytes) {
        prefix_range(self.from.clone())
    }

    /// First key and end of the destination's range.
    pub(super) fn destination(&self) -> (Bytes, Bytes) {
        prefix_range(self.to.clone())
    }

    /// Whether a copy in the same cluster would be copied again.
    pub(super) fn is_endless(&self) -> bool {
        overlap(&self.from, &self.to)
    }

    /// The key of the progress. It names the source's cluster and both prefixes in hexadecimal.
    pub(super) fn mark(&self, cluster: u64) -> String {
        let hex = |text: &str| quote::hex(text.as_bytes()).replace("\\x", "");
        format!("{MARKS}{cluster:016x}/{}/{}", hex(&self.from), hex(&self.to))
    }

    /// Whether another mirror, with this mark, writes to the same range.
    pub(super) fn shares(&self, mark: &[u8]) -> bool {
        let to = str::from_utf8(mark).ok().and_then(|mark| mark.rsplit_once('/'));
        let own = quote::hex(self.to.as_bytes()).replace("\\x", "");
        to.is_some_and(|(_, to)| overlap(to, &own))
    }
}

impl Progress {
    pub(super) fn parse(text: &[u8]) -> Option<Self> {
        let (copied, since) = str::from_utf8(text).ok()?.split_once(' ')?;
        Some(Self { copied: copied.parse().ok()?, since: since.parse().ok()? })
    }

    pub(super) fn text(self) -> String {
        format!("{} {}", self.copied, self.since)
    }
}

/// First key and end of the range of all marks.
pub(super) fn marks() -> (Bytes, Bytes) {
    prefix_range(MARKS)
}

pub(super) fn is_mark(key: &[u8]) -> bool {
    key.starts_with(MARKS.as_bytes())
}

/// Compares the next key of each side. `source` has the destination's key and lease already.
pub(super) fn step(source: Option<&KeyValue>, destination: Option<&KeyValue>, since: i64) -> Step {
    let order = match (source, destination) {
        (None, None) => return Step::End,
        (Some(_), None) => Ordering::Less,
        (None, Some(_)) => Ordering::Greater,
        (Some(source), Some(destination)) => source.key.cmp(&destination.key),
    };
    // The mirror's keys are written after `since`, so an older one is written again even if it is the same.
    let is_own = destination.is_some_and(|kv| kv.mod_revision > since);
    let content = |kv: Option<&KeyValue>| kv.map(|kv| (kv.value.clone(), kv.lease));
    match order {
        Ordering::Less => Step::Copy,
        Ordering::Equal if is_own && content(source) == content(destination) => Step::Same,
        Ordering::Equal => Step::Copy,
        Ordering::Greater if is_own => Step::Delete,
        Ordering::Greater => Step::Leave,
    }
}

/// Whether some key has both prefixes.
fn overlap(a: &str, b: &str) -> bool {
    a.starts_with(b) || b.starts_with(a)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mapping(from: &str, to: &str) -> Mapping {
        Mapping::new(from.to_owned(), to.to_owned())
    }

    fn kv(key: &str, value: &str, mod_revision: i64) -> KeyValue {
        let (key, value) = (key.to_owned().into(), value.to_owned().into());
        KeyValue { key, value, mod_revision, ..Default::default() }
    }

    #[test]
    fn a_prefix_is_replaced_once() {
        assert_eq!(mapping("a/", "b/").copy_of(b"a/a/x").unwrap(), "b/a/x");
        assert_eq!(mapping("", "b/").copy_of(b"x").unwrap(), "b/x");
        assert_eq!(mapping("a/", "").copy_of(b"a/x").unwrap(), "x");
        assert_eq!(mapping("a/", "").copy_of(b"x"), None);
        assert_eq!(mapping("", "").copy_of(b"kvctl/mirror/1"), None, "marks are not copied");
    }

    #[test]
    fn a_mark_tells_which_mirrors_share_keys() {
        let mark = mapping("a/", "b/").mark(15);
        assert_eq!(mark, "kvctl/mirror/000000000000000f/612f/622f");
        assert!(mapping("c/", "b/").shares(mark.as_bytes()));
        assert!(mapping("c/", "").shares(mark.as_bytes()));
        assert!(!mapping("c/", "c/").shares(mark.as_bytes()));
        assert!(mapping("c/", "c/").shares(mapping("", "").mark(1).as_bytes()));
    }

    #[test]
    fn progress_is_read_as_written() {
        let progress = Progress { copied: 7, since: 3 };
        assert_eq!(Progress::parse(progress.text().as_bytes()), Some(progress));
        assert_eq!(Progress::parse(b"7"), None);
    }

    #[test]
    fn a_comparison_deletes_only_what_the_mirror_wrote() {
        fn compare(source: Option<&KeyValue>, destination: Option<&KeyValue>) -> Step {
            step(source, destination, 5)
        }
        let (a, b) = (kv("a", "1", 9), kv("b", "1", 9));
        assert_eq!(compare(None, None), Step::End);
        assert_eq!(compare(Some(&a), Some(&a)), Step::Same);
        assert_eq!(compare(Some(&a), Some(&kv("a", "2", 9))), Step::Copy);
        assert_eq!(
            compare(Some(&a), Some(&kv("a", "1", 4))),
            Step::Copy,
            "it was not the mirror's"
        );
        assert_eq!(compare(Some(&a), Some(&b)), Step::Copy);
        assert_eq!(compare(Some(&b), Some(&a)), Step::Delete);
        assert_eq!(compare(None, Some(&a)), Step::Delete);
        assert_eq!(compare(None, Some(&kv("a", "1", 5))), Step::Leave);
        let leased = KeyValue { lease: 7, ..a.clone() };
        assert_eq!(compare(Some(&leased), Some(&a)), Step::Copy);
    }
}
