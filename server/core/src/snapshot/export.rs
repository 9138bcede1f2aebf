//! A state as files for operators have it: without the secret of tokens, and with its rows in a fixed order.

use bytes::Bytes;

use super::Capture;
use crate::auth::Auth;
use crate::checkpoint::{Meta, Table};
use crate::codec::{DecodeError, decode_lease, encode_auth, encode_lease};
use crate::ids::LeaseId;
use crate::lease::table::LeaseTerms;
use crate::tables::{id_row, row_hash, row_id};
use crate::view::View;

/// A state at one moment, to be written to a file. Unlike a [`Capture`], it can be read more than once.
#[derive(Debug)]
pub struct Export {
    /// The history and the small tables.
    pub view: View,
    /// Describes the state with these rows.
    pub meta: Meta,
    /// The rows of all tables, in order of table and id, so leases come first.
    pub rows: Vec<(Table, Bytes, Bytes)>,
}

impl Export {
    /// The state at the moment of the capture.
    pub fn new(capture: Capture) -> Self {
        let Capture { blocks, mut meta, rows, .. } = capture;
        let mut rows: Vec<_> = rows.collect();
        let is_auth =
            |(table, id, _): &&mut (Table, Bytes, Bytes)| *table == Table::Auth && id.is_empty();
        if let Some((table, id, row)) = rows.iter_mut().find(is_auth) {
            let mut auth = Auth::clone(blocks.view.auth());
            auth.forget_token_key();
            meta.live_hash = meta.live_hash.wrapping_sub(row_hash(*table, id, row));
            *row = encode_auth(&auth);
            meta.live_hash = meta.live_hash.wrapping_add(row_hash(*table, id, row));
        }
        rows.sort_unstable_by(|a, b| (a.0, &a.1).cmp(&(b.0, &b.1)));
        Self { view: blocks.view, meta, rows }
    }

    /// The leases of that moment, without the first `skipped` ones. The View has those of the present instead.
    pub fn leases(
        &self,
        skipped: usize,
    ) -> impl Iterator<Item = Result<(LeaseId, LeaseTerms), DecodeError>> {
        let rows = self.rows[skipped..].iter().take_while(|(table, ..)| *table == Table::Lease);
        rows.map(|(_, id, row)| {
            Ok((LeaseId(row_id(id)?.cast_signed()), decode_lease(row.clone())?))
        })
    }
}

/// Adds a lease to the meta and the rows of an [`Export`], unless they have it.
pub fn add_lease(
    meta: &mut Meta,
    rows: &mut Vec<(Table, Bytes, Bytes)>,
    id: LeaseId,
    terms: LeaseTerms,
) {
    let (id, row) = (id_row(id.0.cast_unsigned()), encode_lease(terms));
    if let Err(at) = rows.binary_search_by(|it| (it.0, &it.1).cmp(&(Table::Lease, &id))) {
        meta.live_hash = meta.live_hash.wrapping_add(row_hash(Table::Lease, &id, &row));
        rows.insert(at, (Table::Lease, id, row));
    }
}
