//! Reads the keys of a range one after the other, page by page at one revision.

use std::collections::VecDeque;

use bytes::Bytes;
use kvd_client::proto::etcdserverpb::RangeRequest;
use kvd_client::proto::mvccpb::KeyValue;
use kvd_client::{Client, Error, Pages};

/// Keys that are read at once.
const PAGE_KEYS: u32 = 500;

pub(super) struct Cursor {
    pages: Pages,
    keys: VecDeque<KeyValue>,
    has_ended: bool,
}

impl Cursor {
    pub(super) fn new(client: &Client, (key, range_end): (Bytes, Bytes)) -> Self {
        let request = RangeRequest { key, range_end, ..Default::default() };
        let (keys, has_ended) = Default::default();
        Self { pages: client.pages(request, PAGE_KEYS), keys, has_ended }
    }

    /// The next page; empty after the last one. After an error, call it again.
    pub(super) async fn page(&mut self) -> Result<Vec<KeyValue>, Error> {
        Ok(self.pages.next().await?.unwrap_or_default())
    }

    /// Takes a page. `change` adapts a key, or leaves it out.
    pub(super) fn fill(
        &mut self,
        page: Vec<KeyValue>,
        mut change: impl FnMut(&mut KeyValue) -> Option<()>,
    ) {
        self.has_ended = page.is_empty();
        let kept = page.into_iter().filter_map(|mut kv| change(&mut kv).map(|()| kv));
        self.keys.extend(kept);
    }

    /// Whether another page is needed to know the next key.
    pub(super) fn needs_page(&self) -> bool {
        self.keys.is_empty() && !self.has_ended
    }

    pub(super) fn first(&self) -> Option<&KeyValue> {
        self.keys.front()
    }

    pub(super) fn take(&mut self) -> Option<KeyValue> {
        self.keys.pop_front()
    }

    /// The revision that is read.
    pub(super) fn revision(&self) -> i64 {
        self.pages.revision()
    }
}
