//! The journal of a backup: a decoded entry survives a round trip, and the entries leave a valid state or are refused.

use std::iter;
use std::sync::Arc;

use bytes::Bytes;
use kvd_backup::entries::{Noted, decode, encode};
use kvd_core::checkpoint::mem::MemStore;
use kvd_core::codec::command_name;
use kvd_core::command::Entry;
use kvd_etcd_files::wal::Replay;

use crate::input::{Input, seed};
use crate::state;

/// Modes: the input is a journal, its parts are the contents of frames, or they are the proposals of entries.
const FILE: u8 = 0;
const CONTENTS: u8 = 1;
const PROPOSALS: u8 = 2;

/// Bytes of a frame before its content.
const HEAD_BYTES: usize = 8;

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let entries = state::entries();
    let frames: Vec<Vec<u8>> = entries.iter().cloned().map(frame).collect();
    let proposals = entries.into_iter().map(|entry| entry.proposal.unwrap_or_default());
    vec![
        seed(FILE, [frames[..3].concat()]),
        seed(CONTENTS, frames[..5].iter().map(|frame| &frame[HEAD_BYTES..])),
        seed(PROPOSALS, proposals),
    ]
}

pub(crate) fn check(input: Input<'_>) -> bool {
    let mut journal: Bytes = match input.mode % 3 {
        FILE => Bytes::copy_from_slice(input.bytes),
        CONTENTS => input.parts().flat_map(with_head).collect(),
        _ => {
            let entry = |(index, part)| state::entry(index, Some(Bytes::copy_from_slice(part)));
            iter::zip(1.., input.parts()).map(entry).flat_map(frame).collect()
        }
    };
    let mut replay = Replay::new(Arc::new(MemStore::new()), None).expect("an empty store opens");
    while let Some(noted) = decode(&mut journal).transpose() {
        let Ok(noted) = noted else { return false };
        // The secret of tokens is not written again.
        if noted.entry.proposal.as_ref().and_then(command_name) != Some("Auth") {
            let mut again = Vec::new();
            encode(&noted, &mut again);
            assert_eq!(decode(&mut again.into()).expect("it was valid").as_ref(), Some(&noted));
        }
        if replay.follow(&noted.entry).is_err() {
            return false;
        }
    }
    state::check_transfer(replay.capture());
    true
}

fn frame(entry: Entry) -> Vec<u8> {
    let mut frame = Vec::new();
    encode(&Noted { millis: 1_700_000_000_000, entry }, &mut frame);
    frame
}

fn with_head(content: &[u8]) -> Vec<u8> {
    let length = u32::try_from(content.len()).expect("inputs are small");
    [&length.to_le_bytes(), &crc32c::crc32c(content).to_le_bytes(), content].concat()
}
