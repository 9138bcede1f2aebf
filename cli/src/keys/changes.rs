//! The keys that differ between two revisions. Both are read in pages, without values, so that memory is bounded.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use kvd_client::proto::etcdserverpb::{RangeRequest, WatchCreateRequest};
use kvd_client::proto::mvccpb::KeyValue;
use kvd_client::{Client, Error, EtcdError, Pages, Update};
use tokio::time::timeout;

use crate::compat::name::Name;
use crate::failure::Failure;
use crate::output::progress::Progress;

/// How long a member may take to say where history begins. It says nothing if it has not compacted yet.
const ANSWER: Duration = Duration::from_secs(1);

/// Number of keys in a page.
const PAGE: u32 = 1000;

/// A key before and after; at least one of them exists. Neither has a value.
#[derive(Debug, PartialEq)]
pub(super) struct Change {
    pub(super) before: Option<KeyValue>,
    pub(super) after: Option<KeyValue>,
}

/// The changes between two revisions, in the order of the keys.
pub(super) struct Changes {
    client: Client,
    before: Side,
    after: Side,
    progress: Progress,
    /// Number of keys read.
    read: usize,
}

/// The keys at one revision.
struct Side {
    pages: Pages,
    page: VecDeque<KeyValue>,
}

impl Changes {
    /// Revision 0 is the present one.
    pub(super) fn new(
        called: Name,
        client: &Client,
        range: &(Bytes, Bytes),
        before: i64,
        after: i64,
    ) -> Self {
        let side = |revision| {
            let (key, range_end) = range.clone();
            let request =
                RangeRequest { key, range_end, revision, keys_only: true, ..Default::default() };
            Side { pages: client.pages(request, PAGE), page: VecDeque::new() }
        };
        let progress = Progress::new(called, "comparing keys");
        Self { client: client.clone(), before: side(before), after: side(after), progress, read: 0 }
    }

    /// The next change; `None` after the last.
    pub(super) async fn next(&mut self) -> Result<Option<Change>, Failure> {
        loop {
            for side in [&mut self.before, &mut self.after] {
                match side.fill().await {
                    Ok(0) => {}
                    Ok(read) => {
                        self.read += read;
                        self.progress.says(&format!("comparing keys, {} so far", self.read));
                    }
                    Err(error) => {
                        return Err(explained(&self.client, side.pages.revision(), error).await);
                    }
                }
            }
            if self.before.page.is_empty() && self.after.page.is_empty() {
                return Ok(None);
            }
            if let Some(change) = take(&mut self.before.page, &mut self.after.page) {
                return Ok(Some(change));
            }
        }
    }
}

impl Side {
    /// Reads the next page if the last one is used up. Returns its number of keys.
    async fn fill(&mut self) -> Result<usize, Error> {
        if !self.page.is_empty() {
            return Ok(0);
        }
        self.page = self.pages.next().await?.unwrap_or_default().into();
        Ok(self.page.len())
    }
}

/// Takes the first key off the two sides. Returns it if it differs. An empty side has no more keys.
fn take(before: &mut VecDeque<KeyValue>, after: &mut VecDeque<KeyValue>) -> Option<Change> {
    let order = match (before.front(), after.front()) {
        (Some(before), Some(after)) => before.key.cmp(&after.key),
        (Some(_), None) => Ordering::Less,
        (None, _) => Ordering::Greater,
    };
    let before = if order.is_le() { before.pop_front() } else { None };
    let after = if order.is_ge() { after.pop_front() } else { None };
    let written = |kv: &Option<KeyValue>| kv.as_ref().map(|kv| kv.mod_revision);
    (written(&before) != written(&after)).then_some(Change { before, after })
}

/// The failure to read at a revision. If the revision is compacted, the failure names the oldest one that is not.
pub(super) async fn explained(client: &Client, revision: i64, error: Error) -> Failure {
    if !matches!(error, Error::Etcd(EtcdError::Compacted)) {
        return error.into();
    }
    let failure = Failure::from(error);
    // A read does not say where history begins, but a watch does.
    let key = Bytes::from_static(&[0]);
    let request = WatchCreateRequest { key, start_revision: revision, ..Default::default() };
    let Ok(mut watch) = client.watch(request).await else { return failure };
    match timeout(ANSWER, watch.next()).await {
        Ok(Some(Ok(Update::Resync { compacted }))) => Failure::error(format!(
            "revision {revision} is compacted; the oldest one that can be read is {compacted}"
        )),
        _ => failure,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn side(keys: &[(&'static str, i64)]) -> VecDeque<KeyValue> {
        let pair = |&(key, mod_revision): &(&'static str, i64)| KeyValue {
            key: key.into(),
            mod_revision,
            ..KeyValue::default()
        };
        keys.iter().map(pair).collect()
    }

    #[test]
    fn only_differences_are_changes() {
        let mut before = side(&[("a", 1), ("b", 2), ("c", 3), ("e", 4)]);
        let mut after = side(&[("b", 2), ("c", 9), ("d", 8), ("f", 7)]);
        let mut changes = Vec::new();
        while !before.is_empty() || !after.is_empty() {
            if let Some(Change { before, after }) = take(&mut before, &mut after) {
                let plain = |kv: Option<KeyValue>| kv.map(|kv| (kv.key, kv.mod_revision));
                changes.push((plain(before), plain(after)));
            }
        }
        let kv = |key: &'static str, revision| Some((Bytes::from(key), revision));
        let expected = [
            (kv("a", 1), None),
            (kv("c", 3), kv("c", 9)),
            (None, kv("d", 8)),
            (kv("e", 4), None),
            (None, kv("f", 7)),
        ];
        assert_eq!(changes, expected);
    }
}
