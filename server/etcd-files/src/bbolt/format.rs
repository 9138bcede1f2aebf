//! The parts of a file as bytes. All numbers are little-endian.
//!
//! ```text
//!   file     meta page | meta page | other pages in any order
//!   page     header | elements | keys and values | zeros
//!   header   id u64 | kind u16 | count of elements u16 | overflow u32
//!   branch   position u32 | key length u32 | child page u64
//!   leaf     flags u32 | position u32 | key length u32 | value length u32
//!   bucket   root page u64 | sequence u64
//! ```
//!
//! A page that needs more room continues in as many following pages as `overflow` says. An element's position counts
//! from the element itself to its key; in a leaf, the value follows the key. If a leaf's element has the flag
//! [`IS_BUCKET`], its value is a bucket. If that bucket's root page is 0, its only page follows inside the value.

use bytes::{Buf, BufMut};

/// Size of a page's header.
pub(crate) const HEADER_BYTES: usize = 16;

/// Size of an element, in both kinds of pages.
pub(crate) const ELEMENT_BYTES: usize = 16;

/// Size of a bucket without an inline page.
pub(crate) const BUCKET_BYTES: usize = 16;

/// Size of a meta page's header and content.
pub(crate) const META_BYTES: usize = HEADER_BYTES + 64;

/// Kinds of pages.
pub(crate) const BRANCH: u16 = 0x01;
pub(crate) const LEAF: u16 = 0x02;
pub(crate) const META: u16 = 0x04;
pub(crate) const FREELIST: u16 = 0x10;

/// The flag of an element whose value is a bucket.
pub(crate) const IS_BUCKET: u32 = 1;

/// The freelist's page in a meta page, if the free pages are not stored.
pub(crate) const NO_FREELIST: u64 = u64::MAX;

/// A freelist with this count stores its real count before the first page id.
pub(crate) const LONG_FREELIST: u16 = u16::MAX;

/// The longest key that bbolt accepts.
pub const KEY_BYTES_MAX: usize = 32_768;

/// The longest value that bbolt accepts.
pub(crate) const VALUE_BYTES_MAX: usize = (1 << 31) - 2;

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;

/// The size of a file's pages: a power of two from 4 to 64 KiB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageSize(u32);

impl PageSize {
    /// The size that bbolt uses on most machines.
    pub const DEFAULT: Self = Self(4 << 10);

    /// All sizes, from the smallest.
    pub const ALL: [Self; 5] =
        [Self::DEFAULT, Self(8 << 10), Self(16 << 10), Self(32 << 10), Self(64 << 10)];

    /// The size with this number of bytes, if it is valid.
    #[must_use]
    pub fn new(bytes: u32) -> Option<Self> {
        Self::ALL.into_iter().find(|size| size.0 == bytes)
    }

    /// In bytes.
    #[must_use]
    pub fn bytes(self) -> usize {
        self.0 as usize
    }
}

/// The beginning of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    /// The page's position in the file, counted in pages.
    pub(crate) id: u64,
    pub(crate) kind: u16,
    /// Number of elements.
    pub(crate) count: u16,
    /// Number of pages that continue this one.
    pub(crate) overflow: u32,
}

impl Header {
    pub(crate) fn decode(bytes: &[u8; HEADER_BYTES]) -> Self {
        let mut bytes = &bytes[..];
        Self {
            id: bytes.get_u64_le(),
            kind: bytes.get_u16_le(),
            count: bytes.get_u16_le(),
            overflow: bytes.get_u32_le(),
        }
    }

    pub(crate) fn encode(self, to: &mut Vec<u8>) {
        to.put_u64_le(self.id);
        to.put_u16_le(self.kind);
        to.put_u16_le(self.count);
        to.put_u32_le(self.overflow);
    }
}

/// Describes one key of a page, and what belongs to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Element {
    pub(crate) key_bytes: u32,
    pub(crate) target: Target,
}

/// The page or the value that a key leads to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// In a branch: the page with all keys from this one up to the next.
    Child(u64),
    /// In a leaf: a value, which follows the key.
    Value { flags: u32, bytes: u32 },
}

impl Element {
    /// Reads an element of a branch, and the position of its key.
    pub(crate) fn of_branch(bytes: &[u8; ELEMENT_BYTES]) -> (u32, Self) {
        let mut bytes = &bytes[..];
        let (position, key_bytes) = (bytes.get_u32_le(), bytes.get_u32_le());
        (position, Self { key_bytes, target: Target::Child(bytes.get_u64_le()) })
    }

    /// Reads an element of a leaf, and the position of its key.
    pub(crate) fn of_leaf(bytes: &[u8; ELEMENT_BYTES]) -> (u32, Self) {
        let mut bytes = &bytes[..];
        let flags = bytes.get_u32_le();
        let (position, key_bytes) = (bytes.get_u32_le(), bytes.get_u32_le());
        let target = Target::Value { flags, bytes: bytes.get_u32_le() };
        (position, Self { key_bytes, target })
    }

    pub(crate) fn encode(self, position: u32, to: &mut Vec<u8>) {
        match self.target {
            Target::Child(page) => {
                to.put_u32_le(position);
                to.put_u32_le(self.key_bytes);
                to.put_u64_le(page);
            }
            Target::Value { flags, bytes } => {
                to.put_u32_le(flags);
                to.put_u32_le(position);
                to.put_u32_le(self.key_bytes);
                to.put_u32_le(bytes);
            }
        }
    }

    /// Size of the key and the value.
    pub(crate) fn data_bytes(self) -> u64 {
        let value = match self.target {
            Target::Child(_) => 0,
            Target::Value { bytes, .. } => bytes,
        };
        u64::from(self.key_bytes) + u64::from(value)
    }
}

/// The content of a meta page: one committed state of the whole file. A file has two of them, which transactions
/// replace in turn, so that a crash leaves one valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Meta {
    pub(crate) page_size: PageSize,
    /// The root page of the bucket that contains all others.
    pub(crate) root: u64,
    /// The page with the ids of free pages, or [`NO_FREELIST`].
    pub(crate) freelist: u64,
    /// Number of pages in the file.
    pub(crate) pages: u64,
    /// The transaction that wrote this state.
    pub(crate) transaction: u64,
}

impl Meta {
    /// Reads the beginning of a page; `None` if it is no valid meta page. Like bbolt, this ignores the page's header.
    pub(crate) fn decode(page: &[u8; META_BYTES]) -> Option<Self> {
        let content = &page[HEADER_BYTES..];
        let (checked, mut checksum) = content.split_at(content.len() - size_of::<u64>());
        let mut bytes = checked;
        let is_bbolt = bytes.get_u32_le() == MAGIC && bytes.get_u32_le() == VERSION;
        if !is_bbolt || checksum.get_u64_le() != fnv_64a(checked) {
            return None;
        }
        let page_size = PageSize::new(bytes.get_u32_le())?;
        let _flags = bytes.get_u32_le();
        let root = bytes.get_u64_le();
        let _sequence = bytes.get_u64_le();
        let (freelist, pages, transaction) =
            (bytes.get_u64_le(), bytes.get_u64_le(), bytes.get_u64_le());
        Some(Self { page_size, root, freelist, pages, transaction })
    }

    /// Appends the header and the content of meta page `id`.
    pub(crate) fn encode(self, id: u64, to: &mut Vec<u8>) {
        Header { id, kind: META, count: 0, overflow: 0 }.encode(to);
        let start = to.len();
        to.put_u32_le(MAGIC);
        to.put_u32_le(VERSION);
        to.put_u32_le(self.page_size.0);
        to.put_u32_le(0);
        to.put_u64_le(self.root);
        to.put_u64_le(0);
        to.put_u64_le(self.freelist);
        to.put_u64_le(self.pages);
        to.put_u64_le(self.transaction);
        let checksum = fnv_64a(&to[start..]);
        to.put_u64_le(checksum);
    }
}

/// The checksum of meta pages.
fn fnv_64a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xCBF2_9CE4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01B3)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_is_fnv_64a() {
        // Published test vectors.
        assert_eq!(fnv_64a(b""), 0xCBF2_9CE4_8422_2325);
        assert_eq!(fnv_64a(b"a"), 0xAF63_DC4C_8601_EC8C);
        assert_eq!(fnv_64a(b"foobar"), 0x8594_4171_F739_67E8);
    }

    #[test]
    fn a_meta_page_survives_no_change() {
        let meta =
            Meta { page_size: PageSize::DEFAULT, root: 3, freelist: 2, pages: 4, transaction: 1 };
        let mut bytes = Vec::new();
        meta.encode(1, &mut bytes);
        let mut bytes: [u8; META_BYTES] = bytes.try_into().unwrap();
        assert_eq!(Meta::decode(&bytes), Some(meta));
        for at in HEADER_BYTES..META_BYTES {
            bytes[at] ^= 1;
            assert_eq!(Meta::decode(&bytes), None, "byte {at}");
            bytes[at] ^= 1;
        }
    }

    #[test]
    fn page_sizes_are_powers_of_two() {
        assert_eq!(PageSize::new(16_384).map(PageSize::bytes), Some(16_384));
        for wrong in [0, 2_048, 4_097, 12_288, 131_072] {
            assert_eq!(PageSize::new(wrong), None, "{wrong}");
        }
    }
}
