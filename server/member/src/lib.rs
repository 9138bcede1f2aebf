//! A member without a client port: it applies what its cluster agrees on, takes part in consensus, and answers reads.
//!
//! [`lifecycle`] builds a [`node::Node`] from a data directory and flags. Modules use only those in lower rows:
//!
//! ```text
//!   lifecycle                    decides how the member starts
//!   node                         assembles it, and is its handle
//!   tasks, peer_side             background work; the calls of other members
//!   request                      the calls of clients
//!   leases, watch, inquiry
//!   quorum                       proposals, read indexes, changes of the membership
//!   handover                     which member should lead
//!   raft                         consensus
//!   apply, peer                  the only writer of the state; connections to other members
//!   budget, fair                 the memory of requests; the order in which they wait
//! ```

mod agreement;
mod apply;
pub mod audit;
mod availability;
pub mod budget;
mod caller;
mod cluster;
pub mod config;
pub mod error;
pub mod fair;
pub mod fatal;
pub mod fence;
mod handles;
pub mod handover;
pub mod health;
pub mod inquiry;
pub mod leases;
pub mod lifecycle;
pub mod limits;
mod migration;
pub mod node;
pub mod peer;
pub mod peer_side;
mod quorum;
mod raft;
pub mod refusals;
pub mod request;
pub mod stores;
mod tasks;
pub mod threads;
pub mod watch;

pub use self::caller::{Caller, User};
pub use self::peer::dialer::Dialer;
pub use self::raft::{ConsensusError, UnreadableLog};
