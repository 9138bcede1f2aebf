//! The ports for clients and metrics, and the services on each.

use std::sync::Arc;

use axum::Router;
use kvd_config::{Config, Network, Url};
use kvd_member::net::Tcp;
use kvd_member::node::Node;
use kvd_member::shutdown::Shutdown;
use kvd_telemetry::metrics::Metrics;
use tokio::task::JoinSet;

use super::random_number;
use crate::credentials::Credentials;
use crate::listen::{self, Age, ConnectionLimits, Guard, Port};
use crate::times::Times;
use crate::{http, service};

/// Sockets that are bound, but not yet served.
pub(super) struct Ports {
    clients: Vec<Port>,
    plain: Vec<Port>,
    metrics: Vec<Port>,
}

/// The services of the client ports.
struct Routers {
    /// Services of `--listen-client-urls`.
    calls: Router,
    /// Services of `--listen-client-http-urls`.
    plain: Router,
}

/// Binds a socket for each URL. If `allowed` is not empty, only clients from these networks can connect.
pub(super) async fn bind_all(
    config: &Config,
    urls: &[Url],
    allowed: &[Network],
    guard: &Guard,
) -> anyhow::Result<Vec<Port>> {
    let net = Tcp { reuse_port: config.reuse_port, allowed: allowed.into() };
    let mut ports = Vec::new();
    for url in urls {
        ports.push(Port::bind(&net, url, guard).await?);
    }
    Ok(ports)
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

    /// Serves all ports until `stop` begins.
    pub(super) fn serve(
        self,
        config: &Config,
        node: &Arc<Node>,
        metrics: &Arc<Metrics>,
        shutdown: &Shutdown,
        stop: &Shutdown,
    ) -> anyhow::Result<JoinSet<()>> {
        let routers = Routers::new(config, node, metrics, shutdown)?;
        let shown = http::metrics_router(Arc::clone(node), Arc::clone(metrics));
        let kept = &config.connections;
        let limits = ConnectionLimits {
            age: Age { max: kept.age_max, grace: kept.age_grace },
            ..ConnectionLimits::new(
                kept.concurrent_streams_max,
                kept.keepalive_interval,
                kept.keepalive_timeout,
            )
        };
        let mut serving = JoinSet::new();
        let all =
            [(self.clients, routers.calls), (self.plain, routers.plain), (self.metrics, shown)];
        for (ports, router) in all {
            for port in ports {
                let (router, stop) = (router.clone(), stop.clone());
                serving.spawn(listen::serve(port, router, stop, limits.clone()));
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
        shutdown: &Shutdown,
    ) -> anyhow::Result<Self> {
        let seed = random_number()?;
        let access = http::Access::new(&config.cors, &config.host_whitelist);
        let has_plain_ports = !config.listen_client_http_urls.is_empty();
        let mut plain = Router::new();
        let credentials = Arc::new(Credentials::new(Arc::clone(node), &config.auth)?);
        let calls = service::router(
            Arc::clone(node),
            Arc::clone(metrics),
            credentials,
            Times::start(&config.data_dir, node, shutdown),
            shutdown.clone(),
            seed,
            |grpc| {
                let grpc = config.grpc_gateway.then_some(grpc);
                plain = http::router(Arc::clone(node), Arc::clone(metrics), access, grpc);
                if has_plain_ports { http::nothing() } else { plain.clone() }
            },
        );
        let noted = |it| service::entrance::noted(it, config.shared_address.clone(), &config.name);
        Ok(Self { calls: noted(calls), plain: noted(plain) })
    }
}
