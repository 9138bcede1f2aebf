//! The ports for clients and metrics, and the services on each.

use std::convert::Infallible;
use std::sync::Arc;

use axum::Router;
use kvd_config::{Config, Network, Url};
use kvd_member::node::Node;
use kvd_member::threads::give_way;
use kvd_member::{Dialer, Timing};
use kvd_net::encryption::Encryption;
use kvd_net::listen::limits::STREAM_WINDOW_BYTES_MIN;
use kvd_net::listen::{
    self, Age, ConnectionLimits, ConnectionThreads, Endpoint, Guard, HandshakeThread, Port,
    Services,
};
use kvd_net::shutdown::Shutdown;
use kvd_net::transport::Tcp;
use kvd_telemetry::metrics::{Metrics, TlsMeters};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::{nice_of_clients, random_number};
use crate::credentials::Credentials;
use crate::incidents::Incidents;
use crate::service::Records;
use crate::times::Times;
use crate::{http, service};

/// Processors per thread for connections, by default. The rest is left to the member's other threads and to its neighbours.
const PROCESSORS_PER_THREAD: usize = 4;

/// The most threads for connections by default. More could answer faster than consensus commits.
const THREADS_MAX: usize = 8;

/// Sockets that are bound, but not yet served.
pub(super) struct Ports {
    clients: Vec<Port>,
    plain: Vec<Port>,
    metrics: Vec<Port>,
}

/// The services of the client ports.
struct Routers {
    /// Services of `--listen-client-urls`.
    calls: Services,
    /// Services of `--listen-client-http-urls`.
    plain: Services,
}

/// Binds the sockets of these URLs. If `allowed` is not empty, only clients from these networks can connect.
async fn bind_all(
    config: &Config,
    urls: &[Url],
    allowed: &[Network],
    guard: &Guard,
) -> anyhow::Result<Vec<Port>> {
    let net = Tcp { reuse_port: config.reuse_port, allowed: allowed.into(), source: None };
    Ok(Port::bind_all(&net, urls, guard).await?)
}

/// Binds the sockets for other members.
pub(super) async fn bind_peers(
    config: &Config,
    encryption: &Encryption,
    meters: &TlsMeters,
) -> anyhow::Result<Vec<Port>> {
    let (tls, checks_origin) = (encryption.peers.clone(), config.peer_tls.checks_origin);
    let guard = Guard::new(Endpoint::Peer, tls, checks_origin, meters.clone());
    let guard = guard.with_handshakes_on(HandshakeThread::Apart);
    bind_all(config, &config.listen_peer_urls, &[], &guard).await
}

/// Makes the dialer for other members.
pub(super) fn dialer(config: &Config, encryption: &Encryption) -> Dialer {
    let net = Tcp { source: config.peer_source, ..Tcp::default() };
    let timing = Timing::new(config.heartbeat_ms, config.election_ms);
    Dialer::new(Arc::new(net), encryption.connector.clone(), timing)
        .with_handshakes_on(HandshakeThread::Apart)
}

/// The number of threads that only serve connections.
fn client_threads(config: &Config) -> usize {
    let processors = || std::thread::available_parallelism().map_or(1, usize::from);
    let wanted = match config.connections.threads {
        0 => (processors() / PROCESSORS_PER_THREAD).min(THREADS_MAX),
        given => usize::from(given),
    };
    // If one is enough, it is the main thread, which saves each request two wake-ups.
    if wanted > 1 { wanted } else { 0 }
}

impl Ports {
    pub(super) async fn bind(config: &Config, guard: &Guard) -> anyhow::Result<Self> {
        let clients = &config.client_networks;
        Ok(Self {
            clients: bind_all(config, &config.listen_client_urls, clients, guard).await?,
            plain: bind_all(config, &config.listen_client_http_urls, clients, guard).await?,
            metrics: bind_all(config, &config.listen_metrics_urls, &[], guard).await?,
        })
    }

    /// Answers probes with this status while the future runs.
    pub(super) async fn answer_probes(&mut self, status: watch::Receiver<String>) -> Infallible {
        let ports = self.clients.iter_mut().chain(&mut self.plain).chain(&mut self.metrics);
        listen::serve_meanwhile(ports, http::starting::router(status)).await
    }

    /// Serves all ports until `stop` begins.
    pub(super) fn serve(
        self,
        config: &Config,
        node: &Arc<Node>,
        metrics: &Arc<Metrics>,
        incidents: &Arc<Incidents>,
        shutdown: &Shutdown,
        stop: &Shutdown,
    ) -> anyhow::Result<JoinSet<()>> {
        let routers = Routers::new(config, node, metrics, incidents, shutdown)?;
        let shown = http::metrics_router(Arc::clone(node), Arc::clone(metrics));
        let kept = &config.connections;
        let dismissing = Arc::clone(node);
        let budgets = Arc::clone(node.budgets());
        let limits = ConnectionLimits {
            stream_window_bytes: Arc::new(move || {
                u32::try_from(budgets.window_bytes())
                    .unwrap_or(u32::MAX)
                    .max(STREAM_WINDOW_BYTES_MIN)
            }),
            dismissal: Some(Arc::new(move || {
                let node = Arc::clone(&dismissing);
                Box::pin(async move { node.door().dismisses().await })
            })),
            age: Age { max: kept.age_max, grace: kept.age_grace },
            ..ConnectionLimits::new(
                kept.concurrent_streams_max,
                kept.keepalive_interval,
                kept.keepalive_timeout,
            )
        };
        let nice = nice_of_clients(config);
        let threads = ConnectionThreads::start(client_threads(config), move || give_way(nice))?;
        let mut serving = JoinSet::new();
        let all = [
            (self.clients, routers.calls),
            (self.plain, routers.plain),
            (self.metrics, shown.into()),
        ];
        for (ports, router) in all {
            for port in ports {
                let (router, stop) = (router.clone(), stop.clone());
                serving.spawn(listen::serve(port.on(&threads), router, stop, limits.clone()));
            }
        }
        for url in config.listen_client_urls.iter().chain(&config.listen_client_http_urls) {
            let address = url.address();
            if url.is_encrypted() {
                tracing::info!(address, "serving client traffic securely");
            } else {
                tracing::info!(
                    address,
                    "serving client traffic insecurely; this is strongly discouraged!"
                );
            }
        }
        Ok(serving)
    }
}

impl Routers {
    fn new(
        config: &Config,
        node: &Arc<Node>,
        metrics: &Arc<Metrics>,
        incidents: &Arc<Incidents>,
        shutdown: &Shutdown,
    ) -> anyhow::Result<Self> {
        let seed = random_number()?;
        let access = http::Access::new(&config.cors, &config.host_whitelist);
        let has_plain_ports = !config.listen_client_http_urls.is_empty();
        let mut plain = Router::new();
        let credentials = Arc::new(Credentials::new(Arc::clone(node), &config.auth)?);
        let times = Times::start(&config.data_dir, node, shutdown);
        let calls = service::services(
            Arc::clone(node),
            Arc::clone(metrics),
            credentials,
            Records {
                times,
                incidents: Arc::clone(incidents),
                host: Arc::new(service::Host::of(config)),
            },
            shutdown.clone(),
            seed,
            |grpc| {
                let gateway = config.grpc_gateway.then(|| grpc.clone());
                plain = http::router(Arc::clone(node), Arc::clone(metrics), access, gateway);
                // Added afterwards, because --cors must not open the console to other sites.
                plain = plain.clone().merge(match &config.console_hosts {
                    Some(hosts) => http::console(grpc, hosts.clone()),
                    None => http::no_console(),
                });
                if has_plain_ports { http::nothing() } else { plain.clone() }
            },
        );
        let noted = |it| service::entrance::noted(it, config.shared_address.clone(), &config.name);
        Ok(Self { calls: noted(calls), plain: noted(plain.into()) })
    }
}
