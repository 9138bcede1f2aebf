//! A member without a client port: it applies what its cluster agrees on, takes part in consensus, and answers reads.
//!
//! [`lifecycle`] builds a [`node::Node`] from a data directory and flags. Services call the node. The node proposes
//! through `raft`, which gives committed entries to `apply`, the only writer of the state.

mod apply;
pub mod audit;
pub mod budget;
mod caller;
pub mod fatal;
pub mod fence;
pub mod lifecycle;
pub mod limits;
pub mod net;
pub mod node;
pub mod peer;
mod raft;
pub mod shutdown;
pub mod stores;
pub mod threads;

pub use self::caller::{Caller, Client, User};
pub use self::peer::dialer::Dialer;
