//! Clients: they send requests to the members until told to stop, and record everything.
//!
//! - [`asker`]: sends one request and returns its outcome; [`once`]: resends it until the outcome is known.
//! - [`kv`]: reads, writes and transactions on shared keys.
//! - [`lease`]: grants, keeps alive, abandons and revokes.
//! - [`stream`]: a watch stream; [`watch`]: watches on such streams, which break and resume at another member.
//! - [`witness`]: one watch of everything for each member; [`probe`]: a steady write at each member.
//! - [`keeper`]: gives a user rights and takes them back; [`tenant`]: uses them, and tries without.
//! - [`quota`]: sets quotas, fills them, and counts their usage.
//! - [`operator`]: compacts history, now and then; [`members`]: adds and removes members; [`caretaker`]: takes
//!   snapshots, and asks members to free disk space.

pub mod asker;
pub mod caretaker;
pub mod keeper;
pub mod kv;
pub mod lease;
pub mod members;
pub mod once;
pub mod operator;
pub mod probe;
pub mod quota;
pub mod stream;
pub mod tenant;
pub mod watch;
pub mod witness;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use tokio::sync::watch as signal;
use tonic::transport::Channel;

use crate::machine::CLIENT_PORT;
use crate::net::channel_of;
use crate::record::Record;
use crate::rights::Rights;

/// Hosts of clients, by name.
pub const CLIENTS: [&str; 3] = ["c1", "c2", "c3"];

/// Data that all clients of a run share; clones refer to the same.
#[derive(Clone)]
pub struct Scene {
    /// Requests and answers so far.
    pub record: Record,
    /// The members' hosts.
    pub members: &'static [&'static str],
    /// Milliseconds between two calls of a client, at most.
    pub pause_ms: u64,
    /// Whether changes are sent with request ids.
    pub names_requests: bool,
    /// The user that the clients are.
    pub user: &'static str,
    /// The rights of the tenant.
    pub rights: Rights,
    /// Set when clients may begin.
    pub begun: signal::Sender<bool>,
    /// Set when clients must send no new requests.
    pub stop: Arc<AtomicBool>,
    /// Set when the cluster has had all the time that it may need to recover. The probes write until then.
    pub recovered: Arc<AtomicBool>,
    /// Set when everything must end, witnesses included.
    pub over: Arc<AtomicBool>,
}

impl Scene {
    /// Whether clients may continue.
    #[must_use]
    pub fn goes_on(&self) -> bool {
        !self.stop.load(Ordering::Relaxed)
    }

    /// Whether the probes write, and progress is judged.
    #[must_use]
    pub fn is_probed(&self) -> bool {
        !self.recovered.load(Ordering::Relaxed)
    }

    /// Whether everything must end, witnesses included.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }

    /// A connection to a member.
    #[must_use]
    pub fn connect(&self, at: usize) -> Channel {
        channel_of(self.user, self.members[at], CLIENT_PORT)
    }

    /// Returns when clients may begin.
    pub async fn begins(&self) {
        let mut begun = self.begun.subscribe();
        // The sender lives as long as `self`.
        let _begun = begun.wait_for(|begun| *begun).await;
    }

    /// A random pause between two calls.
    pub async fn pause(&self, rng: &mut StdRng) {
        tokio::time::sleep(Duration::from_millis(rng.random_range(1..=self.pause_ms))).await;
    }
}

/// The checkers' number for a member: its index.
#[must_use]
pub fn member(at: usize) -> u64 {
    at as u64 + 1
}
