//! Snapshots as files, and as the first state of a new cluster, over random histories.
//!
//! To repeat a failure, use the seed that proptest prints: `cargo test --workspace snapshot`.

use std::sync::Arc;

use kvd_core::auth::{AuthChange, ROOT};
use kvd_core::checkpoint::mem::MemStore;
use kvd_core::checkpoint::{Checkpoint, CheckpointStore};
use kvd_core::command::{AlarmChange, AlarmKind, Command, Membership, RangeQuery};
use kvd_core::event::KeyValue;
use kvd_core::excess::{Excess, check_command};
use kvd_core::ids::{ChangeId, LeaseId, MemberId, Revision};
use kvd_core::limits::ALARMS_MAX;
use kvd_core::outcome::Rejection;
use kvd_core::range::KeyRange;
use kvd_core::snapshot::Piece;
use kvd_core::snapshot::founding::Founding;
use kvd_core::snapshot::proof::Proof;
use kvd_core::state::{Options, State};
use kvd_core::view::{Access, View};
use kvd_etcd_files::bbolt::Db;
use kvd_etcd_files::buckets::{Import, Imported, OWN};
use kvd_etcd_files::{Plan, database, names_left_out};
use kvd_kit::settings;
use proptest::prelude::*;

use crate::common;

/// Number of revisions to skip, if requested.
const SKIPPED: i64 = 1_000_000;

fn open(store: Arc<MemStore>) -> State {
    State::open(store as Arc<dyn CheckpointStore>, Options::DEFAULT).expect("opens")
}

/// The state's file, read in pieces of this size.
fn file(state: &State, piece_bytes: usize) -> Vec<u8> {
    let mut plan = Plan::new(state.capture());
    while plan.step(Access::Disk).expect("reads") {}
    let mut stream = plan.finish().expect("is valid");
    let size = usize::try_from(stream.size_bytes()).expect("is small");
    let mut file = Vec::new();
    while let Some(bytes) = stream.next_bytes(piece_bytes, Access::Disk).expect("reads") {
        assert!(bytes.len() == piece_bytes || file.len() + bytes.len() == size);
        file.extend_from_slice(&bytes);
    }
    assert_eq!(file.len(), size);
    file
}

/// The state in the file, and its history as blocks. Without `own`, only etcd's buckets are read.
fn read(file: &[u8], own: bool) -> (Imported, Vec<Piece>) {
    let db = Db::open(file).expect("is a database");
    db.check().expect("is intact");
    let mut import = Import::default();
    for bucket in db.root().buckets() {
        let (name, bucket) = bucket.expect("reads");
        if name == OWN && !own {
            continue;
        }
        import.bucket(name.clone());
        for entry in bucket.entries() {
            let (key, value) = entry.expect("reads");
            import.take(&key, &value).expect("is sound");
        }
    }
    let blocks = database::blocks(&db, ChangeId::default()).expect("reads");
    let blocks =
        blocks.map(|it| it.expect("is sound")).map(|(id, block)| Piece::Block { id, block });
    (import.finish(false).expect("is sound"), blocks.collect())
}

/// The first checkpoint of a new cluster.
fn founded(
    state: &Imported,
    history: Vec<Piece>,
    members: &Membership,
    skipped: i64,
) -> Checkpoint {
    let header = Piece::Header { meta: Box::new(state.meta.clone()), base: None };
    let rows = state.rows.iter().cloned();
    let rows = rows.map(|(table, id, row)| Piece::Row { table, id, row });
    let pieces: Vec<Piece> = std::iter::once(header).chain(rows).chain(history).collect();
    let (mut proof, mut founding) = (Proof::default(), Founding::default());
    let mut stored = Vec::new();
    for piece in pieces.into_iter().chain([Piece::End]) {
        proof.take(&piece).expect("is a sound state");
        stored.extend(founding.take(piece).expect("is sound"));
    }
    assert_eq!(proof.proved(), Some((state.meta.revision, state.keys)));
    let (new, meta) = founding.finish(members.clone(), skipped).expect("had a header");
    stored.extend(new);
    let (mut rows, mut blocks) = (Vec::new(), Vec::new());
    for piece in stored {
        match piece {
            Piece::Row { table, id, row } => rows.push((table, id, Some(row))),
            Piece::Block { id, block } => blocks.push((id, block.into())),
            other => panic!("{other:?} is not stored"),
        }
    }
    Checkpoint { meta, blocks, rows, freed: Vec::new() }
}

fn keys(view: &View) -> Vec<KeyValue> {
    let answer = view.range(&RangeQuery::latest(KeyRange::all()), Access::Disk);
    answer.expect("reads").expect("is not refused").kvs
}

/// Leases and the number of their keys, without the index of the grant.
fn leases(view: &View) -> Vec<(LeaseId, i64, usize)> {
    let of = |(id, _)| {
        let info = view.lease(id).expect("was listed");
        (id, info.terms.ttl_seconds, info.keys.len())
    };
    view.leases().into_iter().map(of).collect()
}

/// One old member and one new one.
fn members() -> Membership {
    let ids = [MemberId(2), MemberId(9)];
    Membership {
        voters: vec![ids.into()],
        nodes: ids.map(|id| (id, vec![format!("http://new-{id}")])).into(),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: settings::sample(192), ..ProptestConfig::default() })]

    /// A file is as long as planned, whatever it contains and however it is read. A new cluster starts with everything
    /// from the old one except its members, also if only etcd's buckets are left.
    #[test]
    fn another_cluster_begins_with_all_keys(
        commands in proptest::collection::vec(common::command(), 1..60),
        piece_bytes in 1_usize..9000,
        skips in any::<bool>(),
        own in any::<bool>(),
    ) {
        let mut state = open(Arc::default());
        for entry in common::entries(commands) {
            state.apply(&entry, false).expect("applies");
        }
        let old = state.publish();
        let file = file(&state, piece_bytes);
        let (imported, history) = read(&file, own);
        prop_assert_eq!((imported.meta.revision, imported.keys), (old.revision(), old.count()));
        prop_assert_eq!(imported.meta.compacted, old.compacted());

        let skipped = if skips { SKIPPED } else { 0 };
        let checkpoint = founded(&imported, history, &members(), skipped);
        let store = Arc::new(MemStore::new());
        store.commit(&checkpoint).expect("commits");
        let mut state = open(store);
        state.check().expect("holds");
        let new = state.view();
        prop_assert_eq!(keys(&old), keys(&new));
        prop_assert_eq!(leases(&old), leases(&new));
        prop_assert_eq!(new.revision(), Revision(old.revision().0 + skipped));
        prop_assert!(new.at().index > old.at().index && new.at().term > old.at().term);
        prop_assert_eq!(&new.membership().1, &members());
        let present: Vec<_> = new.members().present.iter().collect();
        prop_assert!(present.iter().all(|(_, member)| member.incarnation.is_none() && !member.is_learner));
        let removed: &[u64] = if own { &[1, 3] } else { &[] };
        prop_assert!(new.members().removed.iter().map(|id| id.0).eq(removed.iter().copied()));
        prop_assert!(new.alarms().is_empty());
        if !skips {
            let from = old.compacted().map_or(2, |compacted| compacted.0.max(2));
            for revision in from..=old.revision().0 {
                let hash = |view: &View| view.hash_kv(revision, Access::Disk).expect("reads");
                prop_assert_eq!(hash(&old), hash(&new), "at {}", revision);
            }
        }
        if skips {
            let past = RangeQuery { revision: Some(old.revision()), ..RangeQuery::latest(KeyRange::all()) };
            let refused = new.range(&past, Access::Disk).expect("reads");
            prop_assert!(matches!(refused, Err(Rejection::Compacted)), "{:?}", refused);
        }
        // The new cluster accepts further entries.
        let next = common::log_id(new.at().index.0 + 1);
        let blank = kvd_core::command::Entry { log_id: next, proposal: None, membership: None };
        state.apply(&blank, false).expect("applies");
        state.check().expect("holds");
    }
}

/// A state after these commands.
fn after(commands: impl IntoIterator<Item = Command>) -> State {
    let mut state = open(Arc::default());
    for entry in common::entries(commands.into_iter().collect()) {
        state.apply(&entry, false).unwrap().outcome.unwrap();
    }
    state.publish();
    state
}

/// The state of a cluster that is restored from the file.
fn restored(file: &[u8], own: bool) -> View {
    let (imported, history) = read(file, own);
    let store = Arc::new(MemStore::new());
    store.commit(&founded(&imported, history, &members(), 0)).unwrap();
    let state = open(store);
    state.check().unwrap();
    state.view()
}

#[test]
fn a_file_lacks_the_secret_of_tokens() {
    const SECRET: &[u8] = b"the secret of tokens";
    for is_on in [true, false] {
        let changes = [
            AuthChange::UserAdd { name: ROOT.into(), password: None },
            AuthChange::UserGrant { user: ROOT.into(), role: ROOT.into() },
            AuthChange::Enable { token_key: SECRET.into() },
        ];
        let changes = changes.into_iter().chain((!is_on).then_some(AuthChange::Disable));
        let file = file(&after(changes.map(Command::Auth)), 4096);
        assert!(!file.windows(SECRET.len()).any(|bytes| bytes == SECRET));
        for own in [true, false] {
            assert_eq!(restored(&file, own).auth().lacks_token_key(), is_on);
        }
    }
}

/// Release a91b04f accepted names that are too long for keys of etcd's database.
#[test]
fn users_and_roles_beyond_the_limits_are_saved() {
    let names = [32_768, 32_769, 1_200_000].map(|bytes| "n".repeat(bytes));
    let changes = names.iter().flat_map(|name| {
        [
            AuthChange::RoleAdd { name: name.clone() },
            AuthChange::UserAdd { name: name.clone(), password: None },
            AuthChange::UserGrant { user: name.clone(), role: name.clone() },
        ]
    });
    let state = after(changes.map(Command::Auth));
    let (old, file) = (state.view(), file(&state, 1 << 20));
    assert!(restored(&file, true).auth() == old.auth());
    assert!(restored(&file, false).auth().roles().eq([&names[0]]), "etcd gets what it can store");
    assert_eq!(names_left_out(old.auth()), 4);
}

#[test]
fn only_members_raise_alarms_beyond_the_limit() {
    let raise = |id| {
        Command::Alarm(AlarmChange { raise: true, member: MemberId(id), kind: AlarmKind::NoSpace })
    };
    let state = after((100..).take(ALARMS_MAX).map(raise));
    let view = state.view();
    assert_eq!(check_command(&view, &raise(99)), Err(Excess::Alarms));
    for id in [0, 1, 100] {
        assert_eq!(check_command(&view, &raise(id)), Ok(()), "{id}");
    }
    assert!(restored(&file(&state, 4096), false).alarms().is_empty());
}
