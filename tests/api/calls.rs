//! What a request must be to run a call, and what one address can take from the others.

use std::net::IpAddr;

use anyhow::{Context as _, ensure};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kvd_cluster::Member;
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::wait::TIMEOUT;
use kvd_proto::etcdserverpb as pb;
use kvd_proto::v3electionpb::LeaderRequest;
use kvd_proto::v3electionpb::election_client::ElectionClient;
use kvd_tests::auth::{guarded, kvctl};
use pb::auth_client::AuthClient;
use pb::watch_client::WatchClient;
use pb::watch_request::RequestUnion;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;
use tonic::body::Body;
use tonic::codegen::Service as _;
use tonic::transport::Channel;

/// The memory that a member may use in the test of watches.
const MEMORY_MIB: usize = 256;

/// A connection from the loopback address with this last byte.
async fn from(last: u8, member: &Member) -> anyhow::Result<Channel> {
    let endpoint = Channel::from_shared(member.client_url().to_owned())?.timeout(TIMEOUT);
    Ok(endpoint.local_address(Some(IpAddr::from([127, 0, 0, last]))).connect().await?)
}

#[tokio::test]
async fn only_a_post_with_grpcs_type_runs_a_call() -> anyhow::Result<()> {
    let cluster = Cluster::start_in_memory(&Program::kvd()?, 1, &[])?;
    let mut channel = from(1, &cluster.members()[0]).await?;
    for (key, method, kind, status) in [
        ('a', "GET", "application/grpc", 405),
        ('b', "PUT", "application/grpc", 405),
        ('c', "POST", "application/grpc-web", 415),
        ('d', "POST", "application/grpcx", 415),
        ('e', "POST", "text/plain", 404),
        ('x', "POST", "application/grpc", 200),
        ('y', "POST", "application/grpc+proto", 200),
        ('z', "POST", "application/grpc;charset=utf-8", 200),
    ] {
        // A put of this key.
        let message = format!("\0\0\0\0\x03\x0a\x01{key}");
        let request = http::Request::builder().method(method).uri("/etcdserverpb.KV/Put");
        let request = request.header("content-type", kind).body(Body::new(message))?;
        std::future::poll_fn(|context| channel.poll_ready(context)).await?;
        let response = channel.call(request).await?;
        ensure!(response.status() == status, "{method} {kind}: {response:?}");
    }
    let (_, keys) = kvctl(&cluster.endpoints(), "get --from-key a --keys-only")?;
    ensure!(keys.split_whitespace().eq(["x", "y", "z"]), "{keys}");
    Ok(())
}

#[tokio::test]
async fn a_flood_of_logins_keeps_no_other_address_out() -> anyhow::Result<()> {
    let cluster = Cluster::start_in_memory(&Program::kvd()?, 1, &["--bcrypt-cost=8".to_owned()])?;
    guarded(&cluster)?;
    let log_in = async |channel: Channel, name: String| {
        let request = pb::AuthenticateRequest { name, password: "a".to_owned() };
        AuthClient::new(channel).authenticate(request).await
    };
    let flooder = from(1, &cluster.members()[0]).await?;
    // More names than the member counts guesses for.
    let flood = (0..12_000).map(|number| log_in(flooder.clone(), number.to_string()));
    let mut flood: FuturesUnordered<_> = flood.collect();
    let refused = flood.by_ref().take(10_500).map(|it| it.err().map(|status| status.code()));
    ensure!(refused.collect::<Vec<_>>().await.contains(&Some(Code::ResourceExhausted)));
    log_in(from(2, &cluster.members()[0]).await?, "alice".to_owned()).await?;
    Ok(())
}

#[tokio::test]
async fn the_watches_of_one_address_leave_memory_for_others() -> anyhow::Result<()> {
    let limit = format!("--memory-limit-bytes={}", MEMORY_MIB << 20);
    let cluster = Cluster::start_in_memory(&Program::kvd()?, 1, &[limit])?;
    let member = &cluster.members()[0];
    let open = async |last| {
        let (requests, queue) = mpsc::channel(1);
        let mut client = WatchClient::new(from(last, member).await?);
        let mut responses = client.watch(ReceiverStream::new(queue)).await?.into_inner();
        anyhow::Ok(async move |request| {
            requests.send(pb::WatchRequest { request_union: Some(request) }).await?;
            let response = tokio::time::timeout(TIMEOUT, responses.message()).await??;
            anyhow::Ok(response.context("a response")?.cancel_reason)
        })
    };
    // Watches of the same key would share its memory.
    let create = |number: usize| {
        let key = [&number.to_be_bytes()[..], &vec![b'k'; 1 << 20]].concat().into();
        RequestUnion::CreateRequest(pb::WatchCreateRequest { key, ..Default::default() })
    };
    let mut greedy = open(1).await?;
    let mut created = 0;
    while greedy(create(created)).await?.is_empty() {
        created += 1;
        ensure!(created < MEMORY_MIB, "the watches take all memory");
    }
    ensure!(created > MEMORY_MIB / 3, "only {created} watches");
    let election = LeaderRequest { name: vec![b'k'; 1_900_000].into() };
    let refused = ElectionClient::new(from(1, member).await?).observe(election).await.err();
    ensure!(refused.context("a refusal")?.message() == "etcdserver: too many requests");
    ensure!(open(2).await?(create(MEMORY_MIB)).await?.is_empty(), "another address");
    Ok(())
}
