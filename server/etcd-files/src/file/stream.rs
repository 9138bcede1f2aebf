//! Reads the content of files in the format of earlier releases.

use bytes::Bytes;
use kvd_core::codec::DecodeError;
use kvd_core::ids::Revision;
use kvd_core::snapshot::proof::Proof;
use kvd_core::snapshot::stream_file::{HEAD_BYTES, Head};
use kvd_core::snapshot::{Decoder, Piece};

use super::{READ_BYTES, read_some};
use crate::bbolt::ReadAt;
use crate::error::FileError;

/// Checks that the content is the state that the header names. Returns its revision and its number of live keys.
pub(super) fn check(source: &impl ReadAt, head: Head) -> Result<(Revision, u64), FileError> {
    let mut proof = Proof::default();
    pieces(source, head, |piece| -> Result<_, FileError> { Ok(proof.take(&piece)?) })?;
    let proved = proof.proved().ok_or(DecodeError::Short)?;
    if proved != (head.revision, head.keys) {
        return Err(DecodeError::Contradiction("its head speaks of another state").into());
    }
    Ok(proved)
}

/// Passes every piece to `take`.
pub(super) fn pieces<E: From<FileError>>(
    source: &impl ReadAt,
    head: Head,
    mut take: impl FnMut(Piece) -> Result<(), E>,
) -> Result<(), E> {
    let mut decoder = Decoder::default();
    let mut offset = HEAD_BYTES as u64;
    let mut buffer = vec![0; READ_BYTES];
    loop {
        while let Some(piece) = decoder.next_piece().map_err(FileError::from)? {
            let is_last = piece == Piece::End;
            take(piece)?;
            if is_last {
                return Ok(());
            }
        }
        if offset >= head.size_bytes {
            return Err(FileError::from(DecodeError::Short).into());
        }
        let bytes = read_some(source, offset, head.size_bytes, &mut buffer);
        let bytes = bytes.map_err(FileError::from)?;
        offset += bytes.len() as u64;
        decoder.push(Bytes::copy_from_slice(bytes));
    }
}
