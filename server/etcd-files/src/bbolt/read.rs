//! Reads files, and checks each page that it reads.

mod bucket;
mod check;
mod error;
mod page;
mod source;
mod walk;

use bytes::Bytes;

pub use self::bucket::{Bucket, Buckets, Entries};
pub use self::check::Counts;
pub use self::error::{Damage, ReadError};
pub use self::source::ReadAt;

use self::page::{Place, Value};
use crate::bbolt::format::{META_BYTES, Meta, PageSize};

/// An open file. Nothing may change the file while it is open.
#[derive(Debug)]
pub struct Db<S> {
    source: S,
    meta: Meta,
}

impl<S: ReadAt> Db<S> {
    /// Opens a file at its last committed state. Only the meta pages are read.
    pub fn open(source: S) -> Result<Self, ReadError> {
        let found = source.size()?;
        let meta = last_meta(&source, found)?;
        let expected = meta.pages.saturating_mul(meta.page_size.bytes() as u64);
        if found < expected {
            return Err(ReadError::Truncated { found, expected });
        }
        Ok(Self { source, meta })
    }

    /// Size of the pages.
    #[must_use]
    pub fn page_size(&self) -> PageSize {
        self.meta.page_size
    }

    /// Size of all pages in bytes. More may follow in the file: space for new pages, or the hash of a snapshot.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.meta.pages * self.meta.page_size.bytes() as u64
    }

    /// The bucket that contains all others.
    #[must_use]
    pub fn root(&self) -> Bucket<'_, S> {
        Bucket::new(self, Place::File(self.meta.root), 0)
    }

    /// The bucket with this path of names, from the outermost one; `None` if one of them does not exist.
    pub fn bucket(&self, path: &[&[u8]]) -> Result<Option<Bucket<'_, S>>, ReadError> {
        let mut bucket = self.root();
        for name in path {
            let Some(inner) = bucket.bucket(name)? else { return Ok(None) };
            bucket = inner;
        }
        Ok(Some(bucket))
    }

    /// Reads all pages of all buckets. Checks what reading single keys cannot show: that each page is either used once
    /// or free. Memory: one bit for each page.
    pub fn check(&self) -> Result<Counts, ReadError> {
        check::check(self)
    }

    fn value(&self, value: &Value) -> Result<Bytes, ReadError> {
        match value {
            Value::Memory(bytes) => Ok(bytes.clone()),
            Value::File { offset, bytes } => self.read(*offset, *bytes as usize),
        }
    }

    /// Reads `length` bytes, which callers have compared with the file's size.
    fn read(&self, offset: u64, length: usize) -> Result<Bytes, ReadError> {
        let mut bytes = vec![0; length];
        self.source.read_at(offset, &mut bytes)?;
        Ok(bytes.into())
    }
}

/// The valid meta page of the later transaction.
fn last_meta<S: ReadAt>(source: &S, size: u64) -> Result<Meta, ReadError> {
    let meta_at = |offset: u64| {
        if offset + META_BYTES as u64 > size {
            return Ok(None);
        }
        let mut page = [0; META_BYTES];
        source.read_at(offset, &mut page)?;
        Ok::<_, ReadError>(Meta::decode(&page))
    };
    let first = meta_at(0)?;
    let mut last = first;
    // Without the first meta page, the page size is unknown, and with it the place of the second one.
    let sizes = first.map_or(PageSize::ALL.to_vec(), |meta| vec![meta.page_size]);
    for page_size in sizes {
        let second = meta_at(page_size.bytes() as u64)?.filter(|meta| meta.page_size == page_size);
        last = last.into_iter().chain(second).max_by_key(|meta| meta.transaction);
    }
    last.ok_or(ReadError::NoMeta)
}
