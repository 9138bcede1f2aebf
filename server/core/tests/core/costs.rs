//! What applying the most expensive entries costs, in allocated bytes and visited keys, on stores of two sizes.

use std::sync::Arc;

use bytes::Bytes;
use kvd_core::auth::{AuthChange, Permission, PermissionKind, ROOT};
use kvd_core::checkpoint::CheckpointStore;
use kvd_core::checkpoint::mem::MemStore;
use kvd_core::codec::{encode_outcome, encode_proposal};
use kvd_core::command::{
    Actor, Command, Compare, CompareOperator, CompareTarget, DeleteRange, Entry, LeaseGrant,
    Proposal, Put, RangeQuery, SortOrder, SortTarget, Txn, TxnOp,
};
use kvd_core::ids::{LeaseId, RequestId, Revision};
use kvd_core::limits::{KEY_WORK, REQUEST_ANSWER_BYTES_MAX};
use kvd_core::meter::{Cost, VISITS};
use kvd_core::outcome::{Applied, Rejection};
use kvd_core::range::KeyRange;
use kvd_core::state::{Options, State};
use kvd_core::view::Access;
use kvd_kit::settings::seeds;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::common;

/// Live keys of the two stores. Each has as many deleted ones.
const SIZES: [usize; 2] = [2_000, 16_000];
const VALUE_BYTES: usize = 300;
/// The lease of all live keys.
const LEASE: LeaseId = LeaseId(7);
/// The limit in the entries. It is lower than the real one, so that small stores reach it.
const WORK_MAX: u64 = 64 << 10;
/// The limit of the member where the client waits.
const ANSWER: Cost = Cost { keys: 8 << 10, work: WORK_MAX, answer: 256 << 10, sorting: 256 << 10 };
/// Transactions in an expensive request, and the operations in each.
const FAN: usize = 16;

struct Store {
    state: State,
    /// Requests with an id so far.
    sequence: u64,
}

/// What an entry did, and what it cost.
#[derive(Debug)]
struct Measured {
    applied: Applied,
    visits: u64,
    peak_bytes: u64,
}

fn key(kind: &str, number: usize) -> Bytes {
    format!("{kind}/{number:06}").into()
}

fn put(key: Bytes) -> Put {
    let value = Bytes::from_static(&[b'v'; VALUE_BYTES]);
    Put {
        key,
        value,
        lease: LEASE,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
        compressed: None,
    }
}

fn prefix(kind: &str) -> KeyRange {
    KeyRange::Between { start: format!("{kind}/").into(), end: format!("{kind}0").into() }
}

fn run(success: Vec<TxnOp>) -> Txn {
    Txn { success, ..Txn::default() }
}

impl Store {
    /// A store on disk, with `root`, `writer` who may do everything with keys, and `nobody`.
    fn of(keys: usize) -> Self {
        let disk = Arc::new(MemStore::new());
        let state = State::open(Arc::clone(&disk) as _, Options { cache_bytes: 0 }).unwrap();
        let mut store = Self { state, sequence: 0 };
        let name = str::to_owned;
        let all = Permission {
            kind: PermissionKind::ReadWrite,
            key: "\0".into(),
            range_end: "\0".into(),
        };
        let users = [ROOT, "writer", "nobody"]
            .map(|user| AuthChange::UserAdd { name: name(user), password: None });
        let rights = [
            AuthChange::RoleAdd { name: name("all") },
            AuthChange::RoleGrant { role: name("all"), permission: all },
            AuthChange::UserGrant { user: name("writer"), role: name("all") },
            AuthChange::UserGrant { user: name(ROOT), role: name(ROOT) },
            AuthChange::Enable { token_key: "key".into() },
        ];
        let fill =
            |kind| Command::Txn(run((0..keys).map(|it| TxnOp::Put(put(key(kind, it)))).collect()));
        let commands = [
            Command::LeaseGrant(LeaseGrant { id: LEASE, ttl_seconds: 600 }),
            fill("live"),
            fill("dead"),
            Command::DeleteRange(DeleteRange { range: prefix("dead"), prev_kv: false }),
        ];
        for command in
            commands.into_iter().chain(users.into_iter().chain(rights).map(Command::Auth))
        {
            store.apply(&Proposal::internal(command), None).applied.outcome.unwrap();
        }
        let checkpoint = store.state.checkpoint();
        disk.commit(&checkpoint).unwrap();
        store.state.checkpointed(&checkpoint.meta);
        store
    }

    fn proposal(&mut self, user: &str, has_id: bool, work_max: Option<u64>, txn: Txn) -> Proposal {
        self.sequence += u64::from(has_id);
        let (opened, sequence) = (self.state.view().auth().switched_at, self.sequence);
        let request_id =
            has_id.then(|| RequestId { client: 1, opened, sequence, settled: sequence - 1 });
        let actor = Some(Actor { user: user.to_owned(), auth_revision: Actor::PRESENT });
        Proposal { request_id, actor, work_max, ..Proposal::internal(Command::Txn(txn)) }
    }

    fn apply(&mut self, proposal: &Proposal, answer: Option<Cost>) -> Measured {
        let log_id = common::log_id(self.state.applied().index.0 + 1);
        let entry = Entry { log_id, proposal: Some(encode_proposal(proposal)), membership: None };
        let (before, mut applied) = (VISITS.get(), None);
        let memory =
            allocation_counter::measure(|| applied = Some(self.state.apply_within(&entry, answer)));
        let visits = VISITS.get() - before;
        self.state.publish();
        Measured { applied: applied.unwrap().unwrap(), visits, peak_bytes: memory.bytes_max }
    }
}

/// A nested transaction whose parts each name a whole prefix, or the lease of all keys.
fn expensive(random: &mut StdRng) -> Txn {
    // Each request has a few kinds of parts, so that no kind always hides behind another one's limit.
    let kinds: Vec<u8> =
        (0..random.random_range(1..=3)).map(|_| random.random_range(0..7)).collect();
    let mut next = 0;
    let mut nested = |random: &mut StdRng| {
        let mut txn = Txn::default();
        for _ in 0..FAN {
            next += 1;
            let compare = |kind, target| Compare {
                range: prefix(kind),
                operator: CompareOperator::Unknown,
                target,
            };
            match kinds.choose(random).unwrap() {
                0 => txn.compares.push(compare("live", CompareTarget::Value("v".into()))),
                1 => txn.compares.push(compare("live", CompareTarget::Version(0))),
                2 => txn.compares.push(compare("dead", CompareTarget::Mod(0))),
                3 => txn.success.push(TxnOp::Put(put(key("new", next)))),
                4 => {
                    let kept = Put {
                        value: Bytes::new(),
                        ignore_value: true,
                        prev_kv: true,
                        ..put(key("live", next))
                    };
                    txn.success.push(TxnOp::Put(kept));
                }
                5 => txn
                    .success
                    .push(TxnOp::DeleteRange(DeleteRange { range: prefix("dead"), prev_kv: true })),
                _ => txn.success.push(TxnOp::Range(query(random))),
            }
        }
        TxnOp::Txn(txn)
    };
    run((0..FAN).map(|_| nested(random)).collect())
}

fn query(random: &mut StdRng) -> RangeQuery {
    let targets = [SortTarget::Key, SortTarget::Version, SortTarget::Mod, SortTarget::Value];
    RangeQuery {
        limit: *[None, Some(1), Some(1 << 40)].choose(random).unwrap(),
        sort_target: *targets.choose(random).unwrap(),
        sort_order: *[SortOrder::None, SortOrder::Descend].choose(random).unwrap(),
        revision: random.random_bool(0.2).then(|| Revision(random.random_range(1..=2))),
        keys_only: random.random(),
        count_only: random.random_bool(0.1),
        ..RangeQuery::latest(prefix("live"))
    }
}

/// The bounds depend on the limits and on the size of the request. They are below the cost of one pass over the larger
/// store, and a request asks for hundreds.
#[test]
fn no_entry_costs_more_in_a_larger_store() {
    const PARTS: u64 = (FAN * FAN) as u64;
    // A part can end in two leaves of deleted keys, for each of its change and two answers.
    const LEAVES: u64 = PARTS * 3 * 2 * 56;
    const PEAK_BYTES_MAX: u64 = 1 << 20;
    let mut stores = SIZES.map(|keys| [Store::of(keys), Store::of(keys)]);
    let mut outcomes = [0; 3];
    for seed in seeds(60) {
        let random = &mut StdRng::seed_from_u64(seed);
        let user = *[ROOT, "writer", "writer", "nobody"].choose(random).unwrap();
        let (has_id, txn) = (random.random(), expensive(random));
        let touches_dead = format!("{txn:?}").contains("dead");
        let visits_max =
            3 * WORK_MAX / KEY_WORK + 4 * PARTS + if touches_dead { LEAVES } else { 0 };
        for [leader, follower] in &mut stores {
            let proposal = leader.proposal(user, has_id, Some(WORK_MAX), txn.clone());
            let (asked, unasked) =
                (leader.apply(&proposal, Some(ANSWER)), follower.apply(&proposal, None));
            for Measured { visits, peak_bytes, .. } in [&asked, &unasked] {
                assert!(*visits <= visits_max, "seed {seed}: {visits} visits");
                assert!(*peak_bytes <= PEAK_BYTES_MAX, "seed {seed}: {peak_bytes} bytes");
            }
            assert_eq!(leader.state.hash(), follower.state.hash(), "seed {seed}");
            match (asked.applied.outcome, unasked.applied.outcome) {
                (Ok(_), Ok(_)) => outcomes[0] += 1,
                (Err(Rejection::AnswerNotKept { .. }), Ok(_)) => outcomes[1] += 1,
                (asked, unasked) => {
                    assert!(
                        asked == unasked
                            && leader.state.revision_and_compacted()
                                == follower.state.revision_and_compacted(),
                        "seed {seed}"
                    );
                    outcomes[2] += u32::from(asked == Err(Rejection::TooMuchWork));
                }
            }
        }
    }
    assert!(seeds(60).count() < 60 || outcomes.iter().all(|count| *count > 0), "{outcomes:?}");
}

/// Entries of earlier releases have no limit. They keep their results, and still need little memory.
#[test]
fn an_entry_without_a_limit_reads_only_what_its_result_depends_on() {
    let mut store = Store::of(SIZES[1]);
    let by_value = RangeQuery {
        sort_target: SortTarget::Value,
        sort_order: SortOrder::Ascend,
        ..RangeQuery::latest(prefix("live"))
    };
    let many = |op: &dyn Fn(usize) -> TxnOp| run((0..127).map(op).collect());
    let ranges = many(&|_| TxnOp::Range(RangeQuery::latest(prefix("live"))));
    let sorted = many(&|_| TxnOp::Range(by_value.clone()));
    let attached = many(&|number| TxnOp::Put(put(key("new", number))));
    for (user, has_id, txn, visits_max) in [
        ("writer", false, &ranges, 0),
        // A remembered answer is read twice: first to find damage, before anything changes.
        ("writer", true, &ranges, 800),
        ("writer", true, &sorted, 800),
        (ROOT, false, &attached, 1),
        ("writer", true, &attached, 1),
        ("nobody", false, &attached, 1),
    ] {
        let proposal = store.proposal(user, has_id, None, txn.clone());
        let Measured { applied, visits, peak_bytes } = store.apply(&proposal, None);
        assert_eq!(applied.outcome.is_ok(), user != "nobody");
        assert!(
            visits <= visits_max && peak_bytes < 512 << 10,
            "{user}: {visits} visits, {peak_bytes} bytes"
        );
    }
    let compare = Compare {
        range: prefix("live"),
        operator: CompareOperator::Unknown,
        target: CompareTarget::Value("".into()),
    };
    let proposal =
        store.proposal("writer", false, None, Txn { compares: vec![compare], ..Txn::default() });
    let Measured { applied, peak_bytes, .. } = store.apply(&proposal, None);
    assert!(applied.outcome.is_ok() && peak_bytes < 64 << 10, "{peak_bytes} bytes");
}

/// A delete keeps a record for each key. A list of events would double that.
#[test]
fn a_large_delete_takes_memory_only_for_its_records() {
    let mut store = Store::of(SIZES[1]);
    let delete = Command::DeleteRange(DeleteRange { range: prefix("live"), prev_kv: true });
    let Measured { applied, peak_bytes, .. } = store.apply(&Proposal::internal(delete), None);
    assert_eq!((applied.changed.deletes, applied.events.len()), (SIZES[1] as u64, 0));
    assert!(peak_bytes < 200 * applied.changed.deletes, "{peak_bytes} bytes");
    store.state.check().unwrap();
}

/// Members stop building an answer early. They must still remember exactly those that earlier releases did, or their
/// states would differ. Keys and operations that are as short as possible come nearest to the limit on memory.
#[test]
fn every_answer_that_fits_is_remembered() {
    let mut state = State::open(Arc::new(MemStore::new()), Options::DEFAULT).unwrap();
    let tiny = |key: u8| Put { value: Bytes::new(), lease: LeaseId(-1), ..put(vec![key].into()) };
    let grant = Command::LeaseGrant(LeaseGrant { id: LeaseId(-1), ttl_seconds: 1 });
    state.apply(&common::entry(1, grant), false).unwrap();
    let fill = Command::Txn(run((1..=200).map(|key| TxnOp::Put(tiny(key))).collect()));
    state.apply(&common::entry(2, fill), false).unwrap();
    let mut store = Store { state, sequence: 0 };
    let keys = |limit| {
        run(vec![TxnOp::Range(RangeQuery {
            limit: Some(limit),
            ..RangeQuery::latest(KeyRange::all())
        })])
    };
    let ops = |count| run(vec![TxnOp::Put(tiny(0)); count]);
    for txns in [(130..160).map(keys).collect::<Vec<_>>(), (325..345).map(ops).collect()] {
        let mut fitting = 0;
        for txn in &txns {
            let mut proposal = store.proposal("", true, None, txn.clone());
            proposal.request_id =
                proposal.request_id.map(|id| RequestId { opened: id.opened.next(), ..id });
            let first = store.apply(&proposal, Some(Cost::ANY)).applied;
            let fits = encode_outcome(&first).len() <= REQUEST_ANSWER_BYTES_MAX;
            assert!(first.outcome.is_ok());
            assert_eq!(store.apply(&proposal, None).applied.outcome == first.outcome, fits);
            fitting += usize::from(fits);
        }
        assert!(0 < fitting && fitting < txns.len(), "the limit lies within these sizes");
    }
}

proptest::proptest! {
    /// A View foresees the refusals of the state machine, and a later one can build its answers.
    #[test]
    fn a_view_foresees_the_next_entry_and_answers_it_later(
        commands in proptest::collection::vec(common::command(), 1..60),
    ) {
        let mut state = State::open(Arc::new(MemStore::new()), Options::DEFAULT).unwrap();
        let from_clients = commands.into_iter().filter(|it| !matches!(it, Command::Publish(_)));
        let mut written = Vec::new();
        for (index, command) in (1..).zip(from_clients) {
            let view = state.publish();
            let foreseen = view.foresee(&Proposal::internal(command.clone()), Access::Disk).unwrap();
            let applied = state.apply(&common::entry(index, command.clone()), true).unwrap();
            proptest::prop_assert_eq!(foreseen.err(), applied.outcome.clone().err());
            if matches!(command, Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_)) {
                written.extend(applied.outcome.is_ok().then_some((view, command, applied)));
            }
        }
        let newest = state.publish();
        for (view, command, applied) in written {
            let (view, before) = (newest.with_history_of(&view), applied.revision_before.unwrap());
            let answer = view.written_answer(&command, before, Access::Disk).unwrap().unwrap();
            proptest::prop_assert_eq!(answer.revision, applied.revision);
            proptest::prop_assert_eq!(Ok(answer.decoded().unwrap()), applied.outcome);
        }
    }
}

/// Kubernetes reads all pages of a list at the revision of the first.
#[test]
fn a_page_of_an_earlier_revision_costs_its_own_length() {
    let mut state = State::open(Arc::new(MemStore::new()), Options::DEFAULT).unwrap();
    let mut apply = |command| {
        let entry = common::entry(state.applied().index.0 + 1, command);
        state.apply(&entry, false).unwrap().revision
    };
    let plain = |number| Command::Put(Put { lease: LeaseId(0), ..put(key("k", number)) });
    let revision = (0..20_000).map(|number| apply(plain(number))).max();
    for number in (0..20_000).step_by(7) {
        apply(plain(number));
    }
    apply(plain(20_000));
    apply(Command::DeleteRange(DeleteRange {
        range: KeyRange::Key(key("k", 9_000)),
        prev_kv: false,
    }));
    let page = RangeQuery {
        revision,
        limit: Some(10),
        ..RangeQuery::latest(KeyRange::From(key("k", 50)))
    };
    let (view, before) = (state.publish(), VISITS.get());
    let answer = view.range(&page, Access::Disk).unwrap().unwrap();
    assert_eq!((answer.count, answer.kvs.len(), answer.more), (19_950, 10, true));
    assert!(VISITS.get() - before < 300, "{} keys were visited", VISITS.get() - before);
}
