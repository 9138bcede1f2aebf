//! Opening: rebuilds the state from the rows and blocks of the last checkpoint, and trusts none of them.
//!
//! Every checksum, every count and the live hash must agree with the checkpoint's meta. Otherwise this member must not
//! serve the state: it has to be replaced. Values in files are not read, because their outlines have their length and hash,
//! unless the member has given up repairing them one by one.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::quotas::Ledger;
use super::{Options, State};
use crate::checkpoint::{BlockId, CheckpointStore, Meta, StoreError, Table};
use crate::codec::{DecodeError, decode_change_key, decode_lease, decode_marks};
use crate::command::Membership;
use crate::compression::Dictionary;
use crate::ids::{ChangeId, LeaseId, LogId, Revision};
use crate::mutants::{Mutant, active};
use crate::mvcc::block::Recovered;
use crate::mvcc::history::History;
use crate::mvcc::index::Version;
use crate::mvcc::{Keys, Shared};
use crate::outcome::{Fatal, ReadError};
use crate::sessions::{Sessions, SharedSessions};
use crate::tables::{Rows, Tables};
use crate::view::{Mark, StateHash, View, ViewParts};

/// Keys compacted while the lock is held once. It can be many: no reader waits for the lock yet.
const COMPACT_KEYS: usize = 4096;

pub(super) fn open(store: Arc<dyn CheckpointStore>, options: Options) -> Result<State, Fatal> {
    let meta = store.meta().map_err(StoreError::into_fatal)?;
    let fresh = meta.is_none();
    let meta = meta.unwrap_or_else(empty);
    let history = History::new(Arc::clone(&store), options.cache_bytes, meta.sequence + 1);
    let shared = Arc::new(Shared::new(history));
    let mut recovery = Recovery {
        meta: &meta,
        shared: &shared,
        tables: Tables::default(),
        sessions: Sessions::default(),
        rows: Rows::default(),
        dead: BTreeMap::new(),
        local_rows: 0,
        last: ChangeId::default(),
    };
    if !fresh {
        recovery.rows(&*store)?;
        recovery.blocks(&*store)?;
        recovery.compact()?;
        recovery.attach_leases()?;
    }
    let Recovery { tables, sessions, rows, .. } = recovery;
    let state = assemble(&meta, shared, tables, sessions, rows);
    if state.hash().live != meta.live_hash && !active(Mutant::RowsBeforeMeta) {
        return Err(Fatal::Store("the live hash differs from the checkpoint's".into()));
    }
    if store.is_suspect() {
        // The state is refused only once: if no member has another, its intact records are still served.
        store.set_suspect(false).map_err(StoreError::into_fatal)?;
        state.shared.history.verify().map_err(ReadError::into_fatal)?;
    }
    Ok(state)
}

fn empty() -> Meta {
    Meta {
        sequence: 0,
        applied: LogId::default(),
        membership: (None, Membership::default()),
        revision: Revision::FIRST,
        compacted: None,
        live_hash: 0,
        history_hash: 0,
        blocks: 0,
        rows: 0,
    }
}

fn assemble(
    meta: &Meta,
    shared: Arc<Shared>,
    tables: Tables,
    sessions: Sessions,
    rows: Rows,
) -> State {
    let membership = Arc::new(meta.membership.clone());
    let requests = sessions.counts();
    let sessions = SharedSessions::new(sessions);
    let parts = ViewParts {
        shared: Arc::clone(&shared),
        mark: Arc::new(Mark { compacted: meta.compacted }),
        at: meta.applied,
        revision: meta.revision,
        membership: Arc::clone(&membership),
        tables: tables.clone(),
        hash: StateHash::default(),
        live_keys: 0,
        live_bytes: 0,
        lease_bytes: 0,
        requests,
        sessions: sessions.clone(),
    };
    let mut state = State {
        shared,
        applied: meta.applied,
        membership,
        revision: meta.revision,
        compacted: meta.compacted,
        history_hash: meta.history_hash,
        tables,
        ledger: Ledger::default(),
        sessions,
        rows,
        sequence: meta.sequence,
        sweep: None,
        swept_records: 0,
        old_marks: Vec::new(),
        view: View::of(Arc::new(parts)),
    };
    state.count_quotas();
    state.publish();
    state
}

struct Recovery<'a> {
    meta: &'a Meta,
    shared: &'a Shared,
    tables: Tables,
    sessions: Sessions,
    rows: Rows,
    /// Dead records of each block, from the rows of [`Table::Dead`].
    dead: BTreeMap<(ChangeId, u64), u16>,
    /// Number of rows that differ between members.
    local_rows: u64,
    /// The last change read so far.
    last: ChangeId,
}

impl Recovery<'_> {
    fn rows(&mut self, store: &dyn CheckpointStore) -> Result<(), Fatal> {
        store
            .rows(&mut |table, id, row| {
                self.row(table, &id, row)
                    .map_err(|error| StoreError::Corrupt(format!("row of {table:?}: {error}")))
            })
            .map_err(StoreError::into_fatal)?;
        let found = self.rows.count() + self.local_rows;
        if found != self.meta.rows && !active(Mutant::RowsBeforeMeta) {
            let expected = self.meta.rows;
            return Err(Fatal::Store(format!("{found} rows instead of {expected}")));
        }
        for dictionary in self.tables.dictionaries.iter() {
            self.shared.history.keep_dictionary(Arc::clone(dictionary));
        }
        match self.sessions.broken(self.meta.applied.index) {
            Some(broken) => Err(Fatal::Store(broken.into())),
            None => Ok(()),
        }
    }

    fn row(&mut self, table: Table, id: &Bytes, row: Bytes) -> Result<(), DecodeError> {
        if table == Table::Dead {
            let marks = decode_marks(id, row)?;
            self.dead.insert(decode_change_key(id.clone())?, marks);
            self.local_rows += 1;
            return Ok(());
        }
        if table == Table::Retired {
            self.shared.history.recover_retired(Dictionary::from_row(id, &row)?);
            self.local_rows += 1;
            return Ok(());
        }
        self.rows.recover(table, id, &row);
        if Sessions::owns(table, id) {
            return self.sessions.recover(table, id, row);
        }
        if table == Table::Lost {
            return self.shared.write().lost.recover(id.clone(), row);
        }
        if table == Table::Lease {
            let id = id.as_ref().try_into().map_err(|_| DecodeError::Short)?;
            let terms = decode_lease(row)?;
            self.shared.write().leases.grant(LeaseId(i64::from_be_bytes(id)), terms);
            return Ok(());
        }
        self.tables.recover(table, id, row)
    }

    fn blocks(&mut self, store: &dyn CheckpointStore) -> Result<(), Fatal> {
        let mut found = 0;
        let mut fatal = None;
        let visited = store.blocks(&mut |id, bytes| {
            found += 1;
            self.block(id, bytes, self.meta.blocks.saturating_sub(found)).map_err(|error| {
                let text = error.to_string();
                fatal = Some(error);
                StoreError::Corrupt(text)
            })
        });
        if let Some(fatal) = fatal {
            return Err(fatal);
        }
        visited.map_err(StoreError::into_fatal)?;
        let expected = self.meta.blocks;
        if found != expected {
            return Err(Fatal::Store(format!("{found} blocks instead of {expected}")));
        }
        if let Some(((first, _), _)) = self.dead.first_key_value() {
            return Err(Fatal::Store(format!("marks of block {first}, which is not there")));
        }
        self.shared.history.recovered();
        Ok(())
    }

    /// Reads a block that `later` more follow.
    fn block(&mut self, id: BlockId, bytes: Bytes, later: u64) -> Result<(), Fatal> {
        let dead = self.dead.remove(&(id.first, id.sequence)).unwrap_or(0);
        let block = Recovered::decode(id, bytes)?;
        self.shared.history.recover(id, &block, dead, later)?;
        let mut keys = self.shared.write();
        for (place, summary) in (0_u8..).zip(&block.summaries) {
            let change = summary.change;
            if change <= self.last || change.main > self.meta.revision {
                return Err(Fatal::Store(format!("change {change} is out of order")));
            }
            self.last = change;
            if dead & (1 << place) == 0 {
                let version =
                    Version::new(change, place, summary.put.is_none(), summary.plain_bytes);
                keys.index.push(block.key(summary), version, summary.put.unwrap_or_default());
            }
        }
        Ok(())
    }

    /// Finishes a compaction that was interrupted, so that its remaining records don't become visible again.
    fn compact(&mut self) -> Result<(), Fatal> {
        let Some(compacted) = self.meta.compacted else { return Ok(()) };
        let mut after = None;
        loop {
            let mut dropped = Vec::new();
            after = self.shared.write().index.compact_page(
                after.as_deref(),
                COMPACT_KEYS,
                compacted,
                &mut dropped,
            );
            let dead = dropped.iter().map(|version| (version.change(), version.place()));
            self.shared.history.forget(dead)?;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Attaches keys to leases. This is not stored: each key's newest change names its lease.
    fn attach_leases(&mut self) -> Result<(), Fatal> {
        let mut keys = self.shared.write();
        let Keys { index, leases, .. } = &mut *keys;
        for (key, entry) in index.iter() {
            let lease = entry.live().map(|(_, latest)| latest.lease);
            if let Some(id) = lease.filter(|id| *id != LeaseId(0))
                && !active(Mutant::LeasesNotAttached)
                && !leases.attach(id, Arc::clone(key))
                && !active(Mutant::RowsBeforeMeta)
            {
                return Err(Fatal::Store(format!("a key hangs on lease {id}, which is not there")));
            }
        }
        Ok(())
    }
}
