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
//!   handover, unlogged           moves leadership; what a leader must know of its predecessors' renewals
//!   verdict                      whether this member serves, leads and stands for election
//!   raft                         consensus
//!   apply, peer                  the only writer of the state; connections to other members
//!   budget, fair                 the memory of requests; the order in which they wait
//!   timing, presence             the limits between members; the pauses of this process
//! ```

mod agreement;
mod apply;
pub mod audit;
mod availability;
pub mod budget;
mod caller;
mod cluster;
pub mod config;
mod damage;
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
pub mod memory;
mod migration;
pub mod node;
pub mod peer;
pub mod peer_side;
mod presence;
mod quorum;
mod raft;
pub mod refusals;
pub mod request;
mod space;
pub mod stores;
mod tasks;
pub mod threads;
mod timing;
mod unlogged;
mod verdict;
pub mod watch;

pub use self::caller::{Caller, User};
pub use self::peer::dialer::Dialer;
pub use self::raft::{ConsensusError, UnreadableLog};
pub use self::timing::Timing;
