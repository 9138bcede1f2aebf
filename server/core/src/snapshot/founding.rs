//! A snapshot as the first state of a new cluster: the same keys and leases, other members.
//!
//! Stored data stays as it is. Three counters skip so many values that the new cluster never uses one again that the
//! old cluster used after the snapshot:
//! - The revision, if requested; all history before the new one is compacted. If a client remembers a revision from
//!   after the snapshot, it gets the error that this revision is compacted and reads again, instead of waiting until
//!   the revision is reached again.
//! - Index and term. If an operator forgot to stop an old member, its log ends before the new one begins, so it can
//!   follow but never lead.
//!
//! All members create the same state from the same file: nothing here is random. So the state has no secret for tokens,
//! even if the file has one: the first leader chooses it.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Piece;
use crate::checkpoint::{Meta, Table};
use crate::codec::DecodeError;
use crate::command::{AlarmChange, Membership};
use crate::ids::{Index, LogId, MemberId, Revision, Term};
use crate::tables::{Member, Rows, Tables, without_token_key};

/// Number of log positions skipped after the snapshot.
const ENTRIES_SKIPPED: u64 = 1_000_000_000;

/// Number of terms skipped after the snapshot.
const TERMS_SKIPPED: u64 = 1_000_000;

/// The snapshot's last entry, without its leader, from the entry at which the new cluster begins.
#[must_use]
pub fn entry_before(first: LogId) -> LogId {
    let term = Term(first.term.0.saturating_sub(TERMS_SKIPPED));
    LogId { term, index: Index(first.index.0.saturating_sub(ENTRIES_SKIPPED)), ..first }
}

/// A snapshot that is being converted for a new cluster.
#[derive(Debug, Default)]
pub struct Founding {
    header: Option<Meta>,
    blocks: u64,
    rows: u64,
    tables: Tables,
    /// Rows as they are in the snapshot, to subtract their part of its live hash.
    before: Rows,
    after: Rows,
    names: BTreeMap<MemberId, Member>,
}

impl Founding {
    /// For a cluster whose members keep their names and client URLs, so that it lists them before they have started.
    #[must_use]
    pub fn with_names(names: BTreeMap<MemberId, Member>) -> Self {
        Self { names, ..Self::default() }
    }

    /// Processes a piece of the snapshot. Returns it if it is a block, or a row to be stored.
    pub fn take(&mut self, piece: Piece) -> Result<Option<Piece>, DecodeError> {
        match &piece {
            Piece::Header { meta, .. } => self.header = Some((**meta).clone()),
            Piece::Row { table, id, row } => {
                self.before.recover(*table, id, row);
                let row = without_token_key(*table, id, row.clone())?;
                // Only a replay of a journal has such rows, and its snapshot has the values.
                if *table == Table::Lost {
                    return Ok(None);
                }
                self.after.recover(*table, id, &row);
                if matches!(table, Table::Member | Table::Removed | Table::Alarm) {
                    self.tables.recover(*table, id, row)?;
                } else {
                    self.rows += 1;
                    return Ok(Some(Piece::Row { table: *table, id: id.clone(), row }));
                }
            }
            Piece::Block { .. } => {
                self.blocks += 1;
                return Ok(Some(piece));
            }
            Piece::End => {}
        }
        Ok(None)
    }

    /// Call it after the last piece. Returns the rows that depend on the new cluster's members, and the meta of its
    /// first checkpoint. The revision skips `revisions_skipped` values; zero leaves history as it is.
    ///
    /// Alarms are cleared: the members that raised them are gone.
    pub fn finish(
        mut self,
        members: Membership,
        revisions_skipped: i64,
    ) -> Result<(Vec<Piece>, Meta), DecodeError> {
        let meta = self.header.take().ok_or(DecodeError::Short)?;
        for (member, kind) in Arc::clone(&self.tables.alarms).iter().copied() {
            let lifted = AlarmChange { raise: false, member, kind };
            self.tables.change_alarm(lifted, &mut self.after);
        }
        // If a new member has an old one's id, it has another data directory, and will announce its name and URLs
        // again.
        let ids: Vec<MemberId> = self.tables.members.present.keys().copied().collect();
        for id in ids {
            self.tables.set_member(id, Some(Member::default()), &mut self.after);
        }
        for (id, member) in self.names {
            self.tables.set_member(id, Some(member), &mut self.after);
        }
        self.tables.set_membership(&members, &mut self.after);
        let rows =
            self.tables.rows().into_iter().map(|(table, id, row)| Piece::Row { table, id, row });
        let rows: Vec<Piece> = rows.collect();
        let revision = Revision(meta.revision.0.saturating_add(revisions_skipped));
        let applied = LogId {
            term: Term(meta.applied.term.0 + TERMS_SKIPPED),
            // No member was elected.
            node: MemberId(0),
            index: Index(meta.applied.index.0 + ENTRIES_SKIPPED),
        };
        let live_hash = meta.live_hash.wrapping_sub(self.before.hash());
        let meta = Meta {
            applied,
            membership: (Some(applied), members),
            revision,
            compacted: if revisions_skipped > 0 { Some(revision) } else { meta.compacted },
            live_hash: live_hash.wrapping_add(self.after.hash()),
            blocks: self.blocks,
            rows: self.rows + rows.len() as u64,
            ..meta
        };
        Ok((rows, meta))
    }
}
