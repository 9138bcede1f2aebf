//! One page: its elements, checked against the format and against its parent.

use std::ops::Range;

use bytes::Bytes;

use super::Db;
use super::error::{Damage, ReadError};
use super::source::ReadAt;
use crate::bbolt::format::{
    BRANCH, ELEMENT_BYTES, Element, HEADER_BYTES, Header, IS_BUCKET, KEY_BYTES_MAX, LEAF, Target,
};

/// Where a page is.
#[derive(Clone, Debug)]
pub(super) enum Place {
    /// In the file, as the page with this number.
    File(u64),
    /// Inside a bucket's value, in the leaf with this number.
    Value(u64, Bytes),
}

/// A branch, leaf or freelist together with the pages that continue it.
pub(super) struct Page<'db, S> {
    db: &'db Db<S>,
    /// The page's number. For a page inside a value, the number of the leaf, for errors.
    pub(super) id: u64,
    pub(super) header: Header,
    /// Where the page begins in the file.
    offset: u64,
    /// Size with the pages that continue it.
    size: u64,
    /// The first page. The others are read where they are needed, so that values never fill the memory.
    head: Bytes,
    is_in_file: bool,
}

/// A key with its content.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) key: Bytes,
    pub(super) content: Content,
}

/// The page or the value that a key leads to.
#[derive(Clone, Debug)]
pub(super) enum Content {
    /// The page with all keys from this one up to the next.
    Child(Place),
    /// A value.
    Value(Value),
    /// A value that describes a bucket.
    Bucket(Value),
}

/// A value that may still have to be read.
#[derive(Clone, Debug)]
pub(super) enum Value {
    /// A part of a page in memory.
    Memory(Bytes),
    /// A part of the file.
    File { offset: u64, bytes: u32 },
}

/// The keys that a page may contain.
#[derive(Clone, Debug, Default)]
pub(super) struct KeyRange {
    /// The first possible key.
    pub(super) from: Bytes,
    /// The first key after the range, if there is one.
    pub(super) to: Option<Bytes>,
}

impl<'db, S: ReadAt> Page<'db, S> {
    /// Reads the first part of a page, and checks its header.
    pub(super) fn read(db: &'db Db<S>, place: &Place) -> Result<Self, ReadError> {
        match place {
            Place::File(id) => Self::in_file(db, *id),
            Place::Value(leaf, bytes) => Self::in_value(db, *leaf, bytes.clone()),
        }
    }

    fn in_file(db: &'db Db<S>, id: u64) -> Result<Self, ReadError> {
        // The first two pages are the meta pages.
        if !(2..db.meta.pages).contains(&id) {
            return Err(Damage::Outside.of(id));
        }
        let page_size = db.meta.page_size.bytes();
        let offset = id * page_size as u64;
        let head = db.read(offset, page_size)?;
        let header = head.first_chunk().map(Header::decode).ok_or(Damage::Outside.of(id))?;
        if header.id != id {
            return Err(Damage::Id(header.id).of(id));
        }
        let pages = 1 + u64::from(header.overflow);
        if pages > db.meta.pages - id {
            return Err(Damage::Overflow.of(id));
        }
        Ok(Self { db, id, header, offset, size: pages * page_size as u64, head, is_in_file: true })
    }

    fn in_value(db: &'db Db<S>, leaf: u64, head: Bytes) -> Result<Self, ReadError> {
        let header = head.first_chunk().map(Header::decode);
        let header = header.filter(|header| header.id == 0 && header.kind == LEAF);
        let header = header.ok_or(Damage::Bucket.of(leaf))?;
        let size = head.len() as u64;
        Ok(Self { db, id: leaf, header, offset: 0, size, head, is_in_file: false })
    }

    /// The numbers of the file's pages that this one consists of.
    pub(super) fn ids(&self) -> Range<u64> {
        let pages = if self.is_in_file { 1 + u64::from(self.header.overflow) } else { 0 };
        self.id..self.id + pages
    }

    /// Whether this is a branch, whose entries are pages.
    pub(super) fn is_branch(&self) -> bool {
        self.header.kind == BRANCH
    }

    /// The entries of a branch or leaf, which may only have keys of this range.
    pub(super) fn entries(&self, range: &KeyRange) -> Result<Vec<Entry>, ReadError> {
        let decode = match self.header.kind {
            BRANCH if self.header.count == 0 => return Err(Damage::Childless.of(self.id)),
            BRANCH => Element::of_branch,
            LEAF => Element::of_leaf,
            other => return Err(Damage::Kind(other).of(self.id)),
        };
        let count = usize::from(self.header.count);
        // bbolt continues a page only for few large keys or values, so the elements always fit into the first one.
        let table = self.head.get(HEADER_BYTES..HEADER_BYTES + count * ELEMENT_BYTES);
        let table = table.ok_or(Damage::Position.of(self.id))?;
        let mut entries: Vec<Entry> = Vec::with_capacity(count);
        let mut element_at = HEADER_BYTES as u64;
        // All versions of bbolt write the keys and values without gaps, so that a wrong length is noticed.
        let mut key_at = element_at + table.len() as u64;
        for element in table.as_chunks().0 {
            let (position, element) = decode(element);
            if element_at + u64::from(position) != key_at {
                return Err(Damage::Position.of(self.id));
            }
            let entry = self.entry(key_at, element)?;
            match entries.last() {
                Some(last) if entry.key <= last.key => return Err(Damage::Order.of(self.id)),
                None if entry.key < range.from => return Err(Damage::Misplaced.of(self.id)),
                _ => entries.push(entry),
            }
            element_at += ELEMENT_BYTES as u64;
            key_at += element.data_bytes();
        }
        // bbolt fills the rest with zeros. Anything else means that keys are missing or the last value is too short.
        let rest = usize::try_from(key_at).ok().and_then(|end| self.head.get(end..));
        if rest.is_some_and(|rest| !is_zero(rest)) {
            return Err(Damage::Rest.of(self.id));
        }
        let last = entries.last().map(|entry| &entry.key);
        if last.zip(range.to.as_ref()).is_some_and(|(last, to)| last >= to) {
            return Err(Damage::Misplaced.of(self.id));
        }
        Ok(entries)
    }

    fn entry(&self, key_at: u64, element: Element) -> Result<Entry, ReadError> {
        let key_bytes = element.key_bytes as usize;
        if !(1..=KEY_BYTES_MAX).contains(&key_bytes) {
            return Err(Damage::KeyLength(element.key_bytes).of(self.id));
        }
        let key = self.bytes(key_at, key_bytes)?;
        let content = match element.target {
            Target::Child(page) => Content::Child(Place::File(page)),
            Target::Value { flags, bytes } => {
                let value = self.value(key_at + u64::from(element.key_bytes), bytes)?;
                match flags {
                    0 => Content::Value(value),
                    // Larger buckets have pages of their own. The limit keeps damage from filling the memory.
                    IS_BUCKET if bytes as usize > self.db.meta.page_size.bytes() => {
                        return Err(Damage::Bucket.of(self.id));
                    }
                    IS_BUCKET => Content::Bucket(value),
                    unknown => return Err(Damage::Flags(unknown).of(self.id)),
                }
            }
        };
        Ok(Entry { key, content })
    }

    fn value(&self, at: u64, bytes: u32) -> Result<Value, ReadError> {
        let end = at + u64::from(bytes);
        if end <= self.head.len() as u64 {
            return Ok(Value::Memory(self.bytes(at, bytes as usize)?));
        }
        if end > self.size {
            return Err(Damage::Position.of(self.id));
        }
        Ok(Value::File { offset: self.offset + at, bytes })
    }

    /// Bytes of the page, which are read if they are not in memory.
    pub(super) fn bytes(&self, at: u64, length: usize) -> Result<Bytes, ReadError> {
        let end = at + length as u64;
        if end > self.size {
            return Err(Damage::Position.of(self.id));
        }
        match (usize::try_from(at), usize::try_from(end)) {
            (Ok(at), Ok(end)) if end <= self.head.len() => Ok(self.head.slice(at..end)),
            _ => self.db.read(self.offset + at, length),
        }
    }
}

fn is_zero(bytes: &[u8]) -> bool {
    const ZEROS: [u8; 1 << 10] = [0; 1 << 10];
    bytes.chunks(ZEROS.len()).all(|chunk| *chunk == ZEROS[..chunk.len()])
}
