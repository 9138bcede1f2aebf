//! Repairs the checksums in the files of a damaged log. `server/storage/src/log` describes the format.

use bytes::Buf as _;
use crc32c::{crc32c, crc32c_append};

use super::SECTOR_BYTES;

/// Bytes of a sector after its mark.
const CONTENT_BYTES: usize = SECTOR_BYTES - 2;
const HEADER_BYTES: usize = 32;

/// Kinds of records.
const ENTRY: u8 = 1;
const HEAD: u8 = 6;

/// `bytes` has the files in their order, with these lengths.
pub(super) fn repair(mut bytes: &mut [u8], lengths: impl Iterator<Item = usize>) {
    let mut previous = None;
    for length in lengths {
        let file = bytes.split_off_mut(..length).expect("damage keeps the lengths");
        previous = Some(repair_file(file, previous));
    }
}

/// Repairs the frames that have the first one's mark. `previous` is the last checksum of the file before; returns this
/// file's.
fn repair_file(mut file: &mut [u8], previous: Option<u32>) -> u32 {
    let mut chain = crc32c(&file[10..18]);
    let mark = chain.to_le_bytes();
    while file.starts_with(&mark[..2]) {
        let end = HEADER_BYTES + (&file[6..]).get_u32_le() as usize;
        let sectors = end.div_ceil(CONTENT_BYTES).min(file.len() / SECTOR_BYTES);
        let frame = file.split_off_mut(..sectors * SECTOR_BYTES).expect("the sectors exist");
        let contents: Vec<&[u8]> = frame.chunks(SECTOR_BYTES).map(|sector| &sector[2..]).collect();
        let mut content = contents.concat();
        let (header, payload) = content.split_at_mut(HEADER_BYTES);
        repair_records(payload, previous);
        chain = crc32c_append(chain, payload);
        header[24..28].copy_from_slice(&chain.to_le_bytes());
        let own = crc32c(&header[..28]);
        header[28..].copy_from_slice(&own.to_le_bytes());
        for (sector, content) in frame.chunks_mut(SECTOR_BYTES).zip(content.chunks(CONTENT_BYTES)) {
            sector[2..].copy_from_slice(content);
        }
    }
    chain
}

fn repair_records(mut payload: &mut [u8], previous: Option<u32>) {
    while let Some(header) = payload.split_off_mut(..8)
        && let Some(body) = payload.split_off_mut(..(&header[4..]).get_u32_le() as usize)
    {
        match (header[0], previous) {
            (ENTRY, _) if body.len() >= 28 => {
                let checksum = crc32c_append(crc32c(&body[..24]), &body[28..]);
                body[24..28].copy_from_slice(&checksum.to_le_bytes());
            }
            (HEAD, Some(previous)) if body.len() >= 44 => {
                body[40..44].copy_from_slice(&previous.to_le_bytes());
            }
            _ => {}
        }
    }
}
