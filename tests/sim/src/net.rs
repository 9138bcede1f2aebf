//! turmoil as the server's network, and gRPC channels of clients over it.

mod gate;

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use http::header::USER_AGENT;
use hyper_util::rt::TokioIo;
use kvd_net::Client;
use kvd_net::transport::{Accepted, BoxFuture, BoxIo, Listen, Net};
use tonic::transport::{Channel, Endpoint};
use turmoil::net::{TcpListener, TcpStream};

pub use self::gate::Gate;

/// Host names of the members; a run uses the first three, or all.
pub const NAMES: [&str; 5] = ["m1", "m2", "m3", "m4", "m5"];

/// The simulated network.
#[derive(Clone, Debug, Default)]
pub struct SimNet {
    /// Connections that a listener accepts pass it.
    pub gate: Gate,
    /// The time that resolving a name takes.
    pub look_up: Duration,
}

impl Net for SimNet {
    fn resolve(&self, host: String) -> BoxFuture<'static, io::Result<Vec<IpAddr>>> {
        let takes = self.look_up;
        Box::pin(async move {
            if !takes.is_zero() {
                tokio::time::sleep(takes).await;
            }
            Ok(vec![turmoil::lookup(host)])
        })
    }

    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<BoxIo>> {
        Box::pin(async move { Ok(Box::new(TcpStream::connect(address).await?) as BoxIo) })
    }

    fn listen(&self, _host: String, port: u16) -> BoxFuture<'static, io::Result<Box<dyn Listen>>> {
        let gate = self.gate.clone();
        Box::pin(async move {
            let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await?;
            Ok(Box::new(SimListen(listener, gate)) as Box<dyn Listen>)
        })
    }
}

struct SimListen(TcpListener, Gate);

impl Listen for SimListen {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>> {
        Box::pin(async move {
            let (stream, from) = self.0.accept().await?;
            let stream = self.1.admit(stream, from.ip());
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
    let second = Duration::from_secs(1);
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
    let connection = request.extensions().get::<Arc<Client>>().map(|it| it.connection.clone());
    let client = Client { common_name, connection: connection.unwrap_or_default(), address: None };
    request.extensions_mut().insert(Arc::new(client));
    request
}
