//! The API as blocking calls.
//!
//! Each call ends by its deadline. It returns the server's answer without judging it; on request, with the original
//! status.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use kvd_client::proto::etcdserverpb::kv_client::KvClient;
use kvd_client::proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, StatusResponse,
};
use kvd_client::proto::mvccpb::KeyValue;
use kvd_client::{Client, Options, prefix_end};
use kvd_kit::wait::{self, TIMEOUT};
use tokio::runtime::{Builder, Runtime};
use tonic::transport::Channel;
use tonic::{Request, Status};

/// A client with blocking calls. Its connections live on a separate thread. If one breaks between two calls, the next
/// call already knows that, so it does not end with an unknown outcome.
pub struct Caller {
    runtime: Runtime,
    client: Client,
    endpoints: Vec<String>,
}

impl Caller {
    /// A caller of these endpoints.
    pub fn new(endpoints: &[String]) -> anyhow::Result<Self> {
        Self::with(Options::new(endpoints.to_vec()))
    }

    /// A caller with these options.
    pub fn with(mut options: Options) -> anyhow::Result<Self> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let guard = runtime.enter();
        let endpoints = options.endpoints.clone();
        options.request_timeout = TIMEOUT;
        // The test judges the members, not how soon a client leaves a slow one.
        options.silence_timeout = TIMEOUT;
        let client = Client::lazy(options)?;
        drop(guard);
        Ok(Self { runtime, client, endpoints })
    }

    /// Runs a function with the client.
    pub fn run<T, F: Future<Output = T>>(&self, call: impl FnOnce(Client) -> F) -> T {
        self.runtime.block_on(async { call(self.client.clone()).await })
    }

    /// Writes one key, and repeats that while the outcome is unknown; returns the revision.
    pub fn put(&self, key: &str, value: impl Into<Vec<u8>>) -> anyhow::Result<i64> {
        let value = value.into();
        let begun = Instant::now();
        loop {
            let (key, value) = (key.to_owned(), value.clone());
            match self.run(|client| async move { client.put(key, value).await }) {
                Err(error) if error.outcome_is_unknown() && begun.elapsed() < TIMEOUT => {}
                reply => return Ok(reply?.header.context("an answer has a header")?.revision),
            }
        }
    }

    /// Reads one key; linearizable.
    pub fn get(&self, key: &str) -> anyhow::Result<Option<KeyValue>> {
        let key = key.to_owned();
        Ok(self.run(|client| async move { client.get(key).await })?)
    }

    /// The status of the member at this endpoint.
    pub fn status(&self, endpoint: &str) -> anyhow::Result<StatusResponse> {
        Ok(self.runtime.block_on(self.client.status(endpoint))?)
    }

    /// The index of the leader's endpoint, once there is a leader.
    pub fn leader(&self) -> anyhow::Result<usize> {
        // A member that is down or frozen must not hold up the search; one that is only slow is asked again.
        let client = self.client.with_timeout(Duration::from_millis(500));
        let leads = |endpoint: &String| {
            let status = self.runtime.block_on(client.status(endpoint));
            status.is_ok_and(|it| it.header.is_some_and(|header| header.member_id == it.leader))
        };
        wait::some("a member leads", || Ok(self.endpoints.iter().position(leads)))
    }

    /// All keys with this prefix at one revision of the member at `endpoint`, and the revision.
    pub fn all(&self, endpoint: &str, prefix: &str) -> anyhow::Result<(Vec<KeyValue>, i64)> {
        let mut found: Vec<KeyValue> = Vec::new();
        let mut revision = 0;
        let end = prefix_end(prefix.as_bytes());
        loop {
            let mut key = found.last().map_or_else(|| prefix.into(), |last| last.key.to_vec());
            if !found.is_empty() || prefix.is_empty() {
                key.push(0);
            }
            let request = RangeRequest {
                key: key.into(),
                range_end: end.clone(),
                limit: 5_000,
                revision,
                ..Default::default()
            };
            let reply = self.runtime.block_on(self.client.at(endpoint)?.range(request))?;
            if revision == 0 {
                revision = reply.header.context("an answer has a header")?.revision;
            }
            found.extend(reply.kvs);
            if !reply.more {
                return Ok((found, revision));
            }
        }
    }

    /// Checks that all members have the same history: each does a linearizable read, then returns the hash of its
    /// newest revision.
    pub fn ensure_same_hashes(&self) -> anyhow::Result<()> {
        let mut told = self.hashes()?;
        while told.windows(2).any(|pair| pair[0] != pair[1]) {
            // A lease may end, or a write that timed out may be committed, between the answers of two members.
            let again = self.hashes()?;
            let same_revision = told.windows(2).all(|pair| pair[0].0 == pair[1].0);
            ensure!(!same_revision && again != told, "members differ: {told:?}");
            told = again;
        }
        Ok(())
    }

    /// Each member's revision, compaction mark and hash.
    fn hashes(&self) -> anyhow::Result<Vec<(i64, i64, u32)>> {
        let mut told = Vec::new();
        for endpoint in &self.endpoints {
            let client = self.client.at(endpoint)?;
            self.runtime.block_on(client.get("whether it has applied all"))?;
            let reply = self.runtime.block_on(self.client.hash_kv(endpoint, 0))?;
            let revision = reply.header.context("an answer has a header")?.revision;
            told.push((revision, reply.compact_revision, reply.hash));
        }
        Ok(told)
    }

    /// Sends one put to one endpoint, once; returns the original status.
    pub fn raw_put(&self, endpoint: &str, key: &str, value: Vec<u8>) -> Result<i64, Status> {
        let request =
            PutRequest { key: key.to_owned().into(), value: value.into(), ..Default::default() };
        let reply = self.raw(endpoint, request, |mut kv, request| async move {
            kv.put(request).await.map(tonic::Response::into_inner)
        })?;
        Ok(reply.header.unwrap_or_default().revision)
    }

    /// Sends one delete to one endpoint, once; returns the number of deleted keys.
    pub fn raw_delete(&self, endpoint: &str, key: &str) -> Result<i64, Status> {
        let request = DeleteRangeRequest { key: key.to_owned().into(), ..Default::default() };
        let reply = self.raw(endpoint, request, |mut kv, request| async move {
            kv.delete_range(request).await.map(tonic::Response::into_inner)
        })?;
        Ok(reply.deleted)
    }

    /// Sends one read to one endpoint, once.
    pub fn raw_get(
        &self,
        endpoint: &str,
        key: &str,
        serializable: bool,
    ) -> Result<RangeResponse, Status> {
        let request =
            RangeRequest { key: key.to_owned().into(), serializable, ..Default::default() };
        self.raw(endpoint, request, |mut kv, request| async move {
            kv.range(request).await.map(tonic::Response::into_inner)
        })
    }

    fn raw<Q, A, F: Future<Output = Result<A, Status>>>(
        &self,
        endpoint: &str,
        request: Q,
        send: impl FnOnce(KvClient<Channel>, Request<Q>) -> F,
    ) -> Result<A, Status> {
        let mut request = Request::new(request);
        request.set_timeout(TIMEOUT);
        self.runtime.block_on(async {
            let alone = self
                .client
                .at(endpoint)
                .map_err(|error| Status::invalid_argument(error.to_string()))?;
            let kv = KvClient::new(alone.channel()).max_decoding_message_size(64 << 20);
            send(kv, request).await
        })
    }
}
