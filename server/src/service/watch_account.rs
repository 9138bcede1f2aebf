//! Charges the watches of a stream while they are open, and their responses, each to the prefix of its watch.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use kvd_member::watch::{Message, WatchId};
use kvd_telemetry::ledger::{Charge, Client, Prefix};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::grpc::account::Account;

/// Responses that are sent together are charged together, up to this size.
const UNCHARGED_BYTES_MAX: u64 = 32 << 10;

/// The prefixes of the watches that were requested, and not answered yet. An answer does not name its key, but each
/// request gets exactly one, in order. The stream reads no more requests while its answers have no room.
#[derive(Clone, Default)]
pub(super) struct Requested(Arc<Mutex<VecDeque<Prefix>>>);

impl Requested {
    pub(super) fn push(&self, prefix: Prefix) {
        self.lock().push_back(prefix);
    }

    fn pop(&self) -> Option<Prefix> {
        let mut prefixes = self.lock();
        let first = prefixes.pop_front();
        if prefixes.is_empty() {
            // Most streams create no watch for a long time.
            prefixes.shrink_to_fit();
        }
        first
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Prefix>> {
        self.0.lock()
    }
}

/// Follows the responses of one stream. Its watches end when this is dropped.
pub(super) struct WatchAccount {
    account: Arc<Account>,
    requested: Requested,
    /// The client that the open watches count for.
    holder: Client,
    open: BTreeMap<WatchId, Arc<Prefix>>,
    /// What was sent since the last charge, and for which prefix.
    uncharged: Charge,
    prefix: Option<Arc<Prefix>>,
}

impl WatchAccount {
    pub(super) fn new(account: Arc<Account>, requested: Requested) -> Self {
        let (holder, uncharged) = (account.client(), Charge::default());
        Self { account, requested, holder, open: BTreeMap::new(), uncharged, prefix: None }
    }

    /// Takes the next message to the client.
    pub(super) fn note(&mut self, message: &Message) {
        match message {
            Message::Created { id, .. } => self.open(*id),
            Message::Refused { .. } => {
                let refusal = Charge { refusals: 1, ..Charge::default() };
                self.account.charge(self.requested.pop().as_ref(), refusal);
            }
            Message::Canceled { id, .. } | Message::Compacted { id, .. } => {
                self.turn_to(*id);
                if let Some(prefix) = self.open.remove(id) {
                    self.close(&prefix);
                }
            }
            Message::Progress { id, .. } => self.turn_to(*id),
            Message::Events { id, batch, .. } => {
                self.turn_to(*id);
                self.uncharged.keys += batch.events.len() as u64;
                self.uncharged.bytes_out += batch.bytes as u64;
            }
        }
    }

    /// Counts the bytes of the last message besides its events.
    pub(super) fn sent(&mut self, bytes: usize) {
        self.uncharged.bytes_out += bytes as u64;
        if self.uncharged.bytes_out >= UNCHARGED_BYTES_MAX {
            self.flush();
        }
    }

    /// Charges all that was sent.
    pub(super) fn flush(&mut self) {
        if self.uncharged.bytes_out > 0 {
            self.account.charge(self.prefix.as_deref(), std::mem::take(&mut self.uncharged));
        }
    }

    /// The next bytes belong to this watch.
    fn turn_to(&mut self, id: WatchId) {
        if self.open.get(&id) != self.prefix.as_ref() {
            self.flush();
            self.prefix = self.open.get(&id).cloned();
        }
    }

    fn open(&mut self, id: WatchId) {
        let Some(prefix) = self.requested.pop() else { return };
        if self.open.is_empty() {
            self.holder = self.account.client();
        }
        let (mut ledger, now_ms) = self.account.accounts().at(Instant::now());
        ledger.open_watch(now_ms, &self.holder, &prefix);
        drop(ledger);
        let shared = self.prefix.clone().filter(|last| **last == prefix);
        self.open.insert(id, shared.unwrap_or_else(|| Arc::new(prefix)));
        self.turn_to(id);
    }

    fn close(&self, prefix: &Prefix) {
        let (mut ledger, now_ms) = self.account.accounts().at(Instant::now());
        ledger.close_watch(now_ms, &self.holder, prefix);
    }
}

impl Drop for WatchAccount {
    fn drop(&mut self) {
        self.flush();
        self.open.values().for_each(|prefix| self.close(prefix));
    }
}
