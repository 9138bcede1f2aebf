//! Why a file cannot be read.

use std::io;

/// Why a file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The source cannot be read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// Neither meta page is valid.
    #[error("it has no valid meta page: it is not a bbolt file, or it is damaged")]
    NoMeta,
    /// The file is shorter than its meta page says.
    #[error("it has {found} bytes instead of {expected}: it was truncated")]
    Truncated {
        /// Size of the file in bytes.
        found: u64,
        /// Size of its pages in bytes.
        expected: u64,
    },
    /// A page contradicts the format or another page.
    #[error("it is damaged: page {page} {damage}")]
    Damaged {
        /// The page's position in the file, counted in pages.
        page: u64,
        /// The contradiction.
        damage: Damage,
    },
}

/// How a page contradicts the format or another page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    /// Something refers to a page that the file does not have.
    #[error("is used, but lies outside the file's data")]
    Outside,
    /// The page has another page's number.
    #[error("says that it is page {0}")]
    Id(u64),
    /// The page has another purpose than expected, or an unknown one.
    #[error("has the wrong kind {0:#x}")]
    Kind(u16),
    /// The pages that continue this one lie beyond the end of the file.
    #[error("continues beyond the end of the file")]
    Overflow,
    /// The keys and values do not lie one after another inside the page.
    #[error("has misplaced keys or values")]
    Position,
    /// There is something after the last key or value.
    #[error("has more content than it says")]
    Rest,
    /// A key is empty or too long.
    #[error("has a key of {0} bytes")]
    KeyLength(u32),
    /// An element has unknown flags, or is a value where only buckets are possible.
    #[error("has an element with the wrong flags {0:#x}")]
    Flags(u32),
    /// The keys are not in ascending order.
    #[error("has keys in the wrong order")]
    Order,
    /// The keys do not belong below the parent's key.
    #[error("has keys that belong to another page")]
    Misplaced,
    /// A branch leads nowhere.
    #[error("is a branch without children")]
    Childless,
    /// There are too many pages between this one and the root, probably because they form a cycle.
    #[error("lies too deep")]
    Depth,
    /// The value that describes a bucket is malformed.
    #[error("has a malformed bucket")]
    Bucket,
    /// The page is part of two pages or buckets.
    #[error("is used twice")]
    UsedTwice,
    /// The list of free pages names the page wrongly.
    #[error("is listed as free, but it is in use, listed twice, or not in the file")]
    WronglyFree,
    /// Nothing refers to the page, and it is not listed as free.
    #[error("is neither in use nor free, so keys may be missing")]
    Lost,
}

impl Damage {
    /// The error for damage of this page.
    pub(super) fn of(self, page: u64) -> ReadError {
        ReadError::Damaged { page, damage: self }
    }
}
