//! Judges histories of an etcd v3 store. The input is the requests and answers of clients with their times; the output
//! is a verdict. The crate depends on no server or client.
//!
//! # How to use it
//!
//! One clock, one [`Checker`] (behind a lock, if clients run in parallel):
//!
//! ```
//! use kvd_check::{Caller, Checker, Event, EventKind, FinalRead, KeyValue, Limits, Outcome};
//! use kvd_check::{PutRequest, Reply, Request, Response};
//!
//! let mut checker = Checker::new(Limits::usual());
//! let caller = Caller { client: 1, member: 1 };
//! // Before the request can reach a member:
//! let op = checker.begin(10, caller, Request::Put(PutRequest::of("k", "unique 1")));
//! // When its outcome is known:
//! let reply = Reply::Put { prev_kv: None };
//! checker.end(20, op, Outcome::Answered { revision: 2, reply });
//! // Each member is watched from revision 1 on, all keys:
//! let (create_revision, mod_revision, version, lease) = (2, 2, 1, 0);
//! let (key, value) = ("k".into(), "unique 1".into());
//! let kv = KeyValue { key, value, create_revision, mod_revision, version, lease };
//! let event = Event { kind: EventKind::Put, kv: kv.clone(), prev_kv: None };
//! checker.witness(1, &[Response::events(21, 2, vec![event])]);
//! // When all is over, each member is read:
//! let end = FinalRead { member: 1, revision: 2, hash: 7, kvs: vec![kv] };
//! let summary = checker.finish(30, &[end]).expect("it is a correct history");
//! assert_eq!((summary.answered, summary.revision), (1, 2));
//! ```
//!
//! # Modules
//!
//! | module | judges |
//! |---|---|
//! | [`certificate`] | order, content, time and unknown outcomes of all requests, by their revisions; online |
//! | [`search`] | the same without using revisions, as a second opinion on windows of the history |
//! | [`watch`] | etcd's guarantees for watches |
//! | [`lease`] | leases end no earlier than promised, not much later, and with all keys at once |
//! | [`fencing`] | locks and elections |
//! | [`end_state`] | hashes and keys of all members at the end |
//!
//! [`model`] defines what a correct store does, [`state`] has its keys with their past, [`log`] has the changes that
//! witnesses report.
//!
//! # Its own tests
//!
//! - `cargo tools`: planted violations (`tests/check/planted`), each reported as its kind; ten thousand correct
//!   generated histories without a report; the search compared with the certificate.
//! - `KVD_RUNS=100000` checks more histories, `KVD_SEED=7` prints one.
//! - `cargo bench -p kvd-check --bench million` prints how long a million operations take.
//!
//! # Rules for workloads
//!
//! - The key and value of a put are unique among all unresolved writes.
//! - A delete whose outcome may be unknown is a transaction that also puts a unique marker.
//! - A lease that is revoked, or may expire, has a key of its own, so that its end makes a revision.
//! - Leases have ids that the client chose, never used twice.
//! - No other client writes or compacts.
//! - [`Outcome::Refused`] is only for requests that certainly did not happen; any other error is [`Outcome::Unknown`].

mod bytes;
pub mod certificate;
mod checker;
pub mod end_state;
mod event;
pub mod fencing;
mod history;
pub mod lease;
mod limits;
pub mod log;
pub mod model;
mod reply;
mod request;
pub mod search;
mod spread;
pub mod state;
mod store_time;
mod violation;
pub mod watch;

pub use bytes::Bytes;
pub use checker::{Checker, Summary};
pub use end_state::FinalRead;
pub use event::{Event, EventKind, Response, WatchId, WatchRequest};
pub use fencing::Acquisition;
pub use history::{Caller, History, Member, Nanos, OpId, Operation};
pub use limits::Limits;
pub use reply::{KeyValue, Outcome, RangeReply, Refusal, Reply};
pub use request::{
    Compare, DeleteRequest, KeyRange, LeaseId, PutRequest, RangeRequest, Relation, Request,
    Revision, Target, TxnOp, TxnRequest,
};
pub use violation::{Kind, Violation};
