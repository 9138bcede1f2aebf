//! Quotas beyond the model's small histories: their rows, many revisions, many quotas, and the writes that rates count.

use std::sync::Arc;

use bytes::Bytes;
use kvd_core::auth::AuthError;
use kvd_core::checkpoint::mem::MemStore;
use kvd_core::checkpoint::{CheckpointStore, Table};
use kvd_core::codec::{Format, encode_proposal};
use kvd_core::command::{
    Actor, AuthChange, Command, Compact, DeleteRange, Entry, LeaseGrant, LeaseRevoke, Limits,
    Proposal, Put, QuotaChange, Scope, Txn, TxnOp,
};
use kvd_core::excess::{Excess, check_command};
use kvd_core::ids::{LeaseId, QuotaId};
use kvd_core::limits::{QUOTA_PREFIX_BYTES_MAX, QUOTAS_MAX};
use kvd_core::meter::VISITS;
use kvd_core::outcome::Rejection;
use kvd_core::quota::Usage;
use kvd_core::range::KeyRange;
use kvd_core::state::{Options, State};

use crate::common::log_id;

/// A state with the users `root` and `a`, who may do everything, and `b`, who may do nothing.
struct Machine {
    store: Arc<MemStore>,
    state: State,
}

impl Machine {
    fn new() -> Self {
        let store = Arc::new(MemStore::new());
        let mut machine = Self { state: open(&store), store };
        let add = |name: &str| AuthChange::UserAdd { name: name.into(), password: None };
        let grant = |user: &str| AuthChange::UserGrant { user: user.into(), role: "root".into() };
        let enable = AuthChange::Enable { token_key: "secret".into() };
        for change in [add("root"), add("a"), add("b"), grant("root"), grant("a"), enable] {
            machine.apply("root", Command::Auth(change)).unwrap();
        }
        machine
    }

    fn apply(&mut self, user: &str, command: Command) -> Result<(), Rejection> {
        let proposal = Some(encode_proposal(&by(user, command)));
        let log_id = log_id(self.state.applied().index.0 + 1);
        let applied = self.state.apply(&Entry { log_id, proposal, membership: None }, true);
        self.state.publish();
        applied.unwrap().outcome.map(drop)
    }

    fn compact(&mut self) {
        let revision = self.state.view().revision().0;
        self.apply("root", Command::Compact(Compact { revision })).unwrap();
    }

    fn usage(&self) -> Vec<Usage> {
        self.state.view().quotas().all().map(|quota| quota.usage).collect()
    }

    /// Writes a checkpoint, and opens it. Returns the rows of quotas and writers that it changed, in hex.
    fn restart(&mut self) -> Vec<String> {
        self.state.check().unwrap();
        let (checkpoint, usage) = (self.state.checkpoint(), self.usage());
        self.store.commit(&checkpoint).unwrap();
        self.state = open(&self.store);
        assert_eq!(self.usage(), usage);
        let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let rows = checkpoint.rows.iter().filter(|(table, ..)| *table >= Table::Quota);
        rows.map(|(table, id, row)| {
            format!("{} {} {}", *table as u8, hex(id), hex(row.as_deref().unwrap_or_default()))
        })
        .collect()
    }
}

fn open(store: &Arc<MemStore>) -> State {
    State::open(Arc::clone(store) as Arc<dyn CheckpointStore>, Options::DEFAULT).unwrap()
}

fn by(user: &str, command: Command) -> Proposal {
    let actor = Some(Actor { user: user.into(), auth_revision: Actor::PRESENT });
    Proposal { actor, ..Proposal::internal(command) }
}

fn prefix(prefix: &str) -> Scope {
    Scope::Prefix(Bytes::copy_from_slice(prefix.as_bytes()))
}

fn user(name: &str) -> Scope {
    Scope::User(name.into())
}

fn set(scope: Scope, keys: Option<u64>, rate: Option<u64>) -> Command {
    Command::Quota(QuotaChange::Set(scope, Limits { bytes: None, keys, rate }))
}

fn put(key: &str) -> Put {
    Put {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: "v".into(),
        lease: LeaseId(0),
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
        compressed: None,
    }
}

fn delete(range: KeyRange) -> DeleteRange {
    DeleteRange { range, prev_kv: false }
}

#[test]
fn rows_are_locked_and_leave_with_their_quotas() {
    let [mut limited, mut plain] = [Machine::new(), Machine::new()];
    limited.apply("root", set(prefix("k"), Some(300), Some(2))).unwrap();
    limited.apply("root", set(user("a"), None, None)).unwrap();
    for name in ["a", "root", "a"] {
        limited.apply(name, Command::Put(put("k"))).unwrap();
        plain.apply(name, Command::Put(put("k"))).unwrap();
    }
    let none = "ffffffffffffffffff01";
    let rows = [
        format!("10 0000 0101016b{none}ac0202"),
        format!("10 0001 01020161{none}{none}{none}"),
        "11 00000000000000 01020001040001".to_owned(),
    ];
    assert_eq!(limited.restart(), rows);
    assert_eq!(limited.state.view().format(), Format::Third);
    for scope in [prefix("k"), user("a")] {
        limited.apply("root", Command::Quota(QuotaChange::Remove(scope))).unwrap();
    }
    assert_eq!(limited.state.hash(), plain.state.hash());
    assert_eq!(limited.state.view().format(), Format::Second);
}

#[test]
fn a_compaction_frees_many_revisions_without_visiting_a_key() {
    let mut machine = Machine::new();
    for scope in [prefix("k"), user("a"), user("root")] {
        machine.apply("root", set(scope, None, None)).unwrap();
    }
    machine.apply("a", Command::Put(put("lasting"))).unwrap();
    let lasting = machine.usage()[1];
    for number in 0..1000 {
        let name = if number % 3 == 0 { "root" } else { "a" };
        machine.apply(name, Command::Put(put(&format!("k{}", number % 700)))).unwrap();
    }
    assert_eq!(machine.restart().len(), 3 + 4, "three quotas, and four spans");
    let all = KeyRange::Between { start: "k".into(), end: "l".into() };
    machine.apply("root", Command::DeleteRange(delete(all))).unwrap();
    assert!(machine.usage().iter().all(|usage| usage.bytes > 1000 && usage.keys <= 1));
    let visits = VISITS.get();
    machine.compact();
    assert_eq!(VISITS.get(), visits);
    assert_eq!(machine.usage(), [Usage::default(), lasting, Usage::default()]);
    let rows = machine.restart();
    assert_eq!(
        rows.iter().filter(|row| row.ends_with(' ')).count(),
        3,
        "one span is left: {rows:?}"
    );
}

#[test]
fn changes_that_are_not_possible_are_refused() {
    let mut machine = Machine::new();
    let denied = machine.apply("b", set(user("b"), None, None));
    assert_eq!(denied, Err(AuthError::PermissionDenied.into()));
    let misspelled = machine.apply("root", set(user("c"), None, None));
    assert_eq!(misspelled, Err(AuthError::UserNotFound.into()));
    let view = machine.state.view();
    let long = prefix(&"p".repeat(QUOTA_PREFIX_BYTES_MAX + 1));
    assert_eq!(check_command(&view, &set(long, None, None)), Err(Excess::Prefix));
    assert_eq!(check_command(&view, &set(user("a"), None, Some(0))), Err(Excess::Rate));
    // Without a View that shares them, the settings are not copied for each change.
    for number in 0..QUOTAS_MAX {
        let command = set(prefix(&format!("{number}/")), None, None);
        let entry = crate::common::entry(100 + u64::from(number), command);
        machine.state.apply(&entry, true).unwrap().outcome.unwrap();
    }
    assert_eq!(
        machine.apply("root", set(prefix("more"), None, None)),
        Err(Rejection::TooManyQuotas)
    );
    machine.apply("root", set(prefix("7/"), Some(0), None)).unwrap();
    assert_eq!(machine.apply("a", Command::Put(put("7/k"))), Err(Rejection::QuotaFull(QuotaId(7))));
}

#[test]
fn rates_count_puts_and_deletes() {
    let mut machine = Machine::new();
    for (scope, rate) in
        [(prefix("p"), Some(1)), (prefix("pp"), Some(1)), (user("a"), Some(1)), (prefix(""), None)]
    {
        machine.apply("root", set(scope, None, rate)).unwrap();
    }
    let puts = |keys: &[&str]| keys.iter().map(|key| TxnOp::Put(put(key))).collect::<Vec<_>>();
    let branches = Txn { success: puts(&["p1", "p2"]), failure: puts(&["pp"]), ..Txn::default() };
    let success = [puts(&["x"]), vec![TxnOp::Txn(branches.clone())]].concat();
    let (id, view) = (LeaseId(1), machine.state.view());
    for (name, command, expected) in [
        ("root", Command::Put(put("x")), [0, 0, 0, 0]),
        ("root", Command::Put(put("p")), [1, 0, 0, 0]),
        ("a", Command::Put(put("ppp")), [1, 1, 1, 0]),
        ("a", Command::DeleteRange(delete(KeyRange::Key("p1".into()))), [1, 0, 1, 0]),
        ("a", Command::DeleteRange(delete(KeyRange::From("p".into()))), [0, 0, 1, 0]),
        ("a", Command::Txn(branches), [2, 1, 2, 0]),
        ("a", Command::Txn(Txn { success, ..Txn::default() }), [2, 1, 3, 0]),
        ("a", Command::LeaseGrant(LeaseGrant { id, ttl_seconds: 1 }), [0, 0, 1, 0]),
        ("a", Command::LeaseRevoke(LeaseRevoke { id }), [0, 0, 0, 0]),
        ("a", Command::Compact(Compact { revision: 1 }), [0, 0, 0, 0]),
    ] {
        let proposal = by(name, command);
        let writes = view.quotas().writes(view.auth(), &proposal);
        let counted = [0, 1, 2, 3].map(|id| writes.get(&QuotaId(id)).copied().unwrap_or(0));
        assert_eq!(counted, expected, "{proposal:?}");
    }
}
