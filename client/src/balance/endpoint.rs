//! One endpoint: its address, its connection, and whether it is alive.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use kvd_proto::etcdserverpb::StatusRequest;
use kvd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use kvd_proto::proxy::NOT_SENT;
use kvd_proto::unready;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use tonic::Code;
use tonic::transport::Channel;

use super::link::{Connector, Link, Seen};
use super::{Address, Health, Route};
use crate::error::{Error, describe, is_unreachable};
use crate::options::Options;

/// The reason reported for an endpoint that does not answer a call.
pub(crate) const SILENT: &str = "the endpoint is silent";

/// Flow-control window of one response, in bytes: 1 MiB fills a link of 1 Gbit/s at 8 ms latency.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// Flow-control window of all responses of a connection, in bytes.
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;

/// An endpoint. Its connection is made at the first call, and again after it breaks.
#[derive(Debug)]
pub(crate) struct Endpoint {
    /// The endpoint as the caller wrote it.
    pub(crate) name: String,
    options: Options,
    channel: Mutex<Route>,
    connector: Arc<Connector>,
    link: Arc<Link>,
    in_flight: AtomicU32,
    examined: tokio::sync::Mutex<Option<Examined>>,
}

/// The result of the last health check.
#[derive(Clone, Debug)]
struct Examined {
    until: Instant,
    health: Result<Health, Ailment>,
}

/// Why an endpoint should not be used.
#[derive(Clone, Debug)]
pub(crate) struct Ailment {
    pub(crate) reason: String,
    pub(crate) kind: AilmentKind,
}

/// How an ailment affects the calls that the endpoint has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AilmentKind {
    /// Nothing came back from its host.
    Silent,
    /// The host refuses connections: the member ends. It still answers its calls, or their connections break.
    Ending,
    /// The member says that it is not ready. It ends its calls by itself if another member can serve them.
    Unready,
}

/// A call in flight.
#[derive(Debug)]
pub(crate) struct InFlight<'a> {
    endpoint: &'a Endpoint,
    /// The connections when the call began.
    link: Seen,
}

impl Endpoint {
    /// Does not connect yet, but must be called within a tokio runtime.
    pub(crate) fn new(name: &str, options: &Options) -> Result<Self, Error> {
        let address = Address::parse(name, options)?;
        let link = Arc::new(Link::default());
        let connector = Arc::new(Connector::new(address.clone(), options, Arc::clone(&link))?);
        let channel = lazy(&connector, options);
        Ok(Self {
            name: name.to_owned(),
            options: options.clone(),
            channel: Mutex::new(channel),
            connector,
            link,
            in_flight: AtomicU32::new(0),
            examined: tokio::sync::Mutex::new(None),
        })
    }

    /// Whether the endpoint has this address, in whatever form the address was written.
    pub(crate) fn is_at(&self, address: &Address) -> bool {
        self.connector.address() == address
    }

    /// The endpoint's connection.
    pub(crate) fn channel(&self) -> Route {
        self.channel.lock().clone()
    }

    /// Closes the connection when its last call has ended; the next call makes a new one.
    pub(crate) fn disconnect(&self) {
        self.link.forget();
        let fresh = lazy(&self.connector, &self.options);
        *self.channel.lock() = fresh;
    }

    /// Records that the endpoint answered a call.
    pub(crate) fn answered(&self) {
        self.link.answered();
    }

    /// Whether the endpoint has answered on its present connection.
    pub(crate) fn has_answered(&self) -> bool {
        self.link.has_answered()
    }

    /// Number of calls in flight.
    pub(crate) fn in_flight(&self) -> u32 {
        self.in_flight.load(Ordering::Relaxed)
    }

    /// Records that a call begins.
    pub(crate) fn begin(&self) -> InFlight<'_> {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        InFlight { endpoint: self, link: self.link.look() }
    }

    /// Checks the endpoint's health. Concurrent callers share one check: a result is used if it arrived after `since`.
    pub(crate) async fn health(&self, since: Instant) -> Result<Health, Ailment> {
        let mut examined = self.examined.lock().await;
        if let Some(last) = examined.as_ref().filter(|last| last.until >= since) {
            return last.health.clone();
        }
        let begun = Instant::now();
        let mut service = MaintenanceClient::new(self.channel());
        let asked = timeout(self.options.silence_timeout, service.status(StatusRequest {})).await;
        let health = match asked {
            Ok(Ok(status)) => match unready::cause(status.get_ref()) {
                Some(cause) => {
                    Err(Ailment { reason: cause.to_owned(), kind: AilmentKind::Unready })
                }
                None => {
                    let status = status.into_inner();
                    let (has_leader, is_learner) = (status.leader != 0, status.is_learner);
                    Ok(Health { has_leader, is_learner, round_trip: begun.elapsed() })
                }
            },
            Ok(Err(status)) if status.message() == NOT_SENT => {
                Err(Ailment { reason: NOT_SENT.to_owned(), kind: AilmentKind::Ending })
            }
            // An error from the server itself shows that it is alive and may serve other calls.
            Ok(Err(status)) if std::error::Error::source(&status).is_none() => {
                let has_leader = status.code() != Code::Unavailable;
                Ok(Health { has_leader, is_learner: false, round_trip: begun.elapsed() })
            }
            Ok(Err(status)) => {
                let kind =
                    if is_unreachable(&status) { AilmentKind::Silent } else { AilmentKind::Ending };
                Err(Ailment { reason: describe(&status), kind })
            }
            Err(_elapsed) => Err(Ailment { reason: SILENT.to_owned(), kind: AilmentKind::Silent }),
        };
        *examined = Some(Examined { until: Instant::now(), health: health.clone() });
        health
    }
}

impl InFlight<'_> {
    /// Whether certainly nothing of the call was sent.
    pub(crate) fn was_never_sent(&self) -> bool {
        self.endpoint.link.was_down_since(self.link)
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.endpoint.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

fn lazy(connector: &Arc<Connector>, options: &Options) -> Route {
    let path = Some(&*connector.address().path).filter(|path| !path.is_empty()).map(Arc::from);
    let uri = connector.address().uri();
    let connector = Arc::clone(connector);
    let connector = tower::service_fn(move |_uri| Arc::clone(&connector).connect());
    let channel = Channel::builder(uri)
        .http2_keep_alive_interval(options.keep_alive_interval)
        .keep_alive_timeout(options.keep_alive_timeout)
        // etcd's servers close connections that are pinged while idle.
        .keep_alive_while_idle(false)
        // Fixed, because adaptive windows send pings, which such servers may count as well.
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .connect_with_connector_lazy(connector);
    Route { channel, path, response_bytes_max: options.response_bytes_max }
}
