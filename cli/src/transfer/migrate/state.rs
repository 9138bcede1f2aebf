//! How far a migration is, and what differs between the clusters; pure.
//!
//! A migration keeps no file of its own. Its progress can be read from the clusters: the new cluster's revision says
//! what is copied, and alarms at the old cluster say how far the switch is. So every command can be repeated after it
//! was interrupted.

use std::collections::BTreeMap;

use kvd_client::proto::authpb::Permission;
use kvd_client::proto::etcdserverpb::AlarmType;

/// The requests that the old cluster still accepts, in the order of a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Doors {
    /// Everything.
    Open,
    /// Reads, deletes, and renewals and ends of leases.
    NoWrites,
    /// Reads and renewals, so its revision is the last one.
    Closed,
    /// The new cluster has taken over. kvd refuses reads and renewals too, which etcd cannot.
    Moved,
}

/// An alarm by which a switch marks the old cluster.
pub(super) type Mark = (u64, AlarmType);

// No member has these ids, so members leave the alarms alone, and a migration recognises its own ones.
/// Makes [`Doors::NoWrites`].
pub(super) const NO_WRITES: Mark = (u64::from_be_bytes(*b"migrate!"), AlarmType::Nospace);
/// Makes [`Doors::Closed`].
pub(super) const CLOSED: Mark = (u64::from_be_bytes(*b"migrate!"), AlarmType::Corrupt);
/// Makes [`Doors::Moved`]. kvd's members know this id.
pub(super) const MOVED: Mark = (u64::from_be_bytes(*b"migrated"), AlarmType::Corrupt);

/// Users and roles of a cluster.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Rights {
    /// Whether authentication is on, and the number of changes of users and roles, which also counts passwords. `None`
    /// if the server does not tell.
    pub(super) changes: Option<(bool, u64)>,
    /// Each user with its roles.
    pub(super) users: BTreeMap<String, Vec<String>>,
    /// Each role with its permissions.
    pub(super) roles: BTreeMap<String, Vec<Permission>>,
}

impl Doors {
    /// Takes the cluster's alarms. A mark counts only with those before it, because a switch that is undone at its last
    /// moment can leave the later ones.
    pub(super) fn of(alarms: &[Mark]) -> Self {
        match [NO_WRITES, CLOSED, MOVED].map(|mark| alarms.contains(&mark)) {
            [false, _, _] => Self::Open,
            [true, false, _] => Self::NoWrites,
            [true, true, false] => Self::Closed,
            [true, true, true] => Self::Moved,
        }
    }
}

impl Rights {
    /// Removes the differences between releases that have no effect.
    pub(super) fn new(
        changes: Option<(bool, u64)>,
        users: BTreeMap<String, Vec<String>>,
        mut roles: BTreeMap<String, Vec<Permission>>,
    ) -> Self {
        // This role may do everything. Some releases of etcd report that, and others the permissions that it was granted.
        roles.entry("root".to_owned()).and_modify(Vec::clear);
        for permissions in roles.values_mut() {
            permissions.sort_by_key(|it| (it.key.clone(), it.range_end.clone(), it.perm_type));
        }
        Self { changes, users, roles }
    }

    /// Names the first difference between the old cluster, which is this one, and the new one.
    pub(super) fn difference(&self, new: &Self) -> Option<String> {
        if let Some(user) = differing(&self.users, &new.users) {
            return Some(format!("the user {user:?} differs"));
        }
        if let Some(role) = differing(&self.roles, &new.roles) {
            return Some(format!("the role {role:?} differs"));
        }
        match (self.changes, new.changes) {
            (Some((old, _)), Some((new, _))) if old != new => {
                Some("authentication is on in only one of them".to_owned())
            }
            (Some((_, old)), Some((_, new))) if old != new && !self.users.is_empty() => {
                Some("a password changed, or other changes were taken back".to_owned())
            }
            _ => None,
        }
    }
}

/// The first name whose value is not the same in both.
fn differing<'a, V: PartialEq>(
    old: &'a BTreeMap<String, V>,
    new: &'a BTreeMap<String, V>,
) -> Option<&'a String> {
    old.keys().chain(new.keys()).find(|name| old.get(*name) != new.get(*name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_own_alarms_count() {
        assert_eq!(Doors::of(&[(1, AlarmType::Nospace), (1, AlarmType::Corrupt)]), Doors::Open);
        assert_eq!(Doors::of(&[NO_WRITES]), Doors::NoWrites);
        assert_eq!(Doors::of(&[CLOSED, NO_WRITES]), Doors::Closed);
        assert_eq!(Doors::of(&[CLOSED, MOVED, NO_WRITES]), Doors::Moved);
        assert_eq!(Doors::of(&[CLOSED, MOVED]), Doors::Open);
    }

    #[test]
    fn permissions_count_unless_the_role_is_root() {
        let rights = |role: &str, keys: &[&'static str]| {
            let to = |key: &&'static str| Permission { key: (*key).into(), ..Default::default() };
            let roles = BTreeMap::from([(role.to_owned(), keys.iter().map(to).collect())]);
            Rights::new(Some((false, keys.len() as u64)), BTreeMap::new(), roles)
        };
        assert_eq!(rights("root", &["a"]).difference(&rights("root", &[])), None);
        assert_eq!(rights("r", &["a", "b"]).difference(&rights("r", &["b", "a"])), None);
        assert!(rights("r", &["a"]).difference(&rights("r", &[])).is_some());
    }

    #[test]
    fn differences_are_named() {
        let rights = |user: &str, enabled, changes| Rights {
            changes: Some((enabled, changes)),
            users: BTreeMap::from([(user.to_owned(), Vec::new())]),
            roles: BTreeMap::new(),
        };
        let old = rights("ann", true, 4);
        assert_eq!(old.difference(&old), None);
        let says = |new: Rights| old.difference(&new).unwrap();
        assert!(says(rights("bob", true, 4)).contains("\"ann\""));
        assert!(says(rights("ann", false, 4)).contains("only one"));
        assert!(says(rights("ann", true, 5)).contains("password"));
        let silent = Rights { changes: None, ..old.clone() };
        assert_eq!(old.difference(&silent), None);
    }
}
