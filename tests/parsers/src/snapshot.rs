//! The content of snapshots: the stream between members, with its rows and blocks, and the buckets of etcd's database.
//!
//! - The pieces of a stream do not depend on how the bytes are split, and opening them never panics.
//! - If a database of etcd passes the check, a cluster starts from it and takes a write.

use bytes::{Bytes, BytesMut};
use kvd_core::codec::{DecodeError, encode_proposal};
use kvd_core::command::{Command, Proposal};
use kvd_core::snapshot::founding::Founding;
use kvd_core::snapshot::proof::Proof;
use kvd_core::snapshot::{Decoder, Piece};
use kvd_core::state::State;
use kvd_core::view::Access;
use kvd_etcd_files::bbolt::Db;
use kvd_etcd_files::buckets::OWN;
use kvd_etcd_files::{FileError, Plan, SnapshotFile};

use crate::input::{Input, WHOLE, chunks, seed};
use crate::{bbolt, state};

/// Modes: the input is a stream, its parts are pieces with their kind in the first byte, or they fill a database.
const STREAM: u8 = 0;
const PIECES: u8 = 1;
const DATABASE: u8 = 2;

/// The kind of a piece that is a block. A block ends with a checksum of its own.
const BLOCK: u8 = 2;

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut state = state::empty();
    let mut seeds = Vec::new();
    for entry in state::entries() {
        state.apply(&entry, false).expect("the entry is valid");
        state.publish();
        // Later entries remove some of what earlier ones add.
        if entry.log_id.index.0 % 4 == 1 {
            seeds.extend(stream_seeds(&state));
            seeds.extend(database_seeds(&state));
        }
    }
    seeds
}

fn stream_seeds(state: &State) -> [Vec<u8>; 2] {
    let frame = |piece: &Piece| {
        let mut frame = BytesMut::new();
        piece.encode_to(&mut frame);
        frame.to_vec()
    };
    let frames: Vec<Vec<u8>> = state::pieces(state.capture()).iter().map(frame).collect();
    let part = |frame: &Vec<u8>| {
        let checksums = if frame[0] == BLOCK { 8 } else { 4 };
        [&frame[..1], &frame[5..frame.len() - checksums]].concat()
    };
    [seed(STREAM, [frames.concat()]), seed(PIECES, frames.iter().map(part))]
}

/// The state's database with kvd's own bucket, and as etcd would have written it.
fn database_seeds(state: &State) -> [Vec<u8>; 2] {
    let mut plan = Plan::new(state.capture());
    while plan.step(Access::Disk).expect("the state is readable") {}
    let file = plan.finish().and_then(|mut file| file.next_bytes(usize::MAX, Access::Disk));
    let file = file.expect("the state is readable").expect("a file is not empty");
    let content = Db::open(&file[..]).and_then(|db| bbolt::read(&db)).expect("the file is valid");
    [true, false].map(|has_own| {
        let buckets = content.iter().filter(|(name, _)| has_own || *name != OWN.as_bytes());
        let parts = buckets.flat_map(|(name, entries)| {
            entries.iter().map(|(key, value)| bbolt::part(name, key, value))
        });
        seed(DATABASE, parts)
    })
}

pub(crate) fn check(input: Input<'_>) -> bool {
    match input.mode % 3 {
        STREAM => check_stream(input.bytes, input.chunking),
        PIECES => check_stream(&input.parts().flat_map(frame).collect::<Vec<_>>(), input.chunking),
        _ => check_database(&bbolt::content(input)),
    }
}

fn check_stream(stream: &[u8], chunking: u8) -> bool {
    let pieces = decode(stream, chunking);
    assert_eq!(pieces, decode(stream, WHOLE), "the result depends on the chunks");
    let Ok(pieces) = pieces else { return false };
    let Some(Piece::Header { meta, .. }) = pieces.first() else { return false };
    let mut proof = Proof::default();
    let valid = pieces.iter().take_while(|piece| proof.take(piece).is_ok()).count();
    // Opening decodes all rows and blocks before it compares the hash.
    valid > 0 && state::open((**meta).clone(), &pieces).is_ok() && proof.proved().is_some()
}

fn check_database(content: &bbolt::Content) -> bool {
    let file = bbolt::write(content);
    let mut file = SnapshotFile::of(&file[..]).expect("a written file opens");
    let Ok(checked) = file.check(false) else { return false };
    let restored = restore(&mut file);
    // The rows in kvd's own bucket are checked by their hash only, which a fuzzer can repair.
    if content.contains_key(OWN.as_bytes()) {
        return restored.is_ok();
    }
    let mut state = restored.expect("a checked file is restored");
    assert_eq!((state.view().revision(), state.view().count()), (checked.revision, checked.keys));
    let put = encode_proposal(&Proposal::internal(Command::Put(state::put("k", 0))));
    let entry = state::entry(state.applied().index.next().0, Some(put));
    state.apply(&entry, true).expect("a put is applied");
    state.publish();
    state.check().expect("the invariants hold");
    true
}

/// The first state of a new cluster.
fn restore(file: &mut SnapshotFile<&[u8]>) -> Result<State, FileError> {
    let (mut founding, mut pieces) = (Founding::default(), Vec::new());
    file.pieces(|piece| {
        founding.take(piece).map(|kept| pieces.extend(kept)).map_err(FileError::from)
    })?;
    let (rows, meta) = founding.finish(state::members(), 0)?;
    Ok(state::open(meta, &[pieces, rows].concat())?)
}

fn decode(stream: &[u8], chunking: u8) -> Result<Vec<Piece>, DecodeError> {
    let (mut decoder, mut pieces) = (Decoder::default(), Vec::new());
    for chunk in chunks(stream, chunking) {
        decoder.push(Bytes::copy_from_slice(chunk));
        while let Some(piece) = decoder.next_piece()? {
            pieces.push(piece);
        }
    }
    Ok(pieces)
}

/// A piece with its length and its checksums.
fn frame(part: &[u8]) -> Vec<u8> {
    let Some((&kind, body)) = part.split_first() else { return Vec::new() };
    let mut body = body.to_vec();
    if kind == BLOCK {
        body.extend(crc32c::crc32c(&body).to_be_bytes());
    }
    let length = u32::try_from(body.len()).expect("inputs are small");
    let checksum = crc32c::crc32c_append(kind.into(), &body);
    [&[kind][..], &length.to_be_bytes(), &body, &checksum.to_be_bytes()].concat()
}
