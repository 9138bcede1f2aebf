//! The evaluator against a model that looks at single keys, and the rules for changes.

use std::ptr::from_ref;

use proptest::prelude::*;

use super::*;
use crate::codec::encode_auth;
use crate::command::{Command, DeleteRange, Put, Txn, TxnOp};
use crate::excess::{Excess, check_auth};
use crate::ids::LeaseId;
use crate::limits::{
    AUTH_BYTES_MAX, AUTH_ITEM_BYTES_MAX, NAME_BYTES_MAX, PASSWORD_HASH_BYTES_MAX,
    PERMISSION_KEY_BYTES_MAX,
};
use crate::range::KeyRange;

const LETTERS: [&str; 8] = ["", "\0", "a", "b", "c", "d", "e", "\u{7f}"];

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn permission(kind: PermissionKind, key: &str, range_end: &str) -> Permission {
    Permission { kind, key: bytes(key), range_end: bytes(range_end) }
}

/// A state with `root` and a user `a` who has one role with these permissions.
fn with(permissions: &[Permission]) -> Auth {
    let mut auth = Auth::default();
    let name = |name: &str| name.to_owned();
    let mut changes = vec![
        AuthChange::UserAdd { name: name(ROOT), password: Some(name("x")) },
        AuthChange::UserGrant { user: name(ROOT), role: name(ROOT) },
        AuthChange::UserAdd { name: name("a"), password: None },
        AuthChange::RoleAdd { name: name("r") },
        AuthChange::UserGrant { user: name("a"), role: name("r") },
        AuthChange::Enable { token_key: bytes("k") },
    ];
    let granted = permissions.iter().map(|permission| AuthChange::RoleGrant {
        role: name("r"),
        permission: permission.clone(),
    });
    changes.extend(granted);
    for change in changes {
        auth.change(&change, Index(7)).unwrap();
    }
    auth
}

fn actor(auth: &Auth, user: &str) -> Actor {
    Actor { user: user.to_owned(), auth_revision: auth.revision }
}

fn ranges() -> impl Strategy<Value = (String, String)> {
    let key = "[a-d]{1,2}";
    let end = prop_oneof![Just(String::new()), Just("\0".to_owned()), "[a-e]{1,2}"];
    (key, end)
}

proptest! {
    /// The user has a right to a range exactly if the permissions together contain each of its keys.
    #[test]
    fn rights_add_up(
        granted in proptest::collection::vec((ranges(), any::<bool>()), 0..6),
        asked in ranges(),
    ) {
        let permissions: Vec<Permission> = granted
            .into_iter()
            .map(|((key, end), writes)| {
                let kind = if writes { PermissionKind::ReadWrite } else { PermissionKind::Read };
                permission(kind, &key, &end)
            })
            .filter(Permission::is_valid)
            .collect();
        let auth = with(&permissions);
        // Another grant for the same range replaces the first.
        let last = |(at, one): &(usize, &Permission)| {
            !permissions[at + 1..].iter().any(|later| later.range() == one.range())
        };
        let permissions: Vec<&Permission> =
            permissions.iter().enumerate().filter(last).map(|(_, one)| one).collect();
        let asked = KeyRange::new(bytes(&asked.0), bytes(&asked.1));
        prop_assume!(!asked.is_empty());
        // All keys of up to three letters, and one after all of them for ranges without end.
        let keys = LETTERS.iter().flat_map(|one| LETTERS.iter().map(move |two| format!("{one}{two}")));
        let keys = keys.flat_map(|start| LETTERS.iter().map(move |three| format!("{start}{three}")));
        let keys: Vec<String> = keys.filter(|key| asked.contains(key.as_bytes())).collect();
        for writes in [false, true] {
            let granted = permissions.iter().filter(|one| !writes || one.kind != PermissionKind::Read);
            let has = |key: &String| granted.clone().any(|one| one.range().contains(key.as_bytes()));
            let need = if writes { Need::Write(asked.clone()) } else { Need::Read(asked.clone()) };
            let permitted = auth.permits(&actor(&auth, "a"), &[need]).is_ok();
            prop_assert_eq!(permitted, keys.iter().all(has), "{:?} of {:?}", asked, permissions);
        }
    }
}

#[test]
fn a_request_needs_a_user_with_rights_of_today() {
    let auth = with(&[permission(PermissionKind::Read, "a", "c")]);
    let read = [Need::Read(KeyRange::Key(bytes("b")))];
    let asks = |user: &str, needs: &[Need]| auth.permits(&actor(&auth, user), needs);
    assert_eq!(asks("a", &read), Ok(()));
    assert_eq!(asks("", &read), Err(AuthError::UserEmpty));
    assert_eq!(asks("", &[]), Ok(()), "an empty transaction");
    assert_eq!(asks("gone", &read), Err(AuthError::PermissionDenied));
    assert_eq!(asks("gone", &[Need::Root]), Err(AuthError::UserNotFound));
    assert_eq!(asks("a", &[Need::Root]), Err(AuthError::PermissionDenied));
    assert_eq!(
        asks("a", &[Need::Write(KeyRange::Key(bytes("b")))]),
        Err(AuthError::PermissionDenied)
    );
    assert_eq!(asks(ROOT, &[Need::Root, Need::Write(KeyRange::all())]), Ok(()));
    let old = Actor { user: "a".to_owned(), auth_revision: auth.revision - 1 };
    assert_eq!(auth.permits(&old, &read), Err(AuthError::OldRevision));
}

/// Published holes of etcd: nested transactions, previous values, and keys that hang on an attached lease.
#[test]
fn every_part_of_a_command_counts() {
    let put = |key: &str, prev_kv, lease| Put {
        key: bytes(key),
        value: Bytes::new(),
        lease: LeaseId(lease),
        prev_kv,
        ignore_value: false,
        ignore_lease: false,
        compressed: None,
    };
    let writer = with(&[permission(PermissionKind::Write, "w", "")]);
    let may = |command: &Command| {
        let keys_of = |lease: LeaseId| if lease.0 == 9 { vec![bytes("other")] } else { Vec::new() };
        writer.permits(&actor(&writer, "a"), &of_command(command, &keys_of)).is_ok()
    };
    assert!(may(&Command::Put(put("w", false, 0))) && may(&Command::Put(put("w", false, 1))));
    assert!(!may(&Command::Put(put("w", true, 0))), "the previous value");
    assert!(!may(&Command::Put(put("w", false, 9))), "another key would end with the lease");
    let inner = Txn { failure: vec![TxnOp::Put(put("x", false, 0))], ..Txn::default() };
    let outer = Txn { success: vec![TxnOp::Txn(inner)], ..Txn::default() };
    assert!(!may(&Command::Txn(outer)), "a branch that does not run");
    let range = KeyRange::Key(bytes("w"));
    assert!(may(&Command::DeleteRange(DeleteRange { range: range.clone(), prev_kv: false })));
    assert!(!may(&Command::DeleteRange(DeleteRange { range, prev_kv: true })));
}

#[test]
fn revisions_grow_as_in_etcd() {
    let mut auth = with(&[]);
    let name = |name: &str| name.to_owned();
    assert_eq!(auth.revision, 6, "enabling changes no revision");
    let again = AuthChange::UserGrant { user: name("a"), role: name("r") };
    assert_eq!(auth.change(&again, Index(8)), Ok(Vec::new()));
    assert_eq!(auth.revision, 6);
    for (change, error) in [
        (AuthChange::UserDelete { name: name(ROOT) }, AuthError::InvalidManagement),
        (AuthChange::RoleDelete { name: name(ROOT) }, AuthError::InvalidManagement),
        (
            AuthChange::UserRevoke { user: name(ROOT), role: name(ROOT) },
            AuthError::InvalidManagement,
        ),
        (AuthChange::UserAdd { name: name(""), password: None }, AuthError::UserEmpty),
        (AuthChange::UserAdd { name: name("a"), password: None }, AuthError::UserExists),
        (AuthChange::UserGrant { user: name("a"), role: name("x") }, AuthError::RoleNotFound),
        (AuthChange::UserRevoke { user: name("a"), role: name("x") }, AuthError::RoleNotGranted),
        (
            AuthChange::RoleGrant {
                role: name("r"),
                permission: permission(PermissionKind::Read, "b", "a"),
            },
            AuthError::InvalidManagement,
        ),
    ] {
        assert_eq!(auth.change(&change, Index(8)), Err(error), "{change:?}");
    }
    assert_eq!(auth.revision, 6, "refused changes change nothing");
    auth.change(&AuthChange::Disable, Index(9)).unwrap();
    assert_eq!((auth.revision, auth.change(&AuthChange::Disable, Index(9))), (7, Ok(Vec::new())));
}

fn apply(auth: &mut Auth, changes: impl IntoIterator<Item = AuthChange>) {
    for change in changes {
        auth.change(&change, Index(8)).unwrap();
    }
}

fn add_user(name: &str) -> AuthChange {
    AuthChange::UserAdd { name: name.to_owned(), password: None }
}

fn add_role(name: &str) -> AuthChange {
    AuthChange::RoleAdd { name: name.to_owned() }
}

fn give(user: &str, role: &str) -> AuthChange {
    AuthChange::UserGrant { user: user.to_owned(), role: role.to_owned() }
}

fn allow(role: &str, key: &str, range_end: &str) -> AuthChange {
    let permission = permission(PermissionKind::Read, key, range_end);
    AuthChange::RoleGrant { role: role.to_owned(), permission }
}

proptest! {
    /// Ranges add up in the same way whether one role has them, a few roles, or many.
    #[test]
    fn rights_add_up_across_roles(
        granted in proptest::collection::vec(ranges(), 0..6),
        roles in prop_oneof![Just(6), Just(FEW_ROLES)],
        asked in ranges(),
    ) {
        let permissions = granted.iter().map(|(key, end)| permission(PermissionKind::Read, key, end));
        let permissions: Vec<Permission> = permissions.filter(Permission::is_valid).collect();
        let need = [Need::Read(KeyRange::new(bytes(&asked.0), bytes(&asked.1)))];
        let mut auth = with(&[]);
        for role in (0..roles).map(|role| role.to_string()) {
            apply(&mut auth, [add_role(&role), give("a", &role)]);
        }
        for (at, permission) in permissions.iter().enumerate() {
            let grant = AuthChange::RoleGrant { role: at.to_string(), permission: permission.clone() };
            // Each round asks before the next change, so rights that were calculated too early would show.
            apply(&mut auth, [grant]);
            let permitted = auth.permits(&actor(&auth, "a"), &need).is_ok();
            prop_assert_eq!(permitted, allows(&permissions[..=at], &need[0]));
        }
    }
}

/// Users with a role of their own, and one that all have.
fn tenants(count: usize) -> Auth {
    let mut auth = with(&[]);
    for name in (0..count).map(|number| format!("t{number}")) {
        let own = [add_user(&name), add_role(&name), allow(&name, &name, ""), give(&name, &name)];
        apply(&mut auth, own.into_iter().chain([give(&name, "r")]));
    }
    auth
}

#[test]
fn a_change_copies_only_what_it_changes() {
    let before = tenants(1000);
    let delete = |role: &str| AuthChange::RoleDelete { name: role.to_owned() };
    for (change, users, roles) in [
        (add_user("new"), 1, 0),
        (add_role("new"), 0, 1),
        (give("t1", "t2"), 1, 0),
        (allow("r", "shared", ""), 0, 1),
        (delete("t1"), 1, 0),
        (delete("r"), 1001, 0),
    ] {
        let mut after = before.clone();
        apply(&mut after, [change.clone()]);
        let is_new_user =
            |name: &&str| before.user(name).map(from_ref) != after.user(name).map(from_ref);
        let is_new_role =
            |name: &&str| before.role(name).map(from_ref) != after.role(name).map(from_ref);
        let copied =
            (after.users().filter(is_new_user).count(), after.roles().filter(is_new_role).count());
        assert_eq!(copied, (users, roles), "{change:?}");
    }
}

#[test]
fn holders_and_sizes_follow_every_change() {
    let mut auth = tenants(20);
    let name = str::to_owned;
    apply(
        &mut auth,
        [
            AuthChange::UserRevoke { user: name("t1"), role: name("r") },
            AuthChange::UserDelete { name: name("t2") },
            AuthChange::RoleDelete { name: name("t1") },
            AuthChange::RoleRevoke { role: name("t3"), key: bytes("t3"), range_end: bytes("") },
            AuthChange::UserPassword { name: name(ROOT), password: name("longer") },
            AuthChange::RoleDelete { name: name("r") },
        ],
    );
    let mut loaded = Auth::default();
    auth.users().for_each(|name| drop(loaded.set_user(name, auth.user(name).cloned())));
    auth.roles().for_each(|name| drop(loaded.set_role(name, auth.role(name).cloned())));
    assert_eq!((&auth.holders, auth.bytes), (&loaded.holders, loaded.bytes));
    assert_eq!(auth.holders.size(), 1 + 18, "root, and the tenants that have their own role");
}

#[test]
fn changes_beyond_a_limit_are_refused() {
    let mut auth = with(&[]);
    let long = |bytes| "n".repeat(bytes);
    let hash = |bytes| AuthChange::UserPassword { name: "a".to_owned(), password: long(bytes) };
    let limited: [(&dyn Fn(usize) -> AuthChange, _, _); 5] = [
        (&|bytes| add_user(&long(bytes)), NAME_BYTES_MAX, Excess::Name),
        (&|bytes| add_role(&long(bytes)), NAME_BYTES_MAX, Excess::Name),
        (&hash, PASSWORD_HASH_BYTES_MAX, Excess::Password),
        (&|bytes| allow("r", &long(bytes), ""), PERMISSION_KEY_BYTES_MAX, Excess::PermissionKey),
        (&|bytes| allow("r", "a", &long(bytes)), PERMISSION_KEY_BYTES_MAX, Excess::PermissionKey),
    ];
    for (change, limit, excess) in limited {
        assert_eq!(check_auth(&auth, &change(limit)), Ok(()));
        assert_eq!(check_auth(&auth, &change(limit + 1)), Err(excess));
    }

    // The state machine takes what an earlier release has put into the log.
    let huge = long(AUTH_ITEM_BYTES_MAX);
    apply(
        &mut auth,
        [allow("r", &huge, ""), allow("r", "old", ""), add_role(&huge), give("a", &huge)],
    );
    assert_eq!(check_auth(&auth, &allow("r", "new", "")), Err(Excess::Role));
    assert_eq!(check_auth(&auth, &give("a", ROOT)), Err(Excess::User));
    assert_eq!(check_auth(&auth, &add_role("new")), Ok(()));
    auth.bytes = AUTH_BYTES_MAX;
    assert_eq!(check_auth(&auth, &add_role("new")), Err(Excess::Auth));
    let delete = AuthChange::RoleDelete { name: huge };
    for adds_nothing in [allow("r", "old", ""), give("a", "r"), add_role("r"), hash(60), delete] {
        assert_eq!(check_auth(&auth, &adds_nothing), Ok(()));
    }
}

#[test]
fn a_secret_that_may_be_in_a_file_is_replaced_once() {
    let replace = |key: &str| AuthChange::ReplaceTokenKey { token_key: bytes(key) };
    let mut auth = with(&[]);
    let (revision, switched_at) = (auth.revision, auth.switched_at);
    assert!(auth.needs_token_key() && !auth.lacks_token_key());
    apply(&mut auth, [replace("first"), replace("second")]);
    assert_eq!((&auth.token_key, auth.needs_token_key()), (&bytes("first"), false));
    assert_eq!((auth.revision, auth.switched_at), (revision, switched_at));
    assert_eq!(encode_auth(&auth)[..], *b"\x02\x01\x06\x07\x05first");

    auth.forget_token_key();
    assert_eq!(encode_auth(&auth)[..], *b"\x02\x01\x06\x07\x00");
    apply(&mut auth, [replace("restored")]);
    assert_eq!(auth.token_key, "restored");

    apply(&mut auth, [AuthChange::Disable, replace("unused")]);
    assert_eq!(encode_auth(&auth)[..], *b"\x01\x00\x07\x08\x08restored");
    apply(&mut auth, [AuthChange::EnablePrivately { token_key: bytes("own") }, replace("late")]);
    assert_eq!(auth.token_key, "own");
}
