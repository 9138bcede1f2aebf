//! Clients with addresses of their own, and the load that members report for them.

use std::net::Ipv4Addr;

use anyhow::{Result, ensure};
use futures_util::stream;
use kvd_proto::etcdserverpb::watch_client::WatchClient;
use kvd_proto::etcdserverpb::watch_request::RequestUnion;
use kvd_proto::etcdserverpb::{self as etcd, WatchResponse};
use kvd_proto::insight::insight_client::InsightClient;
use kvd_proto::insight::{LoadReply, LoadRequest};
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status, Streaming};

/// A connection from this address.
pub async fn connect(url: &str, from: Ipv4Addr) -> Result<Channel> {
    Ok(Endpoint::from_shared(url.to_owned())?.local_address(Some(from.into())).connect().await?)
}

/// A request with a token, unless that is empty.
pub fn signed<T>(token: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(token) = token.parse().ok().filter(|_| !token.is_empty()) {
        request.metadata_mut().insert("token", token);
    }
    request
}

/// The load of the last seconds.
pub async fn load(channel: &Channel, token: &str, seconds: u32) -> Result<LoadReply, Status> {
    let request = signed(token, LoadRequest { seconds, limit: 100, at_ms: 0 });
    Ok(InsightClient::new(channel.clone()).load(request).await?.into_inner())
}

/// Opens a stream that asks for watches of these keys, and reads the answers.
pub async fn watch(
    channel: Channel,
    token: &str,
    keys: Vec<String>,
) -> Result<Streaming<WatchResponse>> {
    let count = keys.len();
    let requests = keys.into_iter().map(|key| {
        let create = etcd::WatchCreateRequest { key: key.into(), ..Default::default() };
        etcd::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
    });
    let requests = signed(token, stream::iter(requests));
    let mut responses = WatchClient::new(channel).watch(requests).await?.into_inner();
    for _ in 0..count {
        ensure!(responses.message().await?.is_some_and(|it| it.created));
    }
    Ok(responses)
}
