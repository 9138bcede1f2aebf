//! Clients' requests. Each step returns the value that the next one needs, so a service cannot skip one:
//!
//! ```text
//!   Door::enter ──> Caller ──> Writer::admit ──> AdmittedWrite::write
//!                         ├──> Reader::admit ──> AdmittedRead::read
//!                         └──> watches, leases, members, maintenance
//! ```
//!
//! These steps make every check that one member decides alone: whether its state may be served, what a learner serves,
//! and whether the store may grow. The state machine decides what all members must decide alike.

mod any_query;
mod backup;
mod backup_queue;
mod compression;
mod door;
mod facts;
mod journal;
mod large_answers;
mod leases;
mod maintenance;
mod members;
mod quota;
mod read;
mod state_reader;
mod write;

use std::sync::Arc;

use tokio::sync::mpsc;

pub use self::backup::{Backup, BackupPart};
pub(crate) use self::compression::Compression;
pub use self::door::{Door, Needs};
pub use self::facts::Facts;
pub use self::journal::Journal;
pub use self::large_answers::{LargeAnswers, Part};
pub use self::leases::LeaseRequests;
pub(crate) use self::maintenance::Defragment;
pub use self::maintenance::{Maintenance, ReclaimError};
pub use self::members::MemberRequests;
pub(crate) use self::quota::Quota;
pub use self::read::{AdmittedRead, Consistency, Reader};
use self::state_reader::StateReader;
pub use self::write::{AdmittedWrite, Writer, Written};
use crate::handles::Handles;

/// One handler for each kind of request.
pub(crate) struct Requests {
    pub(crate) door: Door,
    pub(crate) reader: Arc<Reader>,
    pub(crate) large_answers: LargeAnswers,
    pub(crate) writer: Arc<Writer>,
    pub(crate) compression: Compression,
    pub(crate) leases: LeaseRequests,
    pub(crate) members: MemberRequests,
    pub(crate) maintenance: Maintenance,
    pub(crate) journal: Journal,
    pub(crate) facts: Facts,
}

impl Requests {
    pub(crate) fn new(handles: &Handles<'_>, defragments: mpsc::Sender<Defragment>) -> Self {
        let reader = Arc::new(Reader::new(handles));
        let fence = handles.availability.fence().clone();
        let (fatal, damage) = (handles.world.fatal.clone(), handles.applier.damage().clone());
        let state = StateReader::new(handles.readers.clone(), fence, fatal, damage);
        let compression = Compression::new(handles);
        Self {
            door: Door::new(handles),
            large_answers: LargeAnswers::new(state.clone(), Arc::clone(&handles.budgets)),
            writer: Arc::new(Writer::new(handles, Arc::clone(&reader), compression.clone())),
            compression,
            leases: LeaseRequests::new(handles),
            members: MemberRequests::new(handles),
            maintenance: Maintenance::new(handles, Arc::clone(&reader), state, defragments),
            journal: Journal::new(handles, Arc::clone(&reader)),
            facts: Facts::new(handles),
            reader,
        }
    }
}
