//! States for the targets whose inputs become one, and the property that they share: an accepted state can be sent to
//! another member and opened there.

use std::iter;
use std::sync::Arc;

use bytes::Bytes;
use kvd_core::checkpoint::mem::MemStore;
use kvd_core::checkpoint::{Checkpoint, CheckpointStore as _, Meta};
use kvd_core::codec::{decode_proposal, encode_proposal};
use kvd_core::command::{
    Command, DeleteRange, Entry, LeaseGrant, Membership, Proposal, Put, RangeQuery, Txn, TxnOp,
};
use kvd_core::ids::{Index, LeaseId, LogId, MemberId, RequestId, Term};
use kvd_core::outcome::Fatal;
use kvd_core::range::KeyRange;
use kvd_core::snapshot::proof::Proof;
use kvd_core::snapshot::{Capture, Piece};
use kvd_core::state::{Options, State};
use kvd_core::view::Access;

pub(crate) fn empty() -> State {
    State::open(Arc::new(MemStore::new()), Options::DEFAULT).expect("an empty store opens")
}

pub(crate) fn members() -> Membership {
    let nodes = [(MemberId(9), vec!["http://m".to_owned()])].into();
    Membership { voters: vec![[MemberId(9)].into()], nodes }
}

pub(crate) fn put(key: &'static str, lease: i64) -> Put {
    let (key, value, lease) = (key.into(), "v".into(), LeaseId(lease));
    Put {
        key,
        value,
        lease,
        prev_kv: true,
        ignore_value: false,
        ignore_lease: false,
        compressed: None,
    }
}

/// A log with a membership, keys, a lease, a session, and each kind of command.
pub(crate) fn entries() -> Vec<Entry> {
    let range = RangeQuery::latest(KeyRange::all());
    let success = vec![TxnOp::Put(put("k", 0)), TxnOp::Put(put("b", 2)), TxnOp::Range(range)];
    let commands = [
        Command::LeaseGrant(LeaseGrant { id: LeaseId(2), ttl_seconds: 60 }),
        Command::Put(put("a", 2)),
        Command::Txn(Txn { success, ..Txn::default() }),
        Command::DeleteRange(DeleteRange { range: KeyRange::Key("a".into()), prev_kv: true }),
    ];
    let own = iter::zip(1.., commands).map(|(sequence, command)| {
        let request_id = Some(RequestId { client: 7, opened: Index(1), sequence, settled: 0 });
        encode_proposal(&Proposal { request_id, ..Proposal::internal(command) })
    });
    let proposals = own.chain(golden().filter(|bytes| decode_proposal(bytes.clone()).is_ok()));
    let first = Entry { membership: Some(members()), ..entry(1, None) };
    let rest = iter::zip(2.., proposals).map(|(index, proposal)| entry(index, Some(proposal)));
    iter::once(first).chain(rest).collect()
}

pub(crate) fn entry(index: u64, proposal: Option<Bytes>) -> Entry {
    let log_id = LogId { term: Term(1), node: MemberId(9), index: Index(index) };
    Entry { log_id, proposal, membership: None }
}

pub(crate) fn pieces(mut capture: Capture) -> Vec<Piece> {
    iter::from_fn(|| capture.next_piece(Access::Disk).expect("the state is readable")).collect()
}

/// Stores the rows and blocks among these pieces, and opens them.
pub(crate) fn open(meta: Meta, pieces: &[Piece]) -> Result<State, Fatal> {
    let (mut blocks, mut rows) = (Vec::new(), Vec::new());
    for piece in pieces.iter().cloned() {
        match piece {
            Piece::Row { table, id, row } => rows.push((table, id, Some(row))),
            Piece::Block { id, block } => blocks.push((id, block.into())),
            Piece::Header { .. } | Piece::End => {}
        }
    }
    let meta = Meta { blocks: blocks.len() as u64, rows: rows.len() as u64, ..meta };
    let store = MemStore::new();
    let stored = store.commit(&Checkpoint { meta, blocks, rows, freed: Vec::new() });
    stored.map_err(|error| Fatal::Store(error.to_string()))?;
    State::open(Arc::new(store), Options::DEFAULT)
}

/// Checks that another member accepts this state, and that all invariants hold there.
pub(crate) fn check_transfer(capture: Capture) {
    let (meta, mut proof) = (capture.meta().clone(), Proof::default());
    let pieces = pieces(capture);
    pieces.iter().for_each(|piece| proof.take(piece).expect("the snapshot is valid"));
    open(meta, &pieces).expect("the snapshot opens").check().expect("the invariants hold");
}

/// An example of each format, from the file that keeps the formats from changing.
pub(crate) fn golden() -> impl Iterator<Item = Bytes> {
    include_str!("../../../server/core/tests/golden/formats").lines().map(|line| {
        let (_name, hex) = line.rsplit_once(' ').expect("a name comes first");
        let byte = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).expect("hexadecimal");
        (0..hex.len()).step_by(2).map(byte).collect()
    })
}
