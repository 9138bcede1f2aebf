//! Checks a whole file.

use bytes::Buf as _;

use super::Db;
use super::bucket::Bucket;
use super::error::{Damage, ReadError};
use super::page::{Content, Page, Place};
use super::source::ReadAt;
use crate::bbolt::format::{FREELIST, HEADER_BYTES, LONG_FREELIST, NO_FREELIST};

/// Size of a page's id in the list of free pages.
const ID_BYTES: usize = size_of::<u64>();

/// Free pages whose ids are read at once.
const IDS_AT_ONCE: usize = 4 << 10;

/// How much a file contains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Buckets, with those inside others.
    pub buckets: u64,
    /// Keys with a value, in all buckets.
    pub keys: u64,
    /// Pages in use, with the meta pages and the list of free pages.
    pub used_pages: u64,
    /// Pages that the next transactions may use.
    pub free_pages: u64,
}

/// Reads all pages of a file.
pub(super) fn check<S: ReadAt>(db: &Db<S>) -> Result<Counts, ReadError> {
    let mut check = Check { seen: Pages::new(db.meta.pages), counts: Counts::default() };
    check.seen.add(0);
    check.seen.add(1);
    check.bucket(&db.root())?;
    let freelist = match db.meta.freelist {
        NO_FREELIST => None,
        id => Some(Page::read(db, &Place::File(id))?),
    };
    if let Some(page) = &freelist {
        check.mark(page)?;
    }
    let used_pages = check.seen.count;
    if let Some(page) = freelist {
        free_pages(&page, &mut check.seen)?;
        // Something referred to this page before it was damaged.
        if let Some(lost) = (0..db.meta.pages).find(|id| check.seen.add(*id)) {
            return Err(Damage::Lost.of(lost));
        }
    }
    // Without a list of free pages, bbolt takes all pages as free that are not in use.
    Ok(Counts { used_pages, free_pages: db.meta.pages - used_pages, ..check.counts })
}

struct Check {
    seen: Pages,
    counts: Counts,
}

impl Check {
    /// Checks a bucket and those inside it. The limit on the depth of pages also limits this recursion.
    fn bucket<S: ReadAt>(&mut self, bucket: &Bucket<'_, S>) -> Result<(), ReadError> {
        let mut walk = bucket.walk(&[]);
        while let Some(entry) = walk.next(|page| self.mark(page))? {
            match entry.content {
                Content::Bucket(value) => {
                    self.counts.buckets += 1;
                    self.bucket(&walk.bucket(&value)?)?;
                }
                _ => self.counts.keys += 1,
            }
        }
        Ok(())
    }

    fn mark<S: ReadAt>(&mut self, page: &Page<'_, S>) -> Result<(), ReadError> {
        let twice = page.ids().find(|id| !self.seen.add(*id));
        twice.map_or(Ok(()), |id| Err(Damage::UsedTwice.of(id)))
    }
}

/// Adds the pages that the freelist names.
fn free_pages<S: ReadAt>(page: &Page<'_, S>, seen: &mut Pages) -> Result<(), ReadError> {
    if page.header.kind != FREELIST {
        return Err(Damage::Kind(page.header.kind).of(page.id));
    }
    let (mut at, mut left) = (HEADER_BYTES as u64, u64::from(page.header.count));
    if page.header.count == LONG_FREELIST {
        left = page.bytes(at, ID_BYTES)?.get_u64_le();
        at += ID_BYTES as u64;
    }
    while left > 0 {
        let count = usize::try_from(left).map_or(IDS_AT_ONCE, |left| left.min(IDS_AT_ONCE));
        let mut ids = page.bytes(at, count * ID_BYTES)?;
        while ids.has_remaining() {
            let id = ids.get_u64_le();
            if !seen.add(id) {
                return Err(Damage::WronglyFree.of(id));
            }
        }
        at += (count * ID_BYTES) as u64;
        left -= count as u64;
    }
    Ok(())
}

/// A set of pages, with one bit for each page of the file.
struct Pages {
    bits: Vec<u8>,
    pages: u64,
    count: u64,
}

impl Pages {
    fn new(pages: u64) -> Self {
        let bytes = usize::try_from(pages.div_ceil(8)).unwrap_or(usize::MAX);
        Self { bits: vec![0; bytes], pages, count: 0 }
    }

    /// Adds a page. Returns whether it is a page of the file that was not yet in the set.
    fn add(&mut self, id: u64) -> bool {
        let byte = usize::try_from(id / 8).ok().and_then(|byte| self.bits.get_mut(byte));
        let Some(byte) = byte.filter(|_| id < self.pages) else { return false };
        let bit = 1 << (id % 8);
        let is_new = *byte & bit == 0;
        *byte |= bit;
        self.count += u64::from(is_new);
        is_new
    }
}
