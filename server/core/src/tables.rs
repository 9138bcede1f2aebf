//! The small tables (members, removed ids, alarms, cluster version, users, quotas, dictionaries) and the list of
//! changed rows.
//!
//! Views share the tables as `Arc`; they are copied when written, which is rare. Every row counts in the live hash, the
//! rows of leases too.

mod member;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use xxhash_rust::xxh3::Xxh3;

pub use self::member::{Member, Members};
use self::member::{decode_member, encode_member};
use crate::auth::{Auth, AuthChange, AuthError, Touched};
use crate::checkpoint::Table;
use crate::codec::{
    DecodeError, alarm_kind, alarm_number, decode_auth, decode_role, decode_user, encode_auth,
    encode_role, encode_user,
};
use crate::command::{AlarmChange, AlarmKind, ClusterVersion, Membership, Publish};
use crate::compression::Dictionaries;
use crate::ids::{Index, MemberId};
use crate::quota::Quotas;

/// The tables that a View shares.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tables {
    pub(crate) members: Arc<Members>,
    pub(crate) alarms: Arc<BTreeSet<(MemberId, AlarmKind)>>,
    pub(crate) cluster_version: Option<ClusterVersion>,
    /// The version that the cluster will be downgraded to.
    pub(crate) downgrade: Option<ClusterVersion>,
    pub(crate) auth: Arc<Auth>,
    pub(crate) quotas: Arc<Quotas>,
    pub(crate) dictionaries: Arc<Dictionaries>,
}

/// Rows that changed since the last checkpoint, the number of all rows, and their share of the live hash.
#[derive(Debug, Default)]
pub(crate) struct Rows {
    changed: BTreeMap<(Table, Bytes), Change>,
    count: u64,
    hash: u64,
}

/// The change of one row since the last checkpoint.
#[derive(Debug)]
struct Change {
    /// The last checkpoint has the row, so the next one must write a deletion.
    stored: bool,
    row: Option<Bytes>,
}

/// Row of an item that only exists or doesn't; not empty, because stores write an empty row for a deleted one.
const PRESENT: Bytes = Bytes::from_static(&[1]);

/// Id of the cluster version in [`Table::Cluster`].
const CLUSTER_VERSION: &[u8] = b"version";

/// Id of an announced downgrade's version in [`Table::Cluster`].
const DOWNGRADE: &[u8] = b"downgrade";

impl Rows {
    /// Replaces a row. `None` means that there is no row before or after.
    pub(crate) fn replace(
        &mut self,
        table: Table,
        id: Bytes,
        old: Option<Bytes>,
        new: Option<Bytes>,
    ) {
        if let Some(old) = &old {
            self.hash = self.hash.wrapping_sub(row_hash(table, &id, old));
            self.count -= 1;
        }
        if let Some(new) = &new {
            self.hash = self.hash.wrapping_add(row_hash(table, &id, new));
            self.count += 1;
        }
        if old == new {
            return;
        }
        match self.changed.entry((table, id)) {
            Entry::Vacant(entry) => {
                entry.insert(Change { stored: old.is_some(), row: new });
            }
            // Created and deleted since the last checkpoint, like most answers to requests with an id: nothing to
            // write.
            Entry::Occupied(entry) if new.is_none() && !entry.get().stored => {
                entry.remove();
            }
            Entry::Occupied(mut entry) => entry.get_mut().row = new,
        }
    }

    /// Counts a row that the last checkpoint already has.
    pub(crate) fn recover(&mut self, table: Table, id: &[u8], row: &[u8]) {
        self.hash = self.hash.wrapping_add(row_hash(table, id, row));
        self.count += 1;
    }

    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }

    pub(crate) fn take(&mut self) -> Vec<(Table, Bytes, Option<Bytes>)> {
        let changed = std::mem::take(&mut self.changed);
        changed.into_iter().map(|((table, id), change)| (table, id, change.row)).collect()
    }
}

pub(crate) fn row_hash(table: Table, id: &[u8], row: &[u8]) -> u64 {
    let mut hash = Xxh3::with_seed(u64::from(table as u8));
    hash.update(&(id.len() as u64).to_be_bytes());
    hash.update(id);
    hash.update(row);
    hash.digest()
}

/// An id as a row's id: eight bytes, big-endian.
pub(crate) fn id_row(id: u64) -> Bytes {
    Bytes::copy_from_slice(&id.to_be_bytes())
}

/// Reads an id from a row's id.
pub(crate) fn row_id(id: &[u8]) -> Result<u64, DecodeError> {
    id.try_into().map(u64::from_be_bytes).map_err(|_| DecodeError::Short)
}

/// First bytes of the ids of users and of roles in [`Table::Auth`]. The state of authentication has an empty id.
const USER: u8 = b'u';
const ROLE: u8 = b'r';

fn auth_id(kind: u8, name: &str) -> Bytes {
    [&[kind], name.as_bytes()].concat().into()
}

/// The id of a row, and the row itself if it exists.
fn auth_row(auth: &Auth, which: &Touched) -> (Bytes, Option<Bytes>) {
    match which {
        Touched::Auth => {
            let row = (*auth != Auth::default()).then(|| encode_auth(auth));
            (Bytes::new(), row)
        }
        Touched::User(name) => (auth_id(USER, name), auth.user(name).map(encode_user)),
        Touched::Role(name) => (auth_id(ROLE, name), auth.role(name).map(encode_role)),
    }
}

fn auth_rows(auth: &Auth) -> impl Iterator<Item = (Table, Bytes, Bytes)> {
    let users = auth.users().map(|name| Touched::User(name.to_owned()));
    let roles = auth.roles().map(|name| Touched::Role(name.to_owned()));
    let all = std::iter::once(Touched::Auth).chain(roles).chain(users);
    all.filter_map(|which| {
        let (id, row) = auth_row(auth, &which);
        Some((Table::Auth, id, row?))
    })
}

/// A row as files for operators have it: the row with the secret of tokens lacks that, and all others stay as they are.
pub(crate) fn without_token_key(table: Table, id: &[u8], row: Bytes) -> Result<Bytes, DecodeError> {
    if table != Table::Auth || !id.is_empty() {
        return Ok(row);
    }
    let mut auth = Auth::default();
    decode_auth(row, &mut auth)?;
    auth.forget_token_key();
    Ok(encode_auth(&auth))
}

fn alarm_row(member: MemberId, kind: AlarmKind) -> Bytes {
    let mut row = member.0.to_be_bytes().to_vec();
    row.push(alarm_number(kind));
    Bytes::from(row)
}

fn version_row(version: ClusterVersion) -> Bytes {
    let mut row = version.major.to_be_bytes().to_vec();
    row.extend_from_slice(&version.minor.to_be_bytes());
    Bytes::from(row)
}

fn row_version(row: &[u8]) -> Result<ClusterVersion, DecodeError> {
    let row = row_id(row)?;
    let [major, minor] = [(row >> 32), row & u64::from(u32::MAX)]
        .map(|half| u32::try_from(half).expect("half of 64 bits"));
    Ok(ClusterVersion { major, minor })
}

impl Tables {
    /// Loads a row of the last checkpoint; rows of leases, sessions and history belong to other modules.
    pub(crate) fn recover(
        &mut self,
        table: Table,
        id: &[u8],
        row: Bytes,
    ) -> Result<(), DecodeError> {
        match table {
            Table::Member => {
                let member = decode_member(row)?;
                let members = Arc::make_mut(&mut self.members);
                members.present.insert(MemberId(row_id(id)?), member);
            }
            Table::Removed => {
                Arc::make_mut(&mut self.members).removed.insert(MemberId(row_id(id)?));
            }
            Table::Alarm => {
                let (kind, member) = id.split_last().ok_or(DecodeError::Short)?;
                let alarm = (MemberId(row_id(member)?), alarm_kind(*kind)?);
                Arc::make_mut(&mut self.alarms).insert(alarm);
            }
            Table::Cluster if id == CLUSTER_VERSION => {
                self.cluster_version = Some(row_version(&row)?);
            }
            Table::Cluster if id == DOWNGRADE => self.downgrade = Some(row_version(&row)?),
            Table::Cluster => return Err(DecodeError::Contradiction("an unknown cluster value")),
            Table::Auth => self.recover_auth(id, row)?,
            Table::Quota => Arc::make_mut(&mut self.quotas).recover(id, row)?,
            Table::Writer => Arc::make_mut(&mut self.quotas).writers.recover(id, &row)?,
            Table::Dictionary => Arc::make_mut(&mut self.dictionaries).recover(id, &row)?,
            Table::Lease
            | Table::Dead
            | Table::Session
            | Table::Answer
            | Table::Retired
            | Table::Lost
            | Table::ValueFile
            | Table::Shard => {}
        }
        Ok(())
    }

    /// All rows, in order of table and id.
    pub(crate) fn rows(&self) -> Vec<(Table, Bytes, Bytes)> {
        let members = self.members.present.iter();
        let members = members.map(|(id, m)| (Table::Member, id_row(id.0), encode_member(m)));
        let removed = self.members.removed.iter();
        let removed = removed.map(|id| (Table::Removed, id_row(id.0), PRESENT));
        let alarms = self.alarms.iter();
        let alarms = alarms.map(|(id, kind)| (Table::Alarm, alarm_row(*id, *kind), PRESENT));
        let versions = [(DOWNGRADE, self.downgrade), (CLUSTER_VERSION, self.cluster_version)];
        let versions = versions.into_iter().filter_map(|(id, version)| {
            Some((Table::Cluster, Bytes::from_static(id), version_row(version?)))
        });
        let rows = members.chain(removed).chain(alarms).chain(versions);
        let rows = rows.chain(auth_rows(&self.auth)).chain(self.quotas.rows());
        rows.chain(self.dictionaries.rows()).collect()
    }

    fn recover_auth(&mut self, id: &[u8], row: Bytes) -> Result<(), DecodeError> {
        let auth = Arc::make_mut(&mut self.auth);
        let Some((kind, name)) = id.split_first() else { return decode_auth(row, auth) };
        let name = str::from_utf8(name).map_err(|_| DecodeError::Text)?;
        match *kind {
            USER => auth.set_user(name, Some(decode_user(row)?)),
            ROLE => auth.set_role(name, Some(decode_role(row)?)),
            found => return Err(DecodeError::Tag { what: "row of users and roles", found }),
        };
        Ok(())
    }

    /// Changes users and roles.
    pub(crate) fn change_auth(
        &mut self,
        change: &AuthChange,
        index: Index,
        rows: &mut Rows,
    ) -> Result<(), AuthError> {
        let mut next = Auth::clone(&self.auth);
        for touched in next.change(change, index)? {
            let (id, old) = auth_row(&self.auth, &touched);
            let (_, new) = auth_row(&next, &touched);
            rows.replace(Table::Auth, id, old, new);
        }
        self.auth = Arc::new(next);
        Ok(())
    }

    /// Whether any member has raised this alarm.
    pub(crate) fn is_raised(&self, kind: AlarmKind) -> bool {
        self.alarms.iter().any(|(_, raised)| *raised == kind)
    }

    /// Raises or clears an alarm, and returns it if it is raised now or was before.
    pub(crate) fn change_alarm(
        &mut self,
        change: AlarmChange,
        rows: &mut Rows,
    ) -> Vec<(MemberId, AlarmKind)> {
        let alarm = (change.member, change.kind);
        let raised = self.alarms.contains(&alarm);
        if raised != change.raise {
            let row = |present: bool| present.then_some(PRESENT);
            let id = alarm_row(change.member, change.kind);
            rows.replace(Table::Alarm, id, row(raised), row(change.raise));
            let alarms = Arc::make_mut(&mut self.alarms);
            if change.raise {
                alarms.insert(alarm)
            } else {
                alarms.remove(&alarm)
            };
        }
        if change.raise || raised { vec![alarm] } else { Vec::new() }
    }

    /// Stores what a member announced about itself; false if there is no such member.
    pub(crate) fn publish(&mut self, publish: &Publish, rows: &mut Rows) -> bool {
        let Some(member) = self.members.present.get(&publish.member) else { return false };
        let member = Member {
            name: publish.name.clone(),
            client_urls: publish.client_urls.clone(),
            incarnation: Some(publish.incarnation),
            ..member.clone()
        };
        self.set_member(publish.member, Some(member), rows);
        true
    }

    /// Marks a learner as a future voter; false if there is no such learner.
    pub(crate) fn reserve_seat(&mut self, member: MemberId, rows: &mut Rows) -> bool {
        let learner = self.members.present.get(&member).filter(|member| member.is_learner);
        let Some(learner) = learner else { return false };
        let voter = Member { is_learner: false, seat_reserved: true, ..learner.clone() };
        self.set_member(member, Some(voter), rows);
        true
    }

    pub(crate) fn set_cluster_version(&mut self, version: ClusterVersion, rows: &mut Rows) {
        let id = Bytes::from_static(CLUSTER_VERSION);
        let old = self.cluster_version.map(version_row);
        rows.replace(Table::Cluster, id, old, Some(version_row(version)));
        self.cluster_version = Some(version);
    }

    pub(crate) fn set_downgrade(&mut self, target: Option<ClusterVersion>, rows: &mut Rows) {
        let id = Bytes::from_static(DOWNGRADE);
        rows.replace(Table::Cluster, id, self.downgrade.map(version_row), target.map(version_row));
        self.downgrade = target;
    }

    /// Applies a membership: its members are present, all others are removed for good.
    pub(crate) fn set_membership(&mut self, membership: &Membership, rows: &mut Rows) {
        for (id, peer_urls) in &membership.nodes {
            let before = self.members.present.get(id).cloned().unwrap_or_default();
            let votes = membership.is_voter(*id);
            let seat_reserved = before.seat_reserved && !votes;
            let is_learner = !votes && !seat_reserved;
            let peer_urls = peer_urls.clone();
            let member = Member { peer_urls, is_learner, seat_reserved, ..before };
            self.set_member(*id, Some(member), rows);
            self.set_removed(*id, false, rows);
        }
        let present: Vec<MemberId> = self.members.present.keys().copied().collect();
        for id in present.into_iter().filter(|id| !membership.nodes.contains_key(id)) {
            self.set_member(id, None, rows);
            self.set_removed(id, true, rows);
        }
    }

    /// Replaces a member's row; `None` removes the member.
    pub(crate) fn set_member(&mut self, id: MemberId, member: Option<Member>, rows: &mut Rows) {
        let old = self.members.present.get(&id).map(encode_member);
        let new = member.as_ref().map(encode_member);
        rows.replace(Table::Member, id_row(id.0), old, new);
        let members = Arc::make_mut(&mut self.members);
        match member {
            Some(member) => members.present.insert(id, member),
            None => members.present.remove(&id),
        };
    }

    fn set_removed(&mut self, id: MemberId, removed: bool, rows: &mut Rows) {
        let was = self.members.removed.contains(&id);
        if was != removed {
            let row = |present: bool| present.then_some(PRESENT);
            rows.replace(Table::Removed, id_row(id.0), row(was), row(removed));
            let members = Arc::make_mut(&mut self.members);
            if removed {
                members.removed.insert(id)
            } else {
                members.removed.remove(&id)
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::MemberId;

    fn membership(voters: &[u64], nodes: &[u64]) -> Membership {
        let ids = |ids: &[u64]| ids.iter().map(|id| MemberId(*id)).collect::<Vec<_>>();
        Membership {
            voters: vec![ids(voters).into_iter().collect()],
            nodes: ids(nodes).into_iter().map(|id| (id, vec![format!("http://{id}")])).collect(),
        }
    }

    /// Everywhere except in the log, the member is a voter at once; after a restart too.
    #[test]
    fn a_reserved_seat_is_kept_until_it_is_taken() {
        let (mut tables, mut rows) = (Tables::default(), Rows::default());
        let shown = |tables: &Tables| {
            let member = &tables.members.present[&MemberId(3)];
            (member.is_learner, member.seat_reserved)
        };
        tables.set_membership(&membership(&[1, 2], &[1, 2, 3]), &mut rows);
        assert_eq!(shown(&tables), (true, false));
        assert!(tables.reserve_seat(MemberId(3), &mut rows));
        for stranger in [2, 4] {
            assert!(!tables.reserve_seat(MemberId(stranger), &mut rows), "{stranger}");
        }
        tables.set_membership(&membership(&[1], &[1, 3]), &mut rows);
        assert_eq!(shown(&tables), (false, true));
        let mut again = Tables::default();
        for (table, id, row) in tables.rows() {
            assert!(again.recover(table, &id, row).is_ok());
        }
        assert_eq!(again.members, tables.members);
        assert!(again.members.removed.contains(&MemberId(2)));
        tables.set_membership(&membership(&[1, 3], &[1, 3]), &mut rows);
        assert_eq!(shown(&tables), (false, false));
    }

    fn changes(rows: &mut Rows) -> Vec<Option<Bytes>> {
        rows.take().into_iter().map(|(.., row)| row).collect()
    }

    /// Each checkpoint contains exactly the differences from the previous one.
    #[test]
    fn a_row_that_came_and_went_is_not_told() {
        let mut rows = Rows::default();
        let row = |text: &'static str| Some(Bytes::from_static(text.as_bytes()));
        let replace = |rows: &mut Rows, old, new| {
            rows.replace(Table::Answer, id_row(1), old, new);
        };
        replace(&mut rows, None, row("a"));
        replace(&mut rows, row("a"), row("b"));
        replace(&mut rows, row("b"), None);
        assert_eq!(changes(&mut rows), []);
        replace(&mut rows, None, row("c"));
        assert_eq!(changes(&mut rows), [row("c")]);
        replace(&mut rows, row("c"), None);
        replace(&mut rows, None, row("d"));
        assert_eq!(changes(&mut rows), [row("d")], "it is another one now");
        replace(&mut rows, row("d"), row("e"));
        replace(&mut rows, row("e"), None);
        assert_eq!(changes(&mut rows), [None], "it was stored");
        assert_eq!((rows.count(), rows.hash()), (0, 0));
    }
}
