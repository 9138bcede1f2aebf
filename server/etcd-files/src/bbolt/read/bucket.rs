//! Buckets, their values, and the buckets inside them.

use bytes::{Buf as _, Bytes};

use super::Db;
use super::error::{Damage, ReadError};
use super::page::{Content, Place};
use super::source::ReadAt;
use super::walk::Walk;
use crate::bbolt::format::BUCKET_BYTES;

/// A bucket of an open file.
#[derive(Debug)]
pub struct Bucket<'db, S> {
    db: &'db Db<S>,
    root: Place,
    /// Number of pages on the way from the file's root to this bucket.
    depth: usize,
}

impl<'db, S: ReadAt> Bucket<'db, S> {
    pub(super) fn new(db: &'db Db<S>, root: Place, depth: usize) -> Self {
        Self { db, root, depth }
    }

    /// Reads the value that describes a bucket, in this leaf.
    pub(super) fn decode(
        db: &'db Db<S>,
        mut value: Bytes,
        leaf: u64,
        depth: usize,
    ) -> Result<Self, ReadError> {
        if value.len() < BUCKET_BYTES {
            return Err(Damage::Bucket.of(leaf));
        }
        let (root, _sequence) = (value.get_u64_le(), value.get_u64_le());
        let root = if root == 0 { Place::Value(leaf, value) } else { Place::File(root) };
        Ok(Self::new(db, root, depth))
    }

    /// The value of a key; `None` if there is none or if the key names a bucket.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        match self.walk(key).next(|_page| Ok(()))? {
            Some(entry) if entry.key == key => match entry.content {
                Content::Value(value) => self.db.value(&value).map(Some),
                _ => Ok(None),
            },
            _ => Ok(None),
        }
    }

    /// The bucket with this name inside this one; `None` if there is none or if the name is a key.
    pub fn bucket(&self, name: &[u8]) -> Result<Option<Self>, ReadError> {
        let mut walk = self.walk(name);
        match walk.next(|_page| Ok(()))? {
            Some(entry) if entry.key == name => match entry.content {
                Content::Bucket(value) => walk.bucket(&value).map(Some),
                _ => Ok(None),
            },
            _ => Ok(None),
        }
    }

    /// All keys and values in order, without the buckets.
    #[must_use]
    pub fn entries(&self) -> Entries<'db, S> {
        self.entries_from(&[])
    }

    /// Like `entries`, beginning with the first key that is not less than `start`.
    #[must_use]
    pub fn entries_from(&self, start: &[u8]) -> Entries<'db, S> {
        Entries { walk: self.walk(start) }
    }

    /// The buckets inside this one with their names, in order.
    #[must_use]
    pub fn buckets(&self) -> Buckets<'db, S> {
        Buckets { walk: self.walk(&[]) }
    }

    pub(super) fn walk(&self, start: &[u8]) -> Walk<'db, S> {
        Walk::new(self.db, self.root.clone(), self.depth, start)
    }
}

/// Iterates over the keys and values of a bucket, and ends after the first error. Keys and small values are slices of
/// their page: copy what you keep for long, or it keeps the whole page in memory.
#[derive(Debug)]
pub struct Entries<'db, S> {
    walk: Walk<'db, S>,
}

impl<S: ReadAt> Entries<'_, S> {
    fn step(&mut self) -> Result<Option<(Bytes, Bytes)>, ReadError> {
        while let Some(entry) = self.walk.next(|_page| Ok(()))? {
            if let Content::Value(value) = entry.content {
                return Ok(Some((entry.key, self.walk.db.value(&value)?)));
            }
        }
        Ok(None)
    }
}

impl<S: ReadAt> Iterator for Entries<'_, S> {
    type Item = Result<(Bytes, Bytes), ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        let result = self.step();
        self.walk.item(result)
    }
}

/// Iterates over the buckets inside a bucket, and ends after the first error.
#[derive(Debug)]
pub struct Buckets<'db, S> {
    walk: Walk<'db, S>,
}

impl<'db, S: ReadAt> Buckets<'db, S> {
    fn step(&mut self) -> Result<Option<(Bytes, Bucket<'db, S>)>, ReadError> {
        while let Some(entry) = self.walk.next(|_page| Ok(()))? {
            if let Content::Bucket(value) = entry.content {
                return Ok(Some((entry.key, self.walk.bucket(&value)?)));
            }
        }
        Ok(None)
    }
}

impl<'db, S: ReadAt> Iterator for Buckets<'db, S> {
    type Item = Result<(Bytes, Bucket<'db, S>), ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        let result = self.step();
        self.walk.item(result)
    }
}
