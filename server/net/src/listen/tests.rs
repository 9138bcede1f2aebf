//! Connections that misbehave, and connections while the member stops.

use axum::Router;
use axum::routing::get;
use hyper_util::rt::TokioExecutor;
use kvd_telemetry::metrics::TlsMeters;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::*;
use crate::transport::{BoxFuture, Tcp};

fn limits() -> ConnectionLimits {
    ConnectionLimits {
        drain_deadline: kvd_kit::wait::TIMEOUT,
        ..ConnectionLimits::new(100, None, kvd_kit::wait::TIMEOUT)
    }
}

fn url(text: &str) -> Url {
    Url::parse(text).unwrap()
}

/// Opens a port without encryption.
async fn bind(text: &str) -> Result<Port, BindError> {
    let guard = Guard::new(Endpoint::Client, None, false, TlsMeters::default());
    Port::bind(&Tcp::default(), &url(text), &guard).await
}

/// A port that is free at the moment.
fn free_port() -> u16 {
    std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port()
}

async fn start(router: Router, limits: ConnectionLimits) -> (u16, Shutdown, JoinHandle<()>) {
    let port = free_port();
    let socket = bind(&format!("http://localhost:{port}")).await.unwrap();
    let shutdown = Shutdown::new();
    let served = tokio::spawn(serve(socket, router, shutdown.clone(), limits));
    (port, shutdown, served)
}

async fn connect(port: u16) -> TcpStream {
    TcpStream::connect(("127.0.0.1", port)).await.unwrap()
}

fn hello() -> Router {
    Router::new().route("/", get(|| async { "hello" }))
}

/// Everything the server sends until it closes the connection.
async fn said(stream: &mut TcpStream) -> String {
    let mut said = Vec::new();
    stream.read_to_end(&mut said).await.unwrap();
    String::from_utf8_lossy(&said).into_owned()
}

#[tokio::test]
async fn a_taken_port_is_named() {
    let (port, shutdown, served) = start(hello(), limits()).await;
    let again = bind(&format!("http://127.0.0.1:{port}")).await;
    let error = again.err().unwrap().to_string();
    assert!(error.starts_with(&format!("cannot listen on http://127.0.0.1:{port}: ")), "{error}");
    let other = bind("https://127.0.0.1:1").await.err().unwrap().to_string();
    assert_eq!(other, "cannot listen on https://127.0.0.1:1: it has no certificate");
    shutdown.begin();
    served.await.unwrap();
}

#[tokio::test]
async fn http1_is_served_byte_by_byte() {
    let (port, shutdown, served) = start(hello(), limits()).await;
    let mut stream = connect(port).await;
    for byte in b"PRI / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n" {
        stream.write_all(&[*byte]).await.unwrap();
    }
    assert!(said(&mut stream).await.starts_with("HTTP/1.1 405"), "not taken for HTTP/2");
    let mut stream = connect(port).await;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").await.unwrap();
    assert!(said(&mut stream).await.ends_with("hello"));
    shutdown.begin();
    served.await.unwrap();
}

#[tokio::test]
async fn http2_is_served_on_the_same_port() {
    let (port, shutdown, served) = start(hello(), limits()).await;
    let io = TokioIo::new(connect(port).await);
    let (mut client, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await.unwrap();
    let connection = tokio::spawn(connection);
    let uri = format!("http://127.0.0.1:{port}/");
    let request = http::Request::get(uri).body(axum::body::Body::empty()).unwrap();
    assert_eq!(client.send_request(request).await.unwrap().status(), 200);
    shutdown.begin();
    served.await.unwrap();
    // The connection ended with GOAWAY, not with a broken pipe.
    connection.await.unwrap().unwrap();
}

/// HTTP clients have connection pools: they open some connections before they need them, and keep others for later.
#[tokio::test(start_paused = true)]
async fn silent_connections_are_kept() {
    let (port, shutdown, served) = start(hello(), limits()).await;
    let (mut early, mut hesitant, mut kept) =
        (connect(port).await, connect(port).await, connect(port).await);
    let get = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n";
    hesitant.write_all(&get[..5]).await.unwrap();
    kept.write_all(get).await.unwrap();
    hello_to(&mut kept).await;
    tokio::time::advance(Duration::from_secs(3600)).await;
    tokio::task::yield_now().await;
    for (stream, rest) in [(&mut early, &get[..]), (&mut hesitant, &get[5..]), (&mut kept, get)] {
        stream.write_all(rest).await.unwrap();
        hello_to(stream).await;
    }
    drop((early, hesitant, kept));
    shutdown.begin();
    served.await.unwrap();
}

/// Reads one answer; the connection stays open.
async fn hello_to(stream: &mut TcpStream) {
    let mut answer = Vec::new();
    while !answer.ends_with(b"hello") {
        answer.push(stream.read_u8().await.unwrap());
    }
}

/// A client whose deadline passes cancels all its requests, and continues to use the connection.
#[tokio::test]
async fn many_requests_may_be_given_up_at_once() {
    const REQUESTS: u32 = 2000;
    let router = hello().route("/never", get(std::future::pending::<&str>));
    let (port, shutdown, served) =
        start(router, ConnectionLimits { concurrent_streams_max: u32::MAX, ..limits() }).await;
    let io = TokioIo::new(connect(port).await);
    let (mut client, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await.unwrap();
    let connection = tokio::spawn(connection);
    let ask = |path: &str| {
        let uri = format!("http://127.0.0.1:{port}{path}");
        http::Request::get(uri).body(axum::body::Body::empty()).unwrap()
    };
    assert_eq!(client.send_request(ask("/")).await.unwrap().status(), 200);
    let mut begun = JoinSet::new();
    for _request in 0..REQUESTS {
        begun.spawn(client.send_request(ask("/never")));
    }
    tokio::task::yield_now().await;
    begun.shutdown().await;
    assert_eq!(client.send_request(ask("/")).await.unwrap().status(), 200);
    drop(client);
    shutdown.begin();
    served.await.unwrap();
    connection.await.unwrap().unwrap();
}

#[tokio::test]
async fn connections_beyond_the_limit_are_closed_at_once() {
    let limits = ConnectionLimits { connections_max: 1, ..limits() };
    let (port, shutdown, served) = start(hello(), limits).await;
    let mut first = connect(port).await;
    first.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
    let mut answer = [0; 12];
    first.read_exact(&mut answer).await.unwrap();
    let mut second = connect(port).await;
    // The server closes without reading the request, so the client may see a reset.
    second.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
    let mut said = Vec::new();
    let closed = second.read_to_end(&mut said).await;
    assert!(closed.is_err() || said.is_empty());
    shutdown.begin();
    served.await.unwrap();
}

/// A request that is running when the member stops is answered. New connections are refused.
#[tokio::test]
async fn running_requests_end_before_the_server() {
    let (entered, released) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    let (entering, releasing) = (Arc::clone(&entered), Arc::clone(&released));
    let slow = move || async move {
        entering.notify_one();
        releasing.notified().await;
        "done"
    };
    let (port, shutdown, served) = start(Router::new().route("/", get(slow)), limits()).await;
    let mut stream = connect(port).await;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
    entered.notified().await;
    shutdown.begin();
    released.notify_one();
    assert!(said(&mut stream).await.ends_with("done"));
    served.await.unwrap();
    assert!(TcpStream::connect(("127.0.0.1", port)).await.is_err());
}

/// A connection opened before the stop is served. If it were closed during its first request, the client could not know
/// whether the request was processed.
#[tokio::test]
async fn who_connected_before_the_stop_is_answered() {
    let (port, shutdown, served) = start(hello(), limits()).await;
    let (mut silent, mut first) = (connect(port).await, connect(port).await);
    shutdown.begin();
    while TcpStream::connect(("127.0.0.1", port)).await.is_ok() {
        tokio::task::yield_now().await;
    }
    first.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
    assert!(said(&mut first).await.ends_with("hello"));
    served.await.unwrap();
    assert_eq!(said(&mut silent).await, "");
}

/// The payload of the next HTTP/2 frame of this type with these flags.
async fn frame(stream: &mut TcpStream, kind: u8, flags: u8) -> Vec<u8> {
    loop {
        let mut head = [0; 9];
        stream.read_exact(&mut head).await.unwrap();
        let mut payload = vec![0; usize::from(head[1]) << 8 | usize::from(head[2])];
        stream.read_exact(&mut payload).await.unwrap();
        if head[3..5] == [kind, flags] {
            return payload;
        }
    }
}

/// A request that arrives while the connection ends is not processed, and GOAWAY tells the client so. Then the client
/// can safely send it to another member.
#[tokio::test]
async fn who_comes_too_late_is_told_so() {
    const SETTINGS: u8 = 4;
    const PING: u8 = 6;
    const GOAWAY: u8 = 7;
    let (port, shutdown, served) = start(hello(), limits()).await;
    let mut client = connect(port).await;
    let settings = [0, 0, 0, SETTINGS, 0, 0, 0, 0, 0];
    client.write_all(&[HTTP2_PREFACE, &settings].concat()).await.unwrap();
    frame(&mut client, SETTINGS, 1).await;
    shutdown.begin();
    let ping = frame(&mut client, PING, 0).await;
    let pong = [&[0, 0, 8, PING, 1, 0, 0, 0, 0], &*ping].concat();
    let post = [0, 0, 6, 1, 4, 0, 0, 0, 1, 0x83, 0x86, 0x84, 0x41, 1, b'a'];
    client.write_all(&[&*pong, &post].concat()).await.unwrap();
    client.peek(&mut [0]).await.unwrap();
    // Gives the server many chances to close too early.
    for _part in 0..100 {
        client.write_all(&[0, 0, 1, 0, 0, 0, 0, 0, 1, b'x']).await.unwrap();
        tokio::task::yield_now().await;
    }
    assert_eq!(frame(&mut client, GOAWAY, 0).await, [0; 8], "no request was looked at");
    assert_eq!(said(&mut client).await, "");
    drop(client);
    served.await.unwrap();
}

/// Over a Unix socket, some clients send its path as `:authority`, others send nothing.
#[tokio::test]
async fn any_authority_is_served() {
    const SETTINGS: u8 = 4;
    let (port, shutdown, served) = start(hello(), limits()).await;
    let mut client = connect(port).await;
    let settings = [0, 0, 0, SETTINGS, 0, 0, 0, 0, 0];
    client.write_all(&[HTTP2_PREFACE, &settings].concat()).await.unwrap();
    let path = [&[0x41, 14], &b"/run/etcd.sock"[..]].concat();
    // The third request refers to the table entry that the first one added.
    for (stream, authority) in [(1, path.as_slice()), (3, &[0x81]), (5, &[0xbe])] {
        let get = [&[0x82, 0x86, 0x84], authority].concat();
        let length = u8::try_from(get.len()).unwrap();
        let head = [0, 0, length, 1, 5, 0, 0, 0, stream];
        client.write_all(&[&head, &*get].concat()).await.unwrap();
        assert_eq!(frame(&mut client, 1, 4).await[0], 0x88, "{stream}: it is answered with 200");
    }
    drop(client);
    shutdown.begin();
    served.await.unwrap();
}

/// The wait for running requests is bounded.
#[tokio::test]
async fn requests_that_never_end_are_cut() {
    let entered = Arc::new(Notify::new());
    let entering = Arc::clone(&entered);
    let stuck = move || async move {
        entering.notify_one();
        std::future::pending::<()>().await;
    };
    let limits = ConnectionLimits { drain_deadline: Duration::from_millis(20), ..limits() };
    let (port, shutdown, served) = start(Router::new().route("/", get(stuck)), limits).await;
    let mut stream = connect(port).await;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
    entered.notified().await;
    shutdown.begin();
    served.await.unwrap();
}

/// A client keeps no connection for longer than it may, not even for a request that never ends.
#[tokio::test]
async fn old_connections_end() {
    let short = Some(Duration::from_millis(20));
    let age = Age { max: short, grace: short };
    let router = hello().route("/stuck", get(std::future::pending::<()>));
    let (port, shutdown, served) = start(router, ConnectionLimits { age, ..limits() }).await;
    for (path, answer) in [("/", "hello"), ("/stuck", "")] {
        let mut stream = connect(port).await;
        let request = format!("GET {path} HTTP/1.1\r\nHost: a\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let said = tokio::time::timeout(kvd_kit::wait::TIMEOUT, said(&mut stream)).await;
        assert!(said.expect("the connection ends").ends_with(answer), "{path}");
    }
    shutdown.begin();
    served.await.unwrap();
}

/// A socket whose first accepts fail.
struct Flaky {
    failures: u32,
    then: Box<dyn Listen>,
}

impl Listen for Flaky {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>> {
        Box::pin(async move {
            if self.failures > 0 {
                self.failures -= 1;
                return Err(io::Error::other("too many open files"));
            }
            self.then.accept().await
        })
    }
}

#[tokio::test]
async fn failing_accepts_are_survived() {
    let port = free_port();
    let bound = bind(&format!("http://127.0.0.1:{port}")).await.unwrap();
    let shutdown = Shutdown::new();
    let incoming =
        Port { listener: Box::new(Flaky { failures: 3, then: bound.listener }), ..bound };
    let served = tokio::spawn(serve(incoming, hello(), shutdown.clone(), limits()));
    let mut stream = connect(port).await;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").await.unwrap();
    assert!(said(&mut stream).await.ends_with("hello"));
    shutdown.begin();
    served.await.unwrap();
}

#[tokio::test]
async fn connections_are_spread_over_the_threads_and_end_with_the_member() {
    let name = async || std::thread::current().name().unwrap().to_owned() + "!";
    let (port, shutdown) = (free_port(), Shutdown::new());
    let socket = bind(&format!("http://127.0.0.1:{port}")).await.unwrap();
    let socket = socket.on(&ConnectionThreads::start(2, || {}).unwrap());
    let router = Router::new().route("/", get(name));
    let served = tokio::spawn(serve(socket, router, shutdown.clone(), limits()));
    let mut open = Vec::new();
    for thread in [0, 1, 0, 1] {
        let (mut stream, mut answer) = (connect(port).await, String::new());
        stream.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
        while !answer.ends_with('!') {
            answer.push(stream.read_u8().await.unwrap().into());
        }
        assert!(answer.ends_with(&format!("clients-{thread}!")), "{answer}");
        open.push(stream);
    }
    shutdown.begin();
    served.await.unwrap();
    for mut stream in open {
        assert_eq!(said(&mut stream).await, "");
    }
}
