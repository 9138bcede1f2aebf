//! Figures of encrypted connections and their certificates.

use std::time::{SystemTime, UNIX_EPOCH};

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Figures of encrypted connections and their certificates.
#[derive(Clone, Debug, Default)]
pub struct TlsMeters {
    refused: Family<[(&'static str, &'static str); 2], Counter>,
    expires: Family<[(&'static str, String); 1], Gauge>,
    reloads: Family<[(&'static str, &'static str); 1], Counter>,
    reloaded_at: Gauge,
    peer_check: Family<[(&'static str, &'static str); 1], Gauge>,
}

impl TlsMeters {
    /// Counts a refused connection to the ports for `clients` or `peers`.
    pub fn refused(&self, port: &'static str, cause: &'static str) {
        self.refused.get_or_create(&[("port", port), ("cause", cause)]).inc();
    }

    /// Notes in how many seconds the first certificate of a file expires.
    pub fn expires(&self, file: String, seconds: i64) {
        self.expires.get_or_create(&[("file", file)]).set(seconds);
    }

    /// Notes what distinguishes members from clients at the peer port.
    pub fn checks_peers_by(&self, check: &'static str) {
        if self.peer_check.get(&[("by", check)]).is_none() {
            self.peer_check.clear();
            self.peer_check.get_or_create(&[("by", check)]).set(1);
        }
    }

    /// Notes that changed files were read again, and whether they could be used.
    #[expect(clippy::disallowed_methods, reason = "the metric states the wall clock")]
    pub fn reloaded(&self, succeeded: bool) {
        let result = if succeeded { "replaced" } else { "failed" };
        self.reloads.get_or_create(&[("result", result)]).inc();
        if succeeded {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            self.reloaded_at.set(i64::try_from(now.as_secs()).unwrap_or(i64::MAX));
        }
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register(
            "kvd_tls_refused_connections",
            "Connections that were refused because of TLS, by port and cause",
            self.refused.clone(),
        );
        registry.register(
            "kvd_tls_certificate_expires_seconds",
            "Seconds until the first certificate of a file expires; negative afterwards",
            self.expires.clone(),
        );
        registry.register(
            "kvd_tls_peer_check",
            "1 for what distinguishes members from clients at the peer port: authority, name, address or nothing",
            self.peer_check.clone(),
        );
        registry.register(
            "kvd_tls_reloads",
            "Changes of certificates, keys and lists, by whether they could be used",
            self.reloads.clone(),
        );
        registry.register(
            "kvd_tls_reload_timestamp_seconds",
            "When changed files were last taken over, in seconds since 1970; 0 for never",
            self.reloaded_at.clone(),
        );
    }
}
