//! Reads the metrics of a member, which it serves as text at `/metrics` on its port for clients.

use std::error::Error;

use bytes::Bytes;
use http::Request;
use http::header::HOST;
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::body::Body;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use kvd_client::Client;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tower::ServiceExt as _;

use super::address;
use super::encryption::Encryption;

/// More than any member answers.
const ANSWER_BYTES_MAX: usize = 16 << 20;

/// Why there are no metrics.
type Failed = Box<dyn Error + Send + Sync>;

/// Reads the metrics of the member at `endpoint`. The client must have only this endpoint.
///
/// An encrypted connection speaks HTTP/2, so the client's own one is used. Without encryption, etcd's HTTP/2 is for gRPC
/// alone, and the metrics need HTTP/1.1.
pub(crate) async fn read(
    encryption: &Encryption,
    client: &Client,
    endpoint: &str,
) -> Result<String, Failed> {
    get(encryption, client, endpoint, "/metrics").await
}

/// The same for another route. If the response is no success, the error's text is its status.
pub(crate) async fn get(
    encryption: &Encryption,
    client: &Client,
    endpoint: &str,
    route: &str,
) -> Result<String, Failed> {
    let url = encryption.url(endpoint).ok_or("the endpoint is malformed")?;
    let (scheme, address, path) = address::parts(&url);
    let path = format!("{path}{route}");
    if encryption.covers(endpoint) {
        let request = Request::get(path).body(tonic::body::Body::empty())?;
        return text(client.channel().oneshot(request).await?).await;
    }
    match scheme {
        "unix" => ask(UnixStream::connect(address).await?, "localhost", &path).await,
        _ => ask(TcpStream::connect(address).await?, address, &path).await,
    }
}

async fn ask(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    host: &str,
    path: &str,
) -> Result<String, Failed> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    // It ends with the sender. An error also reaches the request.
    tokio::spawn(connection);
    let request = Request::get(path).header(HOST, host).body(Empty::<Bytes>::new())?;
    text(sender.send_request(request).await?).await
}

async fn text<B: Body<Error: Into<Failed>>>(answer: http::Response<B>) -> Result<String, Failed> {
    if !answer.status().is_success() {
        return Err(answer.status().to_string().into());
    }
    let body = Limited::new(answer.into_body(), ANSWER_BYTES_MAX).collect().await?;
    Ok(String::from_utf8_lossy(&body.to_bytes()).into_owned())
}
