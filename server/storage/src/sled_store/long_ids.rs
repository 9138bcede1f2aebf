//! Stores rows whose ids are too long for a record's name. Release a91b04f accepted such names of users and roles into
//! its log, and then ended at each checkpoint.
//!
//! ```text
//! id in the name   beginning of the id | SHA-1 of the id        one byte longer than any id that is stored as it is
//! content          length of the id (8) | id | row
//! ```

use std::borrow::Cow;

use bytes::{Buf as _, Bytes};
use kvd_core::checkpoint::StoreError;
use sha1::{Digest as _, Sha1};

use super::keys::ROW_ID_BYTES_MAX;

/// The id in the name of a row's record.
pub(super) fn stored_id(id: &[u8]) -> Cow<'_, [u8]> {
    if id.len() <= ROW_ID_BYTES_MAX {
        return id.into();
    }
    let hash = Sha1::digest(id);
    [&id[..=ROW_ID_BYTES_MAX - hash.len()], &hash[..]].concat().into()
}

/// The content of a row's record.
pub(super) fn stored_row(id: &[u8], row: &Bytes) -> Bytes {
    if id.len() <= ROW_ID_BYTES_MAX {
        return row.clone();
    }
    [&(id.len() as u64).to_be_bytes(), id, row].concat().into()
}

/// The id and the row of a record.
pub(super) fn read(id: Bytes, mut content: Bytes) -> Result<(Bytes, Bytes), StoreError> {
    if id.len() <= ROW_ID_BYTES_MAX {
        return Ok((id, content));
    }
    let length = content.try_get_u64().ok().and_then(|length| usize::try_from(length).ok());
    match length.filter(|length| *length <= content.len()) {
        Some(length) => Ok((content.split_to(length), content)),
        None => Err(StoreError::Corrupt("a row is shorter than its id".to_owned())),
    }
}
