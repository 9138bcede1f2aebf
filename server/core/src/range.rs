//! Ranges of keys: etcd's end-of-range convention, parsed once, when a request arrives.

use bytes::{BufMut as _, Bytes, BytesMut};

/// A set of keys in byte order.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum KeyRange {
    /// Exactly one key.
    Key(Bytes),
    /// `start <= key < end`; empty when `end <= start`.
    Between {
        /// First key in the range.
        start: Bytes,
        /// First key after the range.
        end: Bytes,
    },
    /// This key and every key after it.
    From(Bytes),
}

impl KeyRange {
    /// A copy that does not keep the message in memory which this range is a part of.
    pub(crate) fn copied(&self) -> Self {
        let copy = |key: &Bytes| Bytes::copy_from_slice(key);
        match self {
            Self::Key(key) => Self::Key(copy(key)),
            Self::From(start) => Self::From(copy(start)),
            Self::Between { start, end } => Self::Between { start: copy(start), end: copy(end) },
        }
    }

    /// Bytes of its bounds.
    pub(crate) fn bytes(&self) -> u64 {
        let end = if let Self::Between { end, .. } = self { end.len() } else { 0 };
        (self.start().len() + end) as u64
    }

    /// Converts etcd's pair: no end means one key; an end of one zero byte means the key and all keys after it.
    pub fn new(key: Bytes, range_end: Bytes) -> Self {
        match range_end.as_ref() {
            [] => Self::Key(key),
            [0] => Self::From(key),
            _ => Self::Between { start: key, end: range_end },
        }
    }

    /// Every key.
    pub fn all() -> Self {
        Self::From(Bytes::new())
    }

    /// The first key that can be in the range.
    pub fn start(&self) -> &Bytes {
        match self {
            Self::Key(key) | Self::From(key) => key,
            Self::Between { start, .. } => start,
        }
    }

    /// Whether the range contains the key.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            Self::Key(only) => only.as_ref() == key,
            Self::Between { start, end } => start.as_ref() <= key && key < end.as_ref(),
            Self::From(start) => start.as_ref() <= key,
        }
    }

    /// Whether the range can't contain any key.
    pub fn is_empty(&self) -> bool {
        matches!(self, Self::Between { start, end } if end <= start)
    }
}

/// The first key after a range; a range without end comes after all others.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum End {
    At(Bytes),
    Open,
}

impl End {
    /// An empty range counts as its first key, as it does in a request.
    pub(crate) fn of(range: &KeyRange) -> Self {
        match range {
            KeyRange::From(_) => Self::Open,
            KeyRange::Between { end, .. } if !range.is_empty() => Self::At(end.clone()),
            KeyRange::Key(_) | KeyRange::Between { .. } => Self::At(key_after(range.start())),
        }
    }

    pub(crate) fn is_after(&self, key: &[u8]) -> bool {
        match self {
            Self::At(end) => key < &end[..],
            Self::Open => true,
        }
    }
}

/// The smallest key after this one.
pub fn key_after(key: &[u8]) -> Bytes {
    let mut next = BytesMut::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.put_u8(0);
    next.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(key: &'static str, end: &'static str) -> KeyRange {
        KeyRange::new(Bytes::from_static(key.as_bytes()), Bytes::from_static(end.as_bytes()))
    }

    #[test]
    fn ends_follow_etcds_convention() {
        assert!(range("a", "").contains(b"a") && !range("a", "").contains(b"aa"));
        assert!(range("a", "c").contains(b"bz") && !range("a", "c").contains(b"c"));
        assert!(range("b", "\0").contains(b"\xff\xff") && !range("b", "\0").contains(b"a"));
        assert!(range("b", "a").is_empty() && !range("b", "a").contains(b"b"));
        assert!(KeyRange::all().contains(b"\0"));
    }
}
