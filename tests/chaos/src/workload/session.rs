//! One client: it sends requests and completes operations, and records both.

use std::sync::Arc;
use std::time::Duration;

use kvd_check::{
    Caller, Compare, KeyRange, KeyValue, Outcome, RangeRequest, Refusal, Relation, Reply, Request,
    Revision, Target, TxnOp, TxnRequest,
};
use kvd_client::{Client, Error, EtcdError};
use rand::SeedableRng as _;
use rand::rngs::StdRng;

use super::Shared;
use crate::recorder::Line;
use crate::report::Ending;
use crate::wire::{classify, send};

/// Time before a failed start is tried again.
pub(super) const BACKOFF: Duration = Duration::from_millis(100);

/// A client.
pub(crate) struct Session {
    pub(super) shared: Arc<Shared>,
    pub(super) client: Client,
    pub(super) random: StdRng,
    /// The member that it asks; `None` if it fails over between all.
    member: Option<usize>,
    /// Its name in the history. As in Jepsen, an operation of unknown outcome keeps its process busy forever.
    process: i64,
}

/// Why a request or an operation did not succeed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// It had no effect.
    Failed(String),
    /// It may take effect at any time.
    Unknown(String),
}

/// An operation that was invoked.
#[must_use]
pub(super) struct Invoked {
    function: &'static str,
    value: String,
}

impl Failure {
    /// The failure of a request that comes before an operation's write, or instead of one.
    pub(super) fn harmless(self) -> Self {
        let (Self::Failed(why) | Self::Unknown(why)) = self;
        Self::Failed(why)
    }
}

impl Session {
    /// A client of one member.
    pub(crate) fn new(shared: &Arc<Shared>, member: usize) -> anyhow::Result<Self> {
        let mut options = shared.options.clone();
        options.endpoints = vec![options.endpoints.swap_remove(member)];
        let client = Client::lazy(options)?;
        Ok(Self { client, member: Some(member), ..Self::roaming(shared)? })
    }

    /// A client of a process that may be no member. The cluster must have each write that it acknowledges.
    pub(crate) fn stray(shared: &Arc<Shared>, endpoint: &str) -> anyhow::Result<Self> {
        let session = Self::roaming(shared)?;
        Ok(Self { client: session.client.at(endpoint)?, ..session })
    }

    /// A client of all members, with all permissions.
    pub(crate) fn roaming(shared: &Arc<Shared>) -> anyhow::Result<Self> {
        let process = shared.unique();
        let random = StdRng::seed_from_u64(shared.orders.seed ^ (process.unsigned_abs() << 32));
        let client = Client::lazy(shared.root.clone())?;
        Ok(Self { shared: Arc::clone(shared), client, random, member: None, process })
    }

    /// From now on, it repeats a write on any member under one id. Returns false if the run ends first.
    pub(super) async fn use_request_ids(&mut self) -> bool {
        // Several attempts must fit into the time of one request.
        let timeout = self.shared.orders.settings.timeout * 5;
        let options = self.shared.options.clone().request_timeout(timeout);
        while self.shared.rest(BACKOFF).await {
            let Ok(client) = Client::lazy(options.clone()) else { continue };
            if let Ok(client) = client.exactly_once().await {
                (self.client, self.member) = (client, None);
                return true;
            }
        }
        false
    }

    /// Its name for the checker.
    pub(super) fn caller(&self) -> Caller {
        Caller { client: self.process.unsigned_abs(), member: self.member.unwrap_or(0) as u64 }
    }

    /// Sends a request.
    pub(crate) async fn ask(&self, request: Request) -> Result<(Revision, Reply), Failure> {
        let (recorder, caller) = (&self.shared.recorder, self.caller());
        let (op, begun) =
            recorder.with(|it| (it.checker.begin(it.now, caller, request.clone()), it.now));
        let (outcome, why) = match send(&self.client, &request).await {
            Ok(answered) => (answered, String::new()),
            // A real etcd also returns this error for the write that reached the quota.
            Err(error @ Error::Etcd(EtcdError::NoSpace)) if !self.shared.orders.is_kvd => {
                (Outcome::Unknown, error.to_string())
            }
            Err(error) => (classify(&error), error.to_string()),
        };
        let (ending, wrote) = match &outcome {
            Outcome::Answered { reply, .. } => (Ending::Ok, reply.wrote()),
            Outcome::Refused(Refusal::NotProposed) => (Ending::Failed, false),
            // A healthy store gives the other refusals too.
            Outcome::Refused(_) => (Ending::Ok, false),
            Outcome::Unknown => (Ending::Unknown, false),
        };
        recorder.with(|it| {
            it.checker.end(it.now, op, outcome.clone());
            it.count(begun, ending, wrote);
        });
        match outcome {
            Outcome::Answered { revision, reply } => Ok((revision, reply)),
            Outcome::Unknown if !matches!(request, Request::Range(_)) => Err(Failure::Unknown(why)),
            Outcome::Refused(_) | Outcome::Unknown => Err(Failure::Failed(why)),
        }
    }

    /// Reads keys.
    pub(super) async fn get(&self, range: RangeRequest) -> Result<Vec<KeyValue>, Failure> {
        Ok(kvs(self.ask(Request::Range(range)).await?.1))
    }

    /// Runs a transaction, which fails unless all guards hold.
    pub(super) async fn txn(
        &self,
        guards: Vec<Compare>,
        success: Vec<TxnOp>,
    ) -> Result<Vec<Reply>, Failure> {
        let txn = TxnRequest { compares: guards, success, failure: Vec::new() };
        match self.ask(Request::Txn(txn)).await?.1 {
            Reply::Txn { succeeded: true, replies } => Ok(replies),
            _ => Err(Failure::Failed("comparison failed".to_owned())),
        }
    }

    /// A read whose result goes into the history; it is serializable if the run asks for that.
    pub(super) fn read_of(&self, keys: KeyRange) -> RangeRequest {
        let serializable = self.shared.orders.settings.serializable;
        RangeRequest { serializable, ..RangeRequest::of(keys) }
    }

    /// Begins an operation; `value` is EDN.
    pub(super) fn invoke(&self, function: &'static str, value: String) -> Invoked {
        self.write("invoke", function, &value, None);
        Invoked { function, value }
    }

    /// Ends an operation whose value stays as it was invoked. Returns whether it succeeded.
    pub(super) fn complete<T>(&mut self, invoked: Invoked, result: Result<T, Failure>) -> bool {
        let result = result.map(|_| invoked.value.clone());
        self.complete_with(invoked, result)
    }

    /// Ends an operation with the value that it read. Returns whether it succeeded.
    pub(super) fn complete_with(
        &mut self,
        Invoked { function, value }: Invoked,
        result: Result<String, Failure>,
    ) -> bool {
        match &result {
            Ok(value) => self.write("ok", function, value, None),
            Err(Failure::Failed(why)) => self.write("fail", function, &value, Some(why)),
            Err(Failure::Unknown(why)) => {
                self.write("info", function, &value, Some(why));
                self.process = self.shared.unique();
            }
        }
        result.is_ok()
    }

    fn write(&self, kind: &'static str, function: &str, value: &str, error: Option<&str>) {
        let process = &self.process.to_string();
        let line = Line { kind, process, function, value, node: self.member, error };
        self.shared.recorder.with(|it| it.write(&line));
    }
}

/// The keys in the reply to a read.
pub(super) fn kvs(reply: Reply) -> Vec<KeyValue> {
    if let Reply::Range(range) = reply { range.kvs } else { Vec::new() }
}

/// A guard that a field of a key has this value.
pub(super) fn guard(key: impl Into<kvd_check::Bytes>, target: Target) -> Compare {
    Compare { keys: KeyRange::one(key), target, result: Relation::Equal }
}
