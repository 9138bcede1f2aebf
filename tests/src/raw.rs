//! gRPC calls whose bytes the test chooses, each batch on a connection of its own.

use std::io::Write as _;

use anyhow::Context as _;
use bytes::Bytes;
use h2::client::{ResponseFuture, SendRequest};
use kvd_proto::etcdserverpb::request_op::Request as Op;
use kvd_proto::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest};
use prost::Message;
use tokio::net::TcpStream;
use tonic::Status;

/// A call that can be sent many times.
#[derive(Clone, Debug)]
pub struct Call {
    /// The method, such as `KV/Put`.
    pub method: &'static str,
    /// Names and values of metadata.
    pub metadata: Vec<(&'static str, String)>,
    /// The framed messages.
    pub body: Bytes,
}

impl Call {
    /// A call of one of etcd's methods with one message.
    pub fn new(method: &'static str, message: &impl Message) -> Self {
        Self { method, metadata: Vec::new(), body: framed(0, &message.encode_to_vec()) }
    }

    /// The same call with more metadata.
    #[must_use]
    pub fn with(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.metadata.push((name, value.into()));
        self
    }

    /// The same call with its message compressed, in members of this many bytes each.
    pub fn gzip(self, member_bytes: usize) -> anyhow::Result<Self> {
        let mut packed = Vec::new();
        for member in self.body[PREFIX_BYTES..].chunks(member_bytes) {
            let mut encoder =
                flate2::write::GzEncoder::new(&mut packed, flate2::Compression::best());
            encoder.write_all(member)?;
            encoder.finish()?;
        }
        Ok(Self { body: framed(1, &packed), ..self }.with("grpc-encoding", "gzip"))
    }
}

const PREFIX_BYTES: usize = 5;

fn framed(flag: u8, message: &[u8]) -> Bytes {
    let length = u32::try_from(message.len()).unwrap_or(u32::MAX);
    [&[flag], &length.to_be_bytes()[..], message].concat().into()
}

/// A connection of HTTP/2.
#[derive(Clone)]
pub struct Connection(SendRequest<Bytes>);

impl Connection {
    /// Connects to `http://host:port`.
    pub async fn open(url: &str) -> anyhow::Result<Self> {
        let socket =
            TcpStream::connect(url.strip_prefix("http://").context("a plain URL")?).await?;
        socket.set_nodelay(true)?;
        let (sender, connection) = h2::client::handshake(socket).await?;
        tokio::spawn(connection);
        Ok(Self(sender))
    }

    /// Sends a call. Until [`finish`] reads its answer, the client takes only the first 64 KiB of it.
    pub async fn begin(&self, call: &Call) -> anyhow::Result<ResponseFuture> {
        let mut request = http::Request::post(format!("http://kvd/etcdserverpb.{}", call.method));
        for (name, value) in &call.metadata {
            request = request.header(*name, value);
        }
        let request = request.header("content-type", "application/grpc").body(())?;
        let (response, mut body) = self.0.clone().ready().await?.send_request(request, false)?;
        // Fails if the call was refused already, which its answer tells.
        let _refused = body.send_data(call.body.clone(), true);
        Ok(response)
    }

    /// Makes a call, and returns the bytes of its answers, or the text of its error.
    pub async fn call(&self, call: &Call) -> anyhow::Result<Result<usize, Status>> {
        finish(self.begin(call).await?).await
    }
}

/// Reads an answer to its end, and returns its bytes or its error.
pub async fn finish(response: ResponseFuture) -> anyhow::Result<Result<usize, Status>> {
    let (head, mut body) = response.await?.into_parts();
    let (mut status, mut bytes) = (Status::from_header_map(&head.headers), 0);
    if status.is_none() {
        while let Some(data) = body.data().await.transpose()? {
            bytes += data.len();
            body.flow_control().release_capacity(data.len())?;
        }
        status = body.trailers().await?.as_ref().and_then(Status::from_header_map);
    }
    let status = status.context("an answer has a status")?;
    Ok(if status.code() == tonic::Code::Ok { Ok(bytes) } else { Err(status) })
}

/// A put.
pub fn put(key: impl Into<Bytes>, value_bytes: usize) -> PutRequest {
    PutRequest { key: key.into(), value: vec![b'v'; value_bytes].into(), ..Default::default() }
}

/// A read of all keys with a prefix.
pub fn prefix(prefix: &'static str) -> RangeRequest {
    let range_end = kvd_client::prefix_end(prefix.as_bytes());
    RangeRequest { key: prefix.into(), range_end, ..Default::default() }
}

/// A transaction that runs these operations.
pub fn txn(ops: impl IntoIterator<Item = Op>) -> TxnRequest {
    let success = ops.into_iter().map(|op| RequestOp { request: Some(op) }).collect();
    TxnRequest { success, ..Default::default() }
}
