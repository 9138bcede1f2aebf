//! Users and roles as a part of the state: what is refused, on every member and after every restart alike.

use std::sync::Arc;

use bytes::Bytes;
use kvd_core::auth::{AuthChange, AuthError, Permission, PermissionKind, ROOT, of_command};
use kvd_core::checkpoint::CheckpointStore;
use kvd_core::checkpoint::mem::MemStore;
use kvd_core::codec::encode_proposal;
use kvd_core::command::{Actor, Command, Entry, Proposal};
use kvd_core::ids::{Index, RequestId};
use kvd_core::outcome::{Applied, Rejection};
use kvd_core::state::{Options, State};
use kvd_core::view::View;
use proptest::prelude::*;

use crate::common::put_k;

use crate::common;

/// Users of the random histories; the first is no user.
const USERS: [&str; 4] = ["", ROOT, "a", "b"];

fn open(store: &Arc<MemStore>) -> State {
    State::open(Arc::clone(store) as Arc<dyn CheckpointStore>, Options::DEFAULT).expect("opens")
}

fn by(user: &str) -> Option<Actor> {
    Some(Actor { user: user.to_owned(), auth_revision: Actor::PRESENT })
}

/// Applies the next entry.
fn next(
    state: &mut State,
    actor: Option<Actor>,
    request_id: Option<RequestId>,
    command: Command,
) -> Applied {
    apply(state, &Proposal { actor, request_id, ..Proposal::internal(command) })
}

fn apply(state: &mut State, proposal: &Proposal) -> Applied {
    let index = state.applied().index.0 + 1;
    let proposal = Some(encode_proposal(proposal));
    let entry = Entry { log_id: common::log_id(index), proposal, membership: None };
    state.apply(&entry, true).expect("applies")
}

/// A state with `root`, and with users `a` and `b` who have a role of the same name.
fn guarded(store: &Arc<MemStore>) -> State {
    let mut state = open(store);
    let name = str::to_owned;
    let mut changes = vec![AuthChange::UserAdd { name: name(ROOT), password: Some(name("hash")) }];
    for user in ["a", "b"] {
        changes.push(AuthChange::UserAdd { name: name(user), password: None });
        changes.push(AuthChange::RoleAdd { name: name(user) });
        changes.push(AuthChange::UserGrant { user: name(user), role: name(user) });
    }
    changes.push(AuthChange::UserGrant { user: name(ROOT), role: name(ROOT) });
    changes.push(AuthChange::Enable { token_key: Bytes::from_static(b"key") });
    for change in changes {
        next(&mut state, None, None, Command::Auth(change)).outcome.expect("is allowed");
    }
    state
}

/// The member that proposes a write may not have applied the changes of its user.
#[test]
fn a_token_does_not_write_as_a_later_user_of_its_name() {
    let mut state = guarded(&Arc::default());
    let mut change = |change| {
        next(&mut state, None, None, Command::Auth(change)).outcome.expect("is allowed");
    };
    change(AuthChange::UserDelete { name: "a".to_owned() });
    change(AuthChange::UserAdd { name: "a".to_owned(), password: None });
    change(AuthChange::UserGrant { user: "a".to_owned(), role: ROOT.to_owned() });
    let added = state.publish().auth().user("a").expect("exists").password_set;
    let old = Some(Rejection::Auth(AuthError::OldRevision));
    for (password_at, refusal) in [(Some(added - 1), old), (Some(added), None), (None, None)] {
        let role = Command::Auth(AuthChange::RoleAdd { name: format!("{password_at:?}") });
        let proposal = Proposal { actor: by("a"), password_at, ..Proposal::internal(role) };
        assert_eq!(apply(&mut state, &proposal).outcome.err(), refusal, "{password_at:?}");
    }
}

fn change() -> BoxedStrategy<AuthChange> {
    let role = prop_oneof![Just("a".to_owned()), Just("b".to_owned())];
    let kind = prop_oneof![
        Just(PermissionKind::Read),
        Just(PermissionKind::Write),
        Just(PermissionKind::ReadWrite)
    ];
    let end = prop_oneof![Just(Bytes::new()), Just(Bytes::from_static(b"\0")), common::key()];
    prop_oneof![
        6 => (role.clone(), kind, common::key(), end.clone()).prop_map(|(role, kind, key, range_end)| {
            AuthChange::RoleGrant { role, permission: Permission { kind, key, range_end } }
        }),
        3 => (role.clone(), common::key(), end)
            .prop_map(|(role, key, range_end)| AuthChange::RoleRevoke { role, key, range_end }),
        1 => (role.clone(), role.clone())
            .prop_map(|(user, role)| AuthChange::UserGrant { user, role }),
        1 => (role.clone(), role).prop_map(|(user, role)| AuthChange::UserRevoke { user, role }),
    ]
    .boxed()
}

/// Whether one of the user's permissions allows to write this key. Looks at them one by one, unlike the state.
fn may_write(view: &View, user: &str, key: &[u8]) -> bool {
    let auth = view.auth();
    let Some(found) = auth.user(user) else { return false };
    found.roles.iter().any(|role| {
        let permissions = auth.role(role).map(|role| role.permissions.as_slice());
        role == ROOT
            || permissions.unwrap_or_default().iter().any(|permission| {
                permission.kind != PermissionKind::Read && permission.range().contains(key)
            })
    })
}

proptest! {
    /// Nobody changes a key without the right to it. A member that restarts from a checkpoint decides as one that never
    /// stopped.
    #[test]
    fn rights_hold_whatever_happens(
        steps in proptest::collection::vec(
            (0..USERS.len(), prop_oneof![1 => change().prop_map(Command::Auth), 2 => common::command()]),
            1..80,
        ),
        cut in 0_usize..80,
    ) {
        let store = Arc::default();
        let (mut whole, mut state) = (guarded(&Arc::default()), guarded(&store));
        for (at, (user, command)) in steps.into_iter().enumerate() {
            if at == cut {
                let checkpoint = state.checkpoint();
                store.commit(&checkpoint).expect("commits");
                state = open(&store);
            }
            let user = USERS[user];
            let before = state.publish();
            let applied = next(&mut state, by(user), None, command.clone());
            prop_assert_eq!(&applied, &next(&mut whole, by(user), None, command.clone()));
            for event in &applied.events {
                let key = &event.kv.key;
                prop_assert!(may_write(&before, user, key), "{user:?} changed {key:?} by {command:?}");
            }
            // A transaction without keys needs no right.
            if user.is_empty() && !of_command(&command, &|_lease| Vec::new()).is_empty() {
                prop_assert!(applied.outcome.is_err(), "{command:?}");
            }
        }
        let (state_now, whole_now) = (state.publish(), whole.publish());
        prop_assert_eq!(state_now.auth(), whole_now.auth());
        prop_assert_eq!(state_now.state_hash(), whole_now.state_hash());
        state.check().expect("holds");
    }
}

/// The remembered answer to a request belongs to the user who made it.
#[test]
fn a_repeated_id_of_another_user_is_another_request() {
    let mut state = guarded(&Arc::default());
    let opened = state.applied().index;
    let id = RequestId { client: 7, opened, sequence: 1, settled: 0 };
    let first = next(&mut state, by(ROOT), Some(id), put_k("secret"));
    first.outcome.as_ref().expect("root may do everything");
    let again = next(&mut state, by(ROOT), Some(id), put_k("secret"));
    assert!(again.repeated && again.outcome == first.outcome);
    let other = next(&mut state, by("a"), Some(id), put_k("secret"));
    assert_eq!(other.outcome, Err(Rejection::Auth(AuthError::PermissionDenied)));
    // Sessions end with the switch, as their owner is then another one.
    next(&mut state, by(ROOT), None, Command::Auth(AuthChange::Disable)).outcome.expect("is root");
    let later = next(&mut state, by(""), Some(id), put_k("secret"));
    assert_eq!(later.outcome, Err(Rejection::SessionUnknown));
    let id = RequestId { opened: Index(state.applied().index.0), ..id };
    next(&mut state, by(""), Some(id), put_k("open")).outcome.expect("authentication is off");
}

/// Bytes that each kind of change allocates among so many users. Each has a role of its own and the role `a`, which
/// has 20 permissions. The last number is for loading the state, for each user.
fn allocated_among(users: u64) -> Vec<u64> {
    let store = Arc::default();
    let mut state = guarded(&store);
    let name = str::to_owned;
    let allow = |role: &str, key: &str| {
        let (key, range_end) = (name(key).into(), Bytes::new());
        let permission = Permission { kind: PermissionKind::Write, key, range_end };
        AuthChange::RoleGrant { role: name(role), permission }
    };
    let tenant = |own: &str| {
        [
            AuthChange::UserAdd { name: name(own), password: None },
            AuthChange::RoleAdd { name: name(own) },
            allow(own, own),
            AuthChange::UserGrant { user: name(own), role: name(own) },
            AuthChange::UserGrant { user: name(own), role: name("a") },
        ]
    };
    let mut allocated = |change| {
        let counted = allocation_counter::measure(|| {
            next(&mut state, None, None, Command::Auth(change)).outcome.unwrap();
            state.publish();
        });
        counted.bytes_total
    };
    let shared = (0..20).map(|number| allow("a", &format!("shared{number}")));
    for change in shared.chain((0..users).flat_map(|number| tenant(&format!("t{number}")))) {
        allocated(change);
    }
    let changes = tenant("new").into_iter().chain([
        allow("a", "for all"),
        AuthChange::UserPassword { name: name("t1"), password: name("hash") },
        AuthChange::RoleDelete { name: name("t1") },
        AuthChange::UserDelete { name: name("t1") },
    ]);
    let mut bytes: Vec<u64> = changes.map(allocated).collect();
    store.commit(&state.checkpoint()).unwrap();
    bytes.push(allocation_counter::measure(|| drop(open(&store))).bytes_total / users);
    bytes
}

/// A hundred times as many users make the trees about twice as deep.
#[test]
fn a_change_costs_the_same_among_many_users() {
    let (few, many) = (allocated_among(100), allocated_among(10_000));
    assert!(few.iter().zip(&many).all(|(few, many)| *many < 3 * few), "{few:?} and {many:?}");
}
