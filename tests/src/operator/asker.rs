//! Sends one request with a client that knows all endpoints, and records it in the history.

use std::sync::Arc;

use kvd_chaos::wire::{classify, send};
use kvd_check::{Caller, Outcome, Refusal, Request};
use kvd_client::{Client, Error, EtcdError};
use tokio::sync::RwLock;

use super::history::History;

/// One of the clients that work during the operator's steps.
#[derive(Clone)]
pub(super) struct Asker {
    /// Its connections.
    pub(super) client: Client,
    /// Records all its requests and answers.
    pub(super) history: Arc<History>,
    /// Closed while the history is cut.
    pub(super) gate: Arc<RwLock<()>>,
    /// Its number.
    pub(super) number: u64,
    /// The servers are real etcds.
    pub(super) is_etcd: bool,
}

impl Asker {
    /// Sends a request; returns its outcome.
    pub(super) async fn ask(&self, request: Request) -> Outcome {
        let epoch = self.history.epoch();
        self.ask_since(epoch, request).await
    }

    /// The same for a request that makes no sense after the history was cut; then it is not sent.
    pub(super) async fn ask_since(&self, epoch: u64, request: Request) -> Outcome {
        let _open = self.gate.read().await;
        if self.history.epoch() != epoch {
            return Outcome::Refused(Refusal::NotProposed);
        }
        let caller = Caller { client: self.number, member: 0 };
        let op = self.history.begin(caller, &request);
        let outcome = match send(&self.client, &request).await {
            Ok(answered) => answered,
            // A real etcd also returns this error for the write that reached the quota.
            Err(Error::Etcd(EtcdError::NoSpace)) if self.is_etcd => Outcome::Unknown,
            Err(error) => classify(&error),
        };
        self.history.end(op, &outcome);
        outcome
    }
}
