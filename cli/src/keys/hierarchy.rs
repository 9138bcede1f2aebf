//! Keys as a hierarchy: a separator divides each key into parts, and a *folder* is the common beginning of several keys,
//! up to and including a separator. The store knows no folders.
//!
//! This module needs no connection: it makes requests and reads their responses.

use std::ffi::OsString;

use bytes::Bytes;
use clap::Args;
use kvd_client::proto::etcdserverpb::{RangeRequest, RangeResponse};
use kvd_client::{FROM_KEY, prefix_end, prefix_range};

use crate::command::bytes_of;
use crate::failure::Failure;

/// Numbers of keys in the first request, and the maximum. Each request asks for twice as many as the last one: the
/// first ones are cheap, and later ones reach over many small folders. A request that ends in a large folder reads the
/// rest in vain.
const PAGE_MIN: u32 = 16;
const PAGE_MAX: u32 = 1000;

/// The size of a response that the next request aims at.
const PAGE_BYTES: u64 = 4 << 20;

/// Maximum number of folders that a key is in, below the root. Further separators are part of the key's last name.
/// `tree` indents each level and `du` prints each folder's whole name, so without a limit their output would grow with
/// the square of a key's length.
const LEVELS_MAX: usize = 64;

/// The part of the hierarchy that a command is about.
#[derive(Args)]
pub(super) struct Below {
    /// Only the keys in this directory; a separator is added if it is missing
    #[arg(value_name = "PREFIX")]
    prefix: Option<OsString>,
    /// Text between the parts of a key; only the first 64 levels are told apart
    #[arg(long, value_name = "TEXT", default_value = "/")]
    separator: OsString,
}

/// The folder that all keys are in, which may be the whole store.
pub(super) struct Hierarchy {
    pub(super) root: Bytes,
    separator: Bytes,
}

/// A key, or a folder with everything in it.
#[derive(Debug, PartialEq)]
pub(super) struct Entry {
    pub(super) key: Bytes,
    pub(super) is_folder: bool,
}

impl Below {
    #[cfg(test)]
    pub(super) fn at(prefix: &str) -> Self {
        Self { prefix: Some(prefix.into()), separator: "/".into() }
    }

    pub(super) fn hierarchy(&self) -> Result<Hierarchy, Failure> {
        let separator = bytes_of(&self.separator);
        if separator.is_empty() {
            return Err(Failure::bad_args("--separator must not be empty"));
        }
        let mut root = self.prefix.as_ref().map(bytes_of).unwrap_or_default();
        if !root.is_empty() && !root.ends_with(&separator) {
            root = [root, separator.clone()].concat().into();
        }
        Ok(Hierarchy { root, separator })
    }
}

impl Hierarchy {
    /// All keys in the root folder.
    pub(super) fn range(&self) -> (Bytes, Bytes) {
        prefix_range(self.root.clone())
    }

    /// The lengths of the folders that a key is in, from the outermost one below the root. Separators at the beginning
    /// of a part belong to it, so that `/a/b` is in the folder `/a/`, not in `/`.
    pub(super) fn folders<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = usize> + 'a {
        let separator = &*self.separator;
        let mut end = self.root.len();
        std::iter::from_fn(move || {
            while key[end..].starts_with(separator) {
                end += separator.len();
            }
            let mut windows = key[end..].windows(separator.len());
            end += windows.position(|window| window == separator)? + separator.len();
            Some(end)
        })
        .take(LEVELS_MAX)
    }
}

/// The number of keys in the next request, from the size of the last response.
pub(super) fn next_limit(limit: u32, bytes: u64) -> u32 {
    let wanted = u64::from(limit) * PAGE_BYTES / bytes.max(1);
    let most = PAGE_MAX.min(limit.saturating_mul(2));
    u32::try_from(wanted).unwrap_or(most).clamp(1, most)
}

/// A listing in progress. It skips the inside of the folders at the lowest level.
pub(super) struct Listing<'a> {
    hierarchy: &'a Hierarchy,
    /// Number of levels, at least one.
    depth: usize,
    next: Option<RangeRequest>,
    /// The last folder that was listed without its inside.
    closed: Option<Bytes>,
}

impl<'a> Listing<'a> {
    pub(super) fn new(hierarchy: &'a Hierarchy, depth: usize) -> Self {
        let (key, range_end) = hierarchy.range();
        let request = RangeRequest { key, range_end, ..Default::default() };
        let next = RangeRequest { limit: PAGE_MIN.into(), keys_only: true, ..request };
        Self { hierarchy, depth: depth.max(1), next: Some(next), closed: None }
    }

    /// The next request; `None` when the listing is complete.
    pub(super) fn request(&self) -> Option<RangeRequest> {
        self.next.clone()
    }

    /// The entries that the response to the last request adds.
    pub(super) fn take(&mut self, response: RangeResponse) -> Vec<Entry> {
        let mut entries = Vec::new();
        for kv in &response.kvs {
            if self.closed.as_ref().is_some_and(|folder| kv.key.starts_with(folder)) {
                continue;
            }
            let folder = self.hierarchy.folders(&kv.key).nth(self.depth - 1);
            let key = folder.map_or_else(|| kv.key.clone(), |length| kv.key.slice(..length));
            self.closed = folder.map(|_| key.clone());
            entries.push(Entry { key, is_folder: folder.is_some() });
        }
        let last = response.kvs.last().filter(|_| response.more);
        let key = last.and_then(|last| match &self.closed {
            Some(folder) => Some(prefix_end(folder)).filter(|end| end != &FROM_KEY),
            None => Some([&last.key, [0].as_slice()].concat().into()),
        });
        // All requests read the same revision.
        let revision = response.header.unwrap_or_default().revision;
        self.next = self.next.take().zip(key).map(|(request, key)| {
            let revision = if request.revision == 0 { revision } else { request.revision };
            let bytes = response.kvs.iter().map(|kv| kv.key.len() as u64).sum();
            let limit = next_limit(u32::try_from(request.limit).unwrap_or(PAGE_MAX), bytes).into();
            RangeRequest { key, revision, limit, ..request }
        });
        entries
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use kvd_client::proto::mvccpb::KeyValue;
    use proptest::prelude::*;

    use super::*;

    fn hierarchy(root: &str, separator: &str) -> Hierarchy {
        let below = Below { prefix: Some(root.into()), separator: separator.into() };
        below.hierarchy().unwrap()
    }

    /// Lists the keys of a store, and returns the number of keys that were read for that.
    fn list(store: &BTreeSet<Vec<u8>>, hierarchy: &Hierarchy, depth: usize) -> (Vec<Entry>, usize) {
        let mut listing = Listing::new(hierarchy, depth);
        let (mut entries, mut read) = (Vec::new(), 0);
        while let Some(request) = listing.request() {
            let limit = usize::try_from(request.limit).unwrap();
            let is_before_end = |key: &&Vec<u8>| {
                request.range_end == FROM_KEY || key.as_slice() < &*request.range_end
            };
            let mut found = store.range(request.key.to_vec()..).take_while(is_before_end);
            let pair = |key: &Vec<u8>| KeyValue { key: key.clone().into(), ..Default::default() };
            let kvs: Vec<_> = found.by_ref().take(limit).map(pair).collect();
            read += kvs.len();
            let more = found.next().is_some();
            entries.extend(listing.take(RangeResponse { kvs, more, ..Default::default() }));
        }
        (entries, read)
    }

    fn store(keys: impl IntoIterator<Item = String>) -> BTreeSet<Vec<u8>> {
        keys.into_iter().map(String::into_bytes).collect()
    }

    fn names(entries: &[Entry]) -> Vec<&str> {
        entries.iter().map(|entry| str::from_utf8(&entry.key).unwrap()).collect()
    }

    #[test]
    fn folders_end_with_a_separator() {
        let keys = ["/a", "/a/b", "/a/b/c", "/a/b/d", "/a/e", "/a//f/g", "/b", "c/d", "c/"];
        let keys = store(keys.map(str::to_owned));
        let listed = |root, depth| list(&keys, &hierarchy(root, "/"), depth).0;
        assert_eq!(names(&listed("", 1)), ["/a", "/a/", "/b", "c/"]);
        assert_eq!(names(&listed("/a", 1)), ["/a//f/", "/a/b", "/a/b/", "/a/e"]);
        assert_eq!(names(&listed("/a/", 2)), ["/a//f/g", "/a/b", "/a/b/c", "/a/b/d", "/a/e"]);
        assert!(listed("/none", 1).is_empty());
        let keys = store(["x::1", "x::2", "y:1"].map(str::to_owned));
        assert_eq!(names(&list(&keys, &hierarchy("", "::"), 1).0), ["x::", "y:1"]);
    }

    #[test]
    fn the_inside_of_a_large_folder_is_not_read() {
        let inside = (0..100_000).map(|at| format!("b/{at}"));
        let keys = store(inside.chain(["a/1".to_owned(), "c".to_owned(), "d/1".to_owned()]));
        let (entries, read) = list(&keys, &hierarchy("", "/"), 1);
        assert_eq!(names(&entries), ["a/", "b/", "c", "d/"]);
        assert!(read < 100, "{read} keys");
    }

    #[test]
    fn pages_grow_slowly_and_shrink_at_once() {
        assert_eq!(next_limit(100, 1000), 200);
        assert_eq!(next_limit(800, 1000), PAGE_MAX);
        assert_eq!(next_limit(1000, 100 * PAGE_BYTES), 10);
        assert_eq!(next_limit(1, 100 * PAGE_BYTES), 1);
        assert_eq!(next_limit(1, 0), 2);
    }

    #[test]
    fn an_empty_separator_is_refused() {
        let below = Below { prefix: None, separator: OsString::new() };
        assert!(below.hierarchy().is_err());
    }

    proptest! {
        /// The requests skip keys, but no entry.
        #[test]
        fn a_listing_is_complete(
            keys in prop::collection::btree_set("[ab/\u{ff}]{1,6}", 0..200),
            root in "[a/]{0,2}",
            depth in 1_usize..4,
        ) {
            let (keys, hierarchy) = (store(keys), hierarchy(&root, "/"));
            let mut expected: Vec<Vec<u8>> = Vec::new();
            for key in keys.iter().filter(|key| key.starts_with(&hierarchy.root)) {
                let length = hierarchy.folders(key).nth(depth - 1).unwrap_or(key.len());
                if expected.last().is_none_or(|last| *last != key[..length]) {
                    expected.push(key[..length].to_vec());
                }
            }
            let (entries, _) = list(&keys, &hierarchy, depth);
            let entries: Vec<Vec<u8>> = entries.iter().map(|entry| entry.key.to_vec()).collect();
            prop_assert_eq!(entries, expected);
        }
    }
}
