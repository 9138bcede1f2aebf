//! Describes a range of keys to a person before it is deleted.

use bytes::Bytes;
use kvd_client::proto::etcdserverpb::{DeleteRangeRequest, RangeRequest};
use kvd_client::{Client, Error, FROM_KEY, prefix_end};

use crate::output::shell;

/// The number of keys that are shown.
const SHOWN: u8 = 5;

/// The keys in a range: how many there are, and the first ones.
pub(super) struct Affected {
    pub(super) count: i64,
    first: Vec<Bytes>,
}

impl Affected {
    pub(super) async fn read(client: &Client, range: &DeleteRangeRequest) -> Result<Self, Error> {
        let request = RangeRequest {
            key: range.key.clone(),
            range_end: range.range_end.clone(),
            limit: i64::from(SHOWN),
            keys_only: true,
            ..Default::default()
        };
        let found = client.range(request).await?;
        Ok(Self { count: found.count, first: found.kvs.into_iter().map(|kv| kv.key).collect() })
    }

    /// For example `3 keys with the prefix /app/`, and the first keys in lines of their own.
    pub(super) fn describe(&self, range: &DeleteRangeRequest) -> String {
        let scope = scope(&range.key, &range.range_end);
        let keys = if self.count == 1 { "key" } else { "keys" };
        format!("{} {keys}{scope}{}", self.count, self.list())
    }

    /// The first keys, each in a line of its own.
    pub(super) fn list(&self) -> String {
        list(&self.first, self.count)
    }
}

/// The first of `count` keys, each in a line of its own.
pub(super) fn list(keys: &[Bytes], count: i64) -> String {
    let shown = keys.iter().take(usize::from(SHOWN));
    let lines: String = shown.clone().map(|key| format!("\n  {}", shell::word(key))).collect();
    match count - shown.len() as i64 {
        0 => lines,
        more => format!("{lines}\n  and {more} more"),
    }
}

/// Which keys a range holds. Says it clearly if these are all keys.
fn scope(key: &Bytes, end: &Bytes) -> String {
    let (from, to) = (shell::word(key), shell::word(end));
    match &end[..] {
        b"" => String::new(),
        b"\0" if &key[..] == b"\0" => {
            ", THE WHOLE KEY SPACE: an empty prefix or first key means every key of the cluster"
                .to_owned()
        }
        _ if *end == prefix_end(key) => format!(" with the prefix {from}"),
        _ if *end == FROM_KEY => format!(" from {from} to the end of the key space"),
        _ => format!(" from {from} up to, but not including, {to}"),
    }
}

/// The longest prefix that all keys of the range have.
pub(super) fn common_prefix(key: &Bytes, end: &Bytes) -> Bytes {
    if *end == FROM_KEY {
        return Bytes::new();
    }
    if end.is_empty() || *end == prefix_end(key) {
        return key.clone();
    }
    let same = key.iter().zip(end.iter()).take_while(|(one, other)| one == other);
    key.slice(..same.count())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn described(key: &'static str, end: Bytes) -> String {
        let range = DeleteRangeRequest { key: key.into(), range_end: end, prev_kv: false };
        Affected { count: 7, first: vec!["a1".into(), "a 2".into()] }.describe(&range)
    }

    #[test]
    fn a_range_is_described_as_it_was_meant() {
        let first = "\n  a1\n  'a 2'\n  and 5 more";
        let all = described("\0", FROM_KEY);
        assert!(all.starts_with("7 keys, THE WHOLE KEY SPACE") && all.ends_with(first), "{all}");
        assert_eq!(described("a", "b".into()), format!("7 keys with the prefix a{first}"));
        assert!(described("a", "c".into()).contains("from a up to, but not including, c"));
        assert!(described("a", FROM_KEY).contains("from a to the end"));
    }

    #[test]
    fn the_common_prefix_covers_the_range() {
        let of = |key: &'static str, end: &'static str| common_prefix(&key.into(), &end.into());
        assert_eq!(of("/a/", "/a0"), "/a/", "a prefix");
        assert_eq!(of("/a/x", ""), "/a/x", "one key");
        assert_eq!(of("/a/x", "/a/z"), "/a/");
        assert_eq!(of("\0", "\0"), "");
        assert_eq!(of("k", "\0"), "");
    }
}
