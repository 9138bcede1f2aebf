//! The checkpoint stores of this member: one live store, and new ones that are filled from received snapshots.
//!
//! This interface has two implementations: folders of sled in production, stores in memory in the simulator.

#[cfg(any(test, feature = "testing"))]
pub mod mem;
pub mod sled;
pub mod turns;

use std::sync::Arc;

use bytes::Bytes;
use kvd_core::checkpoint::{BlockId, CheckpointStore, Meta, StoreError, Table};
use kvd_core::codec::Format;
use kvd_core::state::State;
use kvd_storage::sled_store::MirroredStore;
use kvd_storage::split_store::SplitStore;

use self::turns::Turn;

/// The state in the live store at a start.
pub struct LiveState {
    /// The state.
    pub state: State,
    /// Why the existing checkpoints were set aside, if they were. The state is then empty.
    pub broken: Option<String>,
}

/// The stores of one member.
pub trait Stores: Send + Sync {
    /// The live store.
    fn live(&self) -> Arc<SplitStore>;

    /// A new, empty store, not yet live. One that never becomes live is deleted at the next start.
    fn create(&self) -> Result<Box<dyn NewStore>, StoreError>;

    /// The live store's part in sled; `None` in the simulator.
    fn sled(&self) -> Option<Arc<MirroredStore>>;

    /// Deletes the stores that a failed start would have needed.
    fn note_running(&self) -> Result<(), StoreError>;

    /// Bytes of the states that were set aside.
    fn aside_bytes(&self) -> Result<u64, StoreError> {
        Ok(0)
    }

    /// Deletes them.
    fn remove_aside(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Writes the small files of the data directory again that were deleted.
    fn restore_deleted(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Says whether the stores may begin the newest format, which the previous release cannot read.
    fn allow_newest_format(&self, is_allowed: bool);

    /// Begins to copy the live store's file of sled without its garbage, while it stays in use. Only one new store is built
    /// at a time, for any purpose: `turn` is held until nothing is written any more.
    fn renew(&self, turn: Turn) -> Result<Box<dyn Renewal>, StoreError>;

    /// Has the next start delete the live state, durably.
    fn supersede(&self) -> Result<(), StoreError>;

    /// Tries again to open the state that was set aside because it could not be opened, if there is one, and makes it
    /// the live one. For a member when no other member has a state.
    fn take_back(&self) -> Result<Option<State>, StoreError>;

    /// The format of the data directory.
    fn format(&self) -> Format;

    /// Raises that format durably, unless it is already this one or newer.
    fn require(&self, format: Format) -> Result<(), StoreError>;
}

/// A store that is being filled.
pub trait NewStore: Send {
    /// Takes a block; blocks come in order.
    fn put_block(&mut self, id: BlockId, block: Bytes) -> Result<(), StoreError>;

    /// Takes a table row.
    fn put_row(&mut self, table: Table, id: Bytes, row: Bytes) -> Result<(), StoreError>;

    /// Deletes what was written so far, which may take seconds.
    fn give_up(self: Box<Self>) {}

    /// Makes all of it durable under this meta.
    fn finish(self: Box<Self>, meta: &Meta) -> Result<Box<dyn FinishedStore>, StoreError>;
}

/// Copies the live store's file of sled. If it is dropped, what was copied is deleted after the next start.
pub trait Renewal: Send {
    /// Continues for some milliseconds. After an error the member must stop.
    fn step(&mut self) -> Result<Renewed, StoreError>;

    /// Deletes what was copied so far, which may take seconds.
    fn give_up(self: Box<Self>);
}

/// How far a renewal has got.
#[derive(Debug)]
pub enum Renewed {
    /// There is more to do.
    Partly,
    /// The copy has taken the original's place, durably.
    Entirely,
    /// There was no room, or the store was written to faster than it could be copied: the renewal must be given up.
    Vain,
}

/// A complete store that is not live yet.
pub trait FinishedStore: Send + Sync {
    /// The store, to read from.
    fn store(&self) -> Arc<dyn CheckpointStore>;

    /// Makes it the live store, durably; the previous one is deleted once nothing reads from it any more.
    fn make_live(&self) -> Result<(), StoreError>;
}
