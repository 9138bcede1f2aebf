//! Visits the keys of one bucket in order.

use std::vec;

use super::Db;
use super::bucket::Bucket;
use super::error::{Damage, ReadError};
use super::page::{Content, Entry, KeyRange, Page, Place, Value};
use super::source::ReadAt;

/// The most pages on the way from the file's root to a key, through all buckets. Real files need far fewer, because
/// each level multiplies the number of keys. The limit ends a walk through pages that form a cycle.
const DEPTH_MAX: u64 = 100;

/// A position in a bucket. It holds the pages from the bucket's root to the current leaf.
#[derive(Debug)]
pub(super) struct Walk<'db, S> {
    pub(super) db: &'db Db<S>,
    /// Earlier keys are skipped.
    start: Vec<u8>,
    /// Number of pages above the bucket's root page.
    depth: usize,
    path: Vec<Level>,
}

/// The entries of a page that are still to come.
#[derive(Debug)]
struct Level {
    page: u64,
    entries: vec::IntoIter<Entry>,
    range: KeyRange,
}

impl<'db, S: ReadAt> Walk<'db, S> {
    /// A walk through the bucket with this root page. No page is read before the first step.
    pub(super) fn new(db: &'db Db<S>, root: Place, depth: usize, start: &[u8]) -> Self {
        let range = KeyRange::default();
        let root = Entry { key: range.from.clone(), content: Content::Child(root) };
        let path = vec![Level { page: 0, entries: vec![root].into_iter(), range }];
        Self { db, start: start.to_vec(), depth, path }
    }

    /// The next value or bucket. Shows each page to `visit` before it reads the page's entries.
    pub(super) fn next(
        &mut self,
        mut visit: impl FnMut(&Page<'db, S>) -> Result<(), ReadError>,
    ) -> Result<Option<Entry>, ReadError> {
        while let Some(level) = self.path.last_mut() {
            let Some(entry) = level.entries.next() else {
                self.path.pop();
                continue;
            };
            let place = match entry.content {
                Content::Child(place) => place,
                // The file's root contains nothing but buckets.
                Content::Value(_) if self.depth == 0 => return Err(Damage::Flags(0).of(level.page)),
                _ => return Ok(Some(entry)),
            };
            let next = level.entries.as_slice().first();
            let to = next.map_or_else(|| level.range.to.clone(), |next| Some(next.key.clone()));
            let page = Page::read(self.db, &place)?;
            visit(&page)?;
            self.enter(&page, KeyRange { from: entry.key, to })?;
        }
        Ok(None)
    }

    fn enter(&mut self, page: &Page<'db, S>, range: KeyRange) -> Result<(), ReadError> {
        // Without a cycle, the way to a page has no more pages than the file.
        if (self.depth + self.path.len()) as u64 > DEPTH_MAX.min(self.db.meta.pages) {
            return Err(Damage::Depth.of(page.id));
        }
        let mut entries = page.entries(&range)?;
        let skipped = if page.is_branch() {
            // The last child that begins at or before the start can contain it.
            entries.partition_point(|entry| entry.key <= self.start).saturating_sub(1)
        } else {
            entries.partition_point(|entry| entry.key < self.start)
        };
        entries.drain(..skipped);
        self.path.push(Level { page: page.id, entries: entries.into_iter(), range });
        Ok(())
    }

    /// The bucket that a value of the last step describes.
    pub(super) fn bucket(&self, value: &Value) -> Result<Bucket<'db, S>, ReadError> {
        let leaf = self.path.last().map_or(0, |level| level.page);
        Bucket::decode(self.db, self.db.value(value)?, leaf, self.depth + self.path.len())
    }

    /// Makes a result an iterator's item. The walk ends with the first error, because the keys behind it would follow a
    /// gap.
    pub(super) fn item<T>(
        &mut self,
        result: Result<Option<T>, ReadError>,
    ) -> Option<Result<T, ReadError>> {
        if result.is_err() {
            self.path.clear();
        }
        result.transpose()
    }
}
