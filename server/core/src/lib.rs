//! The replicated state machine of kvd and its read views. This crate does no I/O, reads no clock and needs no runtime.
//!
//! Two types matter most. An [`outcome::Applied`] says what applying one committed entry did; results leave the state
//! machine only this way. A [`view::View`] is an immutable, cheap snapshot of everything applied up to one index; every
//! read uses one.
//!
//! ```text
//!   command ──codec──> Entry ──> state::State::apply ──> outcome::Applied   (answer, events)
//!                                   │      │
//!                                   │      └─ publish ──> view::View        (range, txn, scan, hash)
//!                                   └─ checkpoint ──> checkpoint::CheckpointStore
//! ```
//!
//! The modules form layers. Each imports only from its own layer and from earlier ones, without a circle:
//!
//! ```text
//!   values      ids, limits, range, event, mutants, member_id, lineage, lease
//!   requests    command, auth, outcome, meter
//!   bytes       checkpoint, codec
//!   data        compression, quota, tables, members, sessions, mvcc, watch, admission
//!   reading     view, query, excess, snapshot
//!   writing     state
//! ```
//!
//! Don't confuse the four counters: *index* (position in the Raft log), *term*, *revision* (the store's counter) and
//! *version* (puts of one key since its creation). See [`ids`].

mod admission;
pub mod auth;
pub mod browse;
pub mod checkpoint;
pub mod codec;
pub mod command;
pub mod compression;
pub mod event;
pub mod excess;
pub mod ids;
pub mod lease;
pub mod limits;
pub mod lineage;
pub mod member_id;
pub mod members;
pub mod meter;
pub mod mutants;
pub mod mvcc;
pub mod outcome;
pub mod query;
pub mod quota;
pub mod range;
pub mod sessions;
pub mod snapshot;
pub mod state;
pub mod tables;
pub mod view;
pub mod watch;
