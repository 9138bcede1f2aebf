//! turmoil as the server's network, and gRPC channels of clients over it.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use http::header::USER_AGENT;
use hyper_util::rt::TokioIo;
use kvd_net::Client;
use kvd_net::transport::{Accepted, BoxFuture, BoxIo, Listen, Net};
use tonic::transport::{Channel, Endpoint};
use turmoil::net::{TcpListener, TcpStream};

/// Host names of the members; a run uses the first three, or all.
pub const NAMES: [&str; 5] = ["m1", "m2", "m3", "m4", "m5"];

/// The simulated network.
#[derive(Clone, Copy, Debug)]
pub struct SimNet;

impl Net for SimNet {
    fn connect(&self, host: String, port: u16) -> BoxFuture<'static, io::Result<BoxIo>> {
        Box::pin(connect(host, port))
    }

    fn listen(&self, _host: String, port: u16) -> BoxFuture<'static, io::Result<Box<dyn Listen>>> {
        Box::pin(async move {
            let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await?;
            Ok(Box::new(SimListen(listener)) as Box<dyn Listen>)
        })
    }
}

struct SimListen(TcpListener);

impl Listen for SimListen {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>> {
        Box::pin(async move {
            let (stream, from) = self.0.accept().await?;
            Ok(Accepted { open: Box::new(|| Ok(Box::new(stream))), from: Some(from) })
        })
    }
}

async fn connect(host: String, port: u16) -> io::Result<BoxIo> {
    Ok(Box::new(TcpStream::connect((host.as_str(), port)).await?) as BoxIo)
}

/// A channel of the user `root` to a member, connected when first used.
#[must_use]
pub fn channel(host: &str, port: u16) -> Channel {
    channel_of("root", host, port)
}

/// The same for any user. The name is sent as the user agent; members treat it like the name in a client's certificate
/// ([`certified`]).
#[must_use]
pub fn channel_of(user: &'static str, host: &str, port: u16) -> Channel {
    let host = host.to_owned();
    let connector = tower::service_fn(move |_uri: http::Uri| {
        let connected = connect(host.clone(), port);
        async move { connected.await.map(TokioIo::new) }
    });
    let second = std::time::Duration::from_secs(1);
    // The URI has no real host, because the connector knows the address.
    Endpoint::from_static("http://member")
        .user_agent(user)
        .expect("users have names that may stand in a header")
        .connect_timeout(second)
        .http2_keep_alive_interval(second)
        .keep_alive_timeout(second)
        .connect_with_connector_lazy(connector)
}

/// Adds what a member otherwise learns from a client's certificate: the user's name.
#[must_use]
pub fn certified<B>(mut request: http::Request<B>) -> http::Request<B> {
    let agent = request.headers().get(USER_AGENT).and_then(|agent| agent.to_str().ok());
    let common_name = agent.and_then(|agent| agent.split(' ').next()).map(str::to_owned);
    request.extensions_mut().insert(Arc::new(Client { common_name, ..Client::default() }));
    request
}
