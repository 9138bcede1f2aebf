//! Compression of large values, so that each takes the space of what is new in it.
//!
//! A dictionary is a copy of one value, such as one pod of a workload. Similar values are compressed with it by zstd.
//!
//! ```text
//!   proposer   sketch of the value -> most similar dictionary -> Compressed -> entry
//!   apply      decompresses for hashes, quotas and events; the block gets the same Compressed
//!   read       decompresses with the one dictionary, so there is no chain
//! ```
//!
//! Entries add and remove dictionaries, so all members have the same ones. Only decompression is part of the state
//! machine: which dictionary a proposer chooses, and what its version of zstd makes of it, changes no hash of a key.
//!
//! The member that serves a write compresses it (`request/compression.rs` in `kvd-member`). There,
//! `tasks/dictionaries.rs` adds and removes dictionaries, and `tasks/scrub.rs` converts stored plain values.
//!
//! - A dictionary's id is the index of its entry. Snapshots between members and scheduled backups have the dictionaries
//!   that later entries need. A snapshot for a client has none.
//! - If an entry's dictionary was removed before it, all members refuse the entry, and its proposer sends the plain
//!   value.
//! - Hashes of keys, quotas and snapshot files are those of the plain bytes. A read verifies the record's hash.
//! - A block with several records stays plain.
//!
//! One value of the same workload compresses a pod several times better than a dictionary that is trained on all
//! workloads, or made of one pod of each (`kvbench objects` has such pods). A difference from the key's previous
//! version would not help new pods, and an entry would depend on an earlier value.

mod compressor;
mod dictionary;
mod sketch;

use std::cell::RefCell;

use bytes::Bytes;
use zstd_safe::{CCtx, DCtx};

pub use self::compressor::{Compressor, Wish};
pub use self::dictionary::{Dictionaries, Dictionary};
use crate::codec::DecodeError;
use crate::command::{Command, Compressed};
use crate::limits::COMPRESSED_BYTES_MAX;
use crate::outcome::Rejection;

/// With a good dictionary, higher levels only take longer.
const LEVEL: i32 = 1;

thread_local! {
    /// Creating a context takes longer than using it.
    static COMPRESSING: RefCell<CCtx<'static>> = RefCell::new(CCtx::create());
    static DECOMPRESSING: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

/// Compresses a value; `None` if that saves less than a quarter.
fn compress(value: &[u8], dictionary: Option<&Dictionary>) -> Option<Compressed> {
    let length = u32::try_from(value.len()).ok()?;
    // zstd fails if the frame does not fit.
    let mut frame = Vec::with_capacity(value.len() / 4 * 3);
    let content = dictionary.map_or(&[][..], |it| it.row());
    COMPRESSING
        .with_borrow_mut(|context| context.compress_using_dict(&mut frame, value, content, LEVEL))
        .ok()?;
    let (dictionary, checksum) = (dictionary.map(Dictionary::id), crc32c::crc32c(value));
    Some(Compressed { dictionary, length, checksum, frame: frame.into() })
}

/// The plain value, verified. `dictionary` is the one that the value names, if the caller has it.
pub(crate) fn decompress(
    compressed: &Compressed,
    dictionary: Option<&Dictionary>,
) -> Result<Bytes, DecodeError> {
    if compressed.dictionary != dictionary.map(Dictionary::id) {
        return Err(DecodeError::Contradiction("a value's dictionary is missing"));
    }
    let length = compressed.length as usize;
    let mut value = Vec::with_capacity(length);
    let (frame, content) = (&compressed.frame, dictionary.map_or(&[][..], |it| it.row()));
    DECOMPRESSING
        .with_borrow_mut(|context| context.decompress_using_dict(&mut value, frame, content))
        .map_err(|code| DecodeError::Contradiction(zstd_safe::get_error_name(code)))?;
    if value.len() != length || crc32c::crc32c(&value) != compressed.checksum {
        return Err(DecodeError::Checksum);
    }
    Ok(value.into())
}

/// Gives the puts of a decoded command their plain values.
pub(crate) fn decompress_puts(
    command: &mut Command,
    dictionaries: &Dictionaries,
) -> Result<(), Rejection> {
    if command.compressed_bytes() > COMPRESSED_BYTES_MAX {
        return Err(Rejection::NotDecompressed);
    }
    let mut result = Ok(());
    command.change_puts(&mut |put| {
        let Some(compressed) = &put.compressed else { return };
        let dictionary = compressed.dictionary.and_then(|id| dictionaries.get(id));
        match decompress(compressed, dictionary.map(AsRef::as_ref)) {
            Ok(value) => put.value = value,
            Err(_) => result = Err(Rejection::NotDecompressed),
        }
    });
    result
}
