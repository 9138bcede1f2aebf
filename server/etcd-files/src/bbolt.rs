//! Reads and writes the files of bbolt, the database in which etcd keeps its data and sends its snapshots.
//!
//! A file contains buckets, which are trees from keys to values. A bucket may contain further buckets.
//!
//! - [`Db`] reads a file, or any other [`ReadAt`], and checks each page as it reads it: damage is an error that names
//!   the page. It keeps the pages from the root to the current key in memory, and no more than one value.
//! - [`Layout`] writes a new file from its beginning to its end, so it can be sent while it is made.
//!
//! ```
//! use kvd_etcd_files::bbolt::{Db, Layout, PageSize, Pass, WriteError};
//!
//! // Called twice: to plan the file, and to write it.
//! fn content(pass: &mut Pass<'_>) -> Result<(), WriteError> {
//!     pass.bucket(b"colours")?;
//!     pass.put(b"grass", b"green")?;
//!     pass.put(b"sky", b"blue")
//! }
//!
//! let mut file = Vec::new();
//! Layout::plan(PageSize::DEFAULT, content)?.write(&mut file, content)?;
//!
//! let db = Db::open(&file[..])?;
//! let colours = db.bucket(&[b"colours"])?.expect("it was written");
//! assert_eq!(colours.get(b"sky")?.as_deref(), Some(&b"blue"[..]));
//! for entry in colours.entries_from(b"h") {
//!     let (key, _value) = entry?;
//!     assert_eq!(key, "sky");
//! }
//! # Ok::<_, Box<dyn std::error::Error>>(())
//! ```
//!
//! This module does not know what etcd stores in its buckets, and it does not change existing files.

mod format;
mod read;
mod write;

pub use self::format::{KEY_BYTES_MAX, PageSize};
pub use self::read::{Bucket, Buckets, Counts, Damage, Db, Entries, ReadAt, ReadError};
pub use self::write::{Layout, Pass, WriteError};
