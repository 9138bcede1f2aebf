//! Calls to other members: connections with deadlines and size limits, one per purpose, so that entries never queue
//! behind a snapshot, nor heartbeats behind entries.
//!
//! - Entries, heartbeats, forwarded proposals, read indexes, renewals of leases and reports travel as frames
//!   (`frames.rs`), each kind on a connection of its own. Everything else is a gRPC call.
//! - The member that connects asks to change the protocol of an HTTP connection (`upgrade.rs`), so frames and calls
//!   share the port, its TLS and the checks of identity. If a proxy refuses this, `link.rs` uses calls instead.
//! - Members run only beside the previous release, which knows every kind of entry. Greetings and reports tell a
//!   member's release. A member opens no link to an older one, and refuses its calls (`table.rs`).
//! - Connections use the addresses in the newest View. If a member's URL changes, its old address stays in use until it
//!   answers at the new one (`address.rs`).
//!
//! The server's `peer` module accepts these connections, and `peer_side` serves the requests.

mod address;
pub(crate) mod contact;
pub(crate) mod dialer;
pub mod frames;
pub(crate) mod identity;
pub(crate) mod line;
pub(crate) mod link;
pub(crate) mod pool;
mod suspicion;
pub(crate) mod table;
pub mod upgrade;
pub(crate) mod wire;
