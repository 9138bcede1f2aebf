//! A member without a client port: it applies what its cluster agrees on, takes part in consensus, and answers reads.
//!
//! [`lifecycle`] builds a [`node::Node`] from a data directory and flags. Services call the node. The node proposes
//! through `raft`, which gives committed entries to `apply`, the only writer of the state.

mod agreement;
mod apply;
pub mod audit;
mod availability;
pub mod budget;
mod caller;
mod cluster;
pub mod config;
pub mod error;
pub mod fatal;
pub mod fence;
pub mod leases;
pub mod lifecycle;
pub mod limits;
mod migration;
pub mod node;
pub mod peer;
pub mod peer_side;
mod quorum;
mod raft;
pub mod request;
pub mod stores;
mod tasks;
pub mod threads;
pub mod watch;

pub use kvd_net::{Client, shutdown, transport as net};

pub use self::caller::{Caller, User};
pub use self::peer::dialer::Dialer;
pub use self::raft::{ConsensusError, UnreadableLog};
