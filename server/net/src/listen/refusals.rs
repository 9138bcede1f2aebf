//! Logs and counts refused connections. A client that tries again and again does not fill the log.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use kvd_telemetry::metrics::TlsMeters;
use kvd_tls::{Cause, Refusal};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::guard::Endpoint;
use super::limits::{REFUSAL_INTERVAL, REFUSALS_REMEMBERED};

/// The refused connections of the ports of one kind.
#[derive(Debug)]
pub(super) struct Refusals {
    endpoint: Endpoint,
    meters: TlsMeters,
    /// When a refusal was last logged.
    logged: Mutex<BTreeMap<(Cause, Option<IpAddr>), Instant>>,
}

impl Refusals {
    pub(super) fn new(endpoint: Endpoint, meters: TlsMeters) -> Self {
        Self { endpoint, meters, logged: Mutex::default() }
    }

    pub(super) fn endpoint(&self) -> Endpoint {
        self.endpoint
    }

    /// Notes a refused connection. The messages are etcd's.
    pub(super) fn note(&self, refusal: &Refusal, from: Option<SocketAddr>) {
        let remote = from.map(tracing::field::display);
        if refusal.cause == Cause::Broken {
            // A load balancer's probe, or a client that gave up.
            tracing::debug!(remote_addr = remote, error = %refusal, "a connection ended during its handshake");
            return;
        }
        self.meters.refused(self.endpoint.name(), refusal.cause.name());
        if !self.is_news(refusal.cause, from.map(|from| from.ip())) {
            return;
        }
        match self.endpoint {
            Endpoint::Client => {
                tracing::warn!(remote_addr = remote, error = %refusal, "rejected connection on client endpoint");
            }
            Endpoint::Peer => {
                tracing::warn!(remote_addr = remote, error = %refusal, "rejected connection on peer endpoint");
            }
        }
    }

    fn is_news(&self, cause: Cause, from: Option<IpAddr>) -> bool {
        let now = Instant::now();
        let mut logged = self.logged.lock();
        if logged.len() >= REFUSALS_REMEMBERED {
            logged.retain(|_, at| now.duration_since(*at) < REFUSAL_INTERVAL);
        }
        match logged.get(&(cause, from)) {
            Some(at) if now.duration_since(*at) < REFUSAL_INTERVAL => false,
            // From that many addresses at once, one line is as good as another.
            None if logged.len() >= REFUSALS_REMEMBERED => false,
            _ => {
                logged.insert((cause, from), now);
                true
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_cause_is_told_once_a_second_for_each_address() {
        let refusals = Refusals::new(Endpoint::Client, TlsMeters::default());
        let address = |last: u8| Some(IpAddr::from([10, 0, 0, last]));
        assert!(refusals.is_news(Cause::Expired, address(1)));
        assert!(!refusals.is_news(Cause::Expired, address(1)));
        assert!(refusals.is_news(Cause::Revoked, address(1)));
        assert!(refusals.is_news(Cause::Expired, address(2)));
        tokio::time::advance(REFUSAL_INTERVAL).await;
        assert!(refusals.is_news(Cause::Expired, address(1)));
    }
}
