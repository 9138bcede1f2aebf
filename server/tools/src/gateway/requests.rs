//! Terminates TLS and forwards single requests. One whose path begins with `/m/NAME` goes to that member.
//!
//! A request goes to a second member only if the first one certainly got nothing of it.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::{CONTENT_TYPE, UPGRADE};
use http::{HeaderValue, StatusCode, Uri, Version};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use kvd_net::Client;
use kvd_net::encryption::Encryption;
use kvd_net::request::{host, is_grpc};
use kvd_net::transport::BoxIo;
use kvd_proto::proxy::{CLIENT_NAME, MEMBER_PATH, NOT_SENT, SCHEME};
use kvd_tls::Connector;
use tokio::io::copy_bidirectional;
use tokio::sync::Mutex;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::members::Members;

/// Pause between pings to a member, and the time that it has to answer. The gateway answers the pings of clients, so
/// they cannot notice a lost member themselves.
const PING: Duration = Duration::from_secs(2);

/// Bytes of one answer, and of all answers of one member, that may wait for a slow client.
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;

/// The state of one client's connection. Clients share no connections to members, so a slow one delays no other.
struct Forwarder {
    members: Arc<Members>,
    /// The member for requests that name none. It stays while it serves, so that reads do not go back in time.
    usual: AtomicUsize,
    /// The connection to each member.
    connections: Vec<Mutex<Option<http2::SendRequest<Body>>>>,
    connector: Option<Arc<Connector>>,
    /// The scheme by which clients come.
    scheme: &'static str,
}

/// A service that forwards the requests of one connection.
pub(super) fn router(members: Arc<Members>, encryption: &Encryption) -> Router {
    let forwarder = Arc::new(Forwarder {
        connections: members.endpoints.iter().map(|_| Mutex::default()).collect(),
        usual: AtomicUsize::new(members.turn()),
        members,
        connector: encryption.connector.clone(),
        scheme: if encryption.clients.is_some() { "https" } else { "http" },
    });
    Router::new().fallback_service(tower::service_fn(move |request: Request| {
        let forwarder = Arc::clone(&forwarder);
        async move {
            let (is_grpc, version) = (is_grpc(&request), request.version());
            let answer = forwarder.forward(request).await;
            let mut answer = answer.unwrap_or_else(|status| refusal(status, is_grpc));
            *answer.version_mut() = version;
            Ok::<_, Infallible>(answer)
        }
    }))
}

impl Forwarder {
    async fn forward(&self, mut request: Request) -> Result<Response, Status> {
        let uri = request.uri().clone();
        let (name, path) = split(uri.path_and_query().map_or("/", |path| path.as_str()));
        let places = match name {
            None => self.members.order(self.usual.load(Ordering::Relaxed)),
            Some(name) => vec![self.members.named(name).ok_or_else(|| {
                // Clients go on with the other members, if this one has joined after the gateway's start.
                Status::unavailable(format!(
                    "the gateway has no member {name:?} in its --endpoints"
                ))
            })?],
        };
        let readdressed = self.readdress(&mut request, path);
        readdressed.map_err(|error| Status::invalid_argument(error.to_string()))?;
        for place in places {
            if request.headers().contains_key(UPGRADE) {
                match self.members.reach(place, self.connect(place)).await {
                    Some(member) => return tunnel(request, member).await.map_err(broken),
                    None => continue,
                }
            }
            let member = self.members.reach(place, self.connection(place)).await;
            let Some(mut member) = member else { continue };
            if name.is_none() {
                self.usual.store(place, Ordering::Relaxed);
            }
            match member.try_send_request(request).await {
                Ok(answer) => return Ok(answer.map(Body::new)),
                Err(mut failed) => {
                    if failed.error().is_timeout() {
                        self.members.note(place, Some(Instant::now()));
                    }
                    request = failed.take_message().ok_or_else(|| broken(failed.into_error()))?;
                }
            }
        }
        Err(Status::unavailable(NOT_SENT))
    }

    /// Sets the path for the member, and says how the client came and who it is, whatever the client claims.
    fn readdress(&self, request: &mut Request, path: &str) -> http::Result<()> {
        let uri = Uri::builder().scheme(self.scheme).authority(host(request));
        *request.uri_mut() = uri.path_and_query(path).build()?;
        let client = request.extensions().get::<Arc<Client>>();
        let name = STANDARD.encode(client.and_then(|it| it.common_name.as_deref()).unwrap_or(""));
        if request.version() != Version::HTTP_2 {
            // Members take gRPC only by HTTP/2, which keeps web pages out. Their other routes ignore the type.
            request.headers_mut().remove(CONTENT_TYPE);
        }
        request.headers_mut().insert(CLIENT_NAME, name.try_into()?);
        request.headers_mut().insert(SCHEME, HeaderValue::from_static(self.scheme));
        Ok(())
    }

    /// The connection to a member, which is made again if it has ended.
    async fn connection(&self, place: usize) -> io::Result<http2::SendRequest<Body>> {
        let mut known = self.connections[place].lock().await;
        if let Some(open) = known.as_ref().filter(|known| !known.is_closed()) {
            return Ok(open.clone());
        }
        let io = self.connect(place).await?;
        let (sender, connection) = http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .keep_alive_interval(PING)
            .keep_alive_timeout(PING)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .handshake(io)
            .await
            .map_err(io::Error::other)?;
        // Its error also reaches the requests.
        tokio::spawn(connection);
        Ok(known.insert(sender).clone())
    }

    async fn connect(&self, place: usize) -> io::Result<TokioIo<BoxIo>> {
        let endpoint = &self.members.endpoints[place];
        let stream = endpoint.connect().await?;
        let io: BoxIo = match self.connector.as_ref().filter(|_| endpoint.url.is_encrypted()) {
            Some(tls) => Box::new(Box::pin(tls.connect(&endpoint.url.host, stream)).await?),
            None => Box::new(stream),
        };
        Ok(TokioIo::new(io))
    }
}

/// Forwards a request for a WebSocket, which needs a connection of its own.
async fn tunnel(mut request: Request, member: TokioIo<BoxIo>) -> hyper::Result<Response> {
    let (mut sender, connection) = http1::handshake(member).await?;
    tokio::spawn(connection.with_upgrades());
    let client = hyper::upgrade::on(&mut request);
    let mut answer = sender.send_request(request).await?;
    if answer.status() == StatusCode::SWITCHING_PROTOCOLS {
        let mut member = TokioIo::new(hyper::upgrade::on(&mut answer).await?);
        tokio::spawn(async move {
            let mut client = TokioIo::new(client.await.map_err(io::Error::other)?);
            copy_bidirectional(&mut client, &mut member).await
        });
    }
    Ok(answer.map(Body::new))
}

/// Splits a path into the member's name, if it has one, and the rest.
fn split(path: &str) -> (Option<&str>, &str) {
    let Some(named) = path.strip_prefix(MEMBER_PATH) else { return (None, path) };
    named.find('/').map_or((Some(named), "/"), |end| (Some(&named[..end]), &named[end..]))
}

/// The error for a request without an answer. The member may have carried it out, unless it was closing the connection
/// and says that it did not look at it (RFC 9113, 6.8).
fn broken(error: hyper::Error) -> Status {
    let error = anyhow::Error::from(error);
    let mut causes = error.chain().filter_map(|cause| cause.downcast_ref::<h2::Error>());
    if causes
        .any(|it| it.is_go_away() && it.is_remote() && it.reason() == Some(h2::Reason::NO_ERROR))
    {
        return Status::unavailable(NOT_SENT);
    }
    Status::unavailable(format!("the gateway's connection to the member broke: {error:#}"))
}

fn refusal(status: Status, is_grpc: bool) -> Response {
    let text = format!("{}\n", status.message());
    match status.code() {
        _ if is_grpc => status.into_http(),
        Code::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, text).into_response(),
        _ => (StatusCode::BAD_REQUEST, text).into_response(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_may_begin_with_a_member() {
        assert_eq!(split("/m/a/health?x=/m/b"), (Some("a"), "/health?x=/m/b"));
        assert_eq!(split("/m/a"), (Some("a"), "/"));
        assert_eq!(split("/metrics"), (None, "/metrics"));
    }
}
