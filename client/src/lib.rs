//! A client for etcd's v3 API. It works with kvd and with etcd.
//!
//! The store holds *keys* with *values*, both bytes, ordered by key. Every change gets the next *revision*, one counter
//! for the whole store. Each key records the revision that created it, the revision that last changed it, and the
//! number of puts since its creation (its *version*). The store can be read as it was at any past revision until that
//! revision is *compacted*. A *watch* delivers the changes of keys, starting at any revision. A *lease* lives as long
//! as a client renews it; when it ends, its keys are deleted. A *transaction* evaluates comparisons and then runs one
//! of two lists of operations atomically.
//!
//! ```no_run
//! use kvd_client::{Client, Compare, Op, Options, Txn};
//!
//! # async fn run() -> Result<(), kvd_client::Error> {
//! let client = Client::connect(Options::new(["10.0.0.1:2379", "10.0.0.2:2379"])).await?;
//! client.put("color", "blue").await?;
//! let color = client.get("color").await?.expect("it was just put");
//! // Only if no other client has changed it meanwhile.
//! let unchanged = Compare::mod_revision("color").equals(color.mod_revision);
//! let done = client.commit(Txn::new().when(unchanged).then(Op::put("color", "green"))).await?;
//! assert!(done.succeeded);
//! # Ok(())
//! # }
//! ```
//!
//! # Guarantees
//!
//! - Every call ends by its deadline ([`Client::with_timeout`]).
//! - If a member is down, frozen or unreachable, the client moves to another member within a second. It uses the member
//!   again some time after the member has recovered. A slow member is not treated as dead: while a call waits, the
//!   client checks that the member is alive.
//! - A write is never sent twice unless the first attempt certainly had no effect. If that is not certain, the call
//!   returns [`Error::Unknown`] and the caller decides. [`Client::exactly_once`] gives each request an id, so that
//!   kvd's servers execute it once and the client can retry it safely.
//! - A [`Watch`] continues on another member when its member fails, and delivers every revision once.
//!
//! # Overview
//!
//! - [`Options`]: endpoints and timeouts; [`Tls`]: encryption; [`Credentials`]: the user; [`Discovery`]: endpoints from
//!   DNS, or from the members themselves.
//! - [`Client`]: every call of the API with its protobuf messages ([`proto`]), and shorter forms of the common calls.
//! - [`Txn`], [`Compare`], [`Op`]: transactions, built step by step.
//! - [`Client::watch`], [`Client::cache`]: following changes; [`Client::pages`]: ranges of any size;
//!   [`Client::within`]: a client restricted to a key prefix.
//! - [`concurrency`]: locks, elections and related primitives.

mod balance;
mod cache;
mod client;
pub mod concurrency;
mod damage;
mod discover;
mod error;
mod etcd_error;
mod hub;
mod namespace;
mod options;
mod pages;
mod prefix;
mod range_end;
mod rpc;
#[cfg(feature = "tls")]
mod tls;
mod trace;
mod txn;
mod watch;

pub use kvd_proto as proto;
/// The gRPC status codes in [`Error::Refused`].
pub use tonic::Code;

pub use crate::balance::endpoint_url;
pub use crate::cache::{Cache, Change};
pub use crate::client::{Client, ReadingChannel};
pub use crate::error::Error;
pub use crate::etcd_error::EtcdError;
pub use crate::hub::{Update, WatchEnd};
pub use crate::options::{Credentials, Discovery, Options};
pub use crate::pages::Pages;
pub use crate::range_end::{FROM_KEY, prefix_end, prefix_range};
pub use crate::rpc::{Leaders, LeaseKeeper, RangeStream, SnapshotStream};
#[cfg(feature = "tls")]
pub use crate::tls::Tls;
pub use crate::txn::{Committed, Compare, CompareNumber, CompareValue, Op, Txn};
pub use crate::watch::{Watch, WatchAnswer, WatchStream};
