//! The multi-version store: every change of every key, in order, and an index from keys into that order.
//!
//! ```text
//!            revision   2        3        4             5        6
//!   history             put a    put b    del a, put c  put a    compact(5)
//!                       2.0      3.0      4.0   4.1     5.0
//!
//!   index    a  ->  2.0  4.0†  5.0         at 3 it is 2.0; at 4 it is gone; at 5 it is 5.0, version 1
//!            b  ->  3.0
//!            c  ->  4.1
//! ```
//!
//! A write appends records to `history` and versions to `index`. A read picks the newest version of each key at or
//! below its revision, and fetches the record. It ignores newer versions, so readers never see a partly applied entry
//! and need not wait for it.

pub(crate) mod answer;
pub(crate) mod block;
pub(crate) mod compact;
pub(crate) mod encoded;
pub(crate) mod hash;
pub(crate) mod history;
pub(crate) mod index;
pub(crate) mod lost;
pub(crate) mod range;
pub(crate) mod read;
pub(crate) mod record;
pub(crate) mod tree;
pub mod txn;
pub(crate) mod write;

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};

pub use self::block::OutlinedBlock;
use self::history::History;
use self::index::KeyIndex;
use crate::lease::table::Leases;

/// The data behind one lock: the key index, the leases and the lost values, which are changed in place and read as they
/// are now.
#[derive(Debug, Default)]
pub(crate) struct Keys {
    pub(crate) index: KeyIndex,
    pub(crate) leases: Leases,
    pub(crate) lost: lost::LostRecords,
}

/// The store, shared by the writer and all readers.
#[derive(Debug)]
pub(crate) struct Shared {
    keys: RwLock<Keys>,
    pub(crate) history: History,
}

impl Shared {
    pub(crate) fn new(history: History) -> Self {
        Self { keys: RwLock::default(), history }
    }

    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Keys> {
        self.keys.read()
    }

    /// Whether a write would not have to wait at this moment.
    pub(crate) fn is_unlocked(&self) -> bool {
        let keys = self.keys.try_write().is_some();
        keys && self.history.is_unlocked()
    }

    /// Hold it only for short: readers wait meanwhile.
    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, Keys> {
        self.keys.write()
    }
}
