//! The calls of the Lease service at one member, with the original status.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use kvd_client::proto::etcdserverpb::lease_client::LeaseClient;
use kvd_client::proto::etcdserverpb::request_op::Request as Op;
use kvd_client::proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, PutRequest, RequestOp, TxnRequest,
};
use kvd_kit::wait::{self, TIMEOUT};
use tokio::sync::mpsc;
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};

use crate::fault::caller::Caller;

/// The Lease service of one member.
pub fn at(caller: &Caller, endpoint: &str) -> anyhow::Result<LeaseClient<Channel>> {
    let channel = caller.run(|client| async move { client.at(endpoint).map(|at| at.channel()) })?;
    Ok(LeaseClient::new(channel))
}

/// Grants a lease; returns its id and its time to live.
pub fn grant(caller: &Caller, endpoint: &str, id: i64, ttl: i64) -> anyhow::Result<(i64, i64)> {
    let mut leases = at(caller, endpoint)?;
    let request = LeaseGrantRequest { ttl, id };
    let reply = caller.run(|_| async move { leases.lease_grant(request).await })?.into_inner();
    ensure!(reply.error.is_empty(), "{reply:?}");
    Ok((reply.id, reply.ttl))
}

/// The remaining time and the keys of a lease.
pub fn look_up(
    caller: &Caller,
    endpoint: &str,
    id: i64,
) -> anyhow::Result<Result<LeaseTimeToLiveResponse, Status>> {
    let mut leases = at(caller, endpoint)?;
    let mut request = Request::new(LeaseTimeToLiveRequest { id, keys: true });
    request.set_timeout(TIMEOUT);
    let reply = caller.run(|_| async move { leases.lease_time_to_live(request).await });
    Ok(reply.map(tonic::Response::into_inner))
}

/// Puts a key with a lease; returns the revision.
pub fn put(caller: &Caller, key: &str, lease: i64) -> anyhow::Result<i64> {
    let put = PutRequest { key: key.to_owned().into(), lease, ..Default::default() };
    txn(caller, vec![put])
}

/// Puts keys in one transaction; returns the revision.
pub fn txn(caller: &Caller, puts: Vec<PutRequest>) -> anyhow::Result<i64> {
    let puts = puts.into_iter().map(|put| RequestOp { request: Some(Op::RequestPut(put)) });
    let request = TxnRequest { success: puts.collect(), ..Default::default() };
    let reply = caller.run(|client| async move { client.txn(request).await })?;
    Ok(reply.header.context("an answer has a header")?.revision)
}

/// Waits until this member reports at most this many remaining seconds.
pub fn wait_left(caller: &Caller, endpoint: &str, id: i64, seconds: i64) -> anyhow::Result<i64> {
    wait::some(&format!("lease {id} has at most {seconds} s"), || {
        let left = look_up(caller, endpoint, id)?.ok().map(|reply| reply.ttl);
        Ok(left.filter(|left| *left <= seconds))
    })
}

/// Waits until a key is gone; returns the time since `since`.
pub fn wait_gone(caller: &Caller, key: &str, since: Instant) -> anyhow::Result<Duration> {
    wait::until(&format!("{key} is gone"), || Ok(caller.get(key)?.is_none()))?;
    Ok(since.elapsed())
}

/// A client that keeps a lease alive at one member.
pub struct KeepAlive {
    requests: mpsc::Sender<LeaseKeepAliveRequest>,
    /// The member's responses.
    pub answers: Streaming<LeaseKeepAliveResponse>,
}

impl KeepAlive {
    /// Opens a stream; with `hasleader`, it ends if the member has no leader.
    pub async fn open(mut leases: LeaseClient<Channel>, hasleader: bool) -> Result<Self, Status> {
        let (requests, mut stream) = mpsc::channel(8);
        let stream = futures_util::stream::poll_fn(move |context| stream.poll_recv(context));
        let mut request = Request::new(stream);
        if hasleader {
            request
                .metadata_mut()
                .insert("hasleader", tonic::metadata::MetadataValue::from_static("true"));
        }
        let answers = leases.lease_keep_alive(request).await?.into_inner();
        Ok(Self { requests, answers })
    }

    /// Renews a lease once.
    pub async fn renew(&mut self, id: i64) -> anyhow::Result<LeaseKeepAliveResponse> {
        self.requests.send(LeaseKeepAliveRequest { id }).await.context("the stream ended")?;
        self.answers.message().await?.context("the stream ended")
    }
}
