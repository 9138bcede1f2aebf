//! Figures of encrypted connections and their certificates.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The most warnings about certificates at a time. Clients' certificates can be many; further ones are left out.
const WARNINGS_MAX: usize = 32;

/// The most characters of a certificate's owner in a label.
const OWNER_CHARACTERS_MAX: usize = 64;

/// The labels of a warning.
type Warned = [(&'static str, String); 2];

/// Figures of encrypted connections and their certificates.
#[derive(Clone, Debug, Default)]
pub struct TlsMeters {
    refused: Family<[(&'static str, &'static str); 2], Counter>,
    expires: Family<[(&'static str, String); 1], Gauge>,
    reloads: Family<[(&'static str, &'static str); 1], Counter>,
    reloaded_at: Gauge,
    peer_check: Family<[(&'static str, &'static str); 1], Gauge>,
    warnings: Family<Warned, Gauge>,
    /// When each of those was last seen, in seconds since 1970.
    warned: Arc<Mutex<BTreeMap<Warned, i64>>>,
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

    /// Notes a weak certificate that is in use now. Returns whether that is new.
    pub fn warns(&self, owner: &str, fault: &str, now: i64) -> bool {
        // The library writes labels as they are.
        let plain = |letter: char| {
            if letter.is_control() || "\"\\".contains(letter) { '?' } else { letter }
        };
        let owner = owner.chars().take(OWNER_CHARACTERS_MAX).map(plain).collect();
        let labels = [("owner", owner), ("fault", fault.chars().map(plain).collect())];
        let mut warned = self.warned.lock();
        if warned.len() >= WARNINGS_MAX && !warned.contains_key(&labels) {
            return false;
        }
        self.warnings.get_or_create(&labels).set(1);
        warned.insert(labels, now).is_none()
    }

    /// Forgets the weak certificates that were last seen before this time.
    pub fn forget_warnings(&self, before: i64) {
        let mut warned = self.warned.lock();
        for (labels, _) in warned.extract_if(.., |_, seen| *seen < before) {
            self.warnings.remove(&labels);
        }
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
            "kvd_tls_certificate_warning",
            "1 for each fault of a certificate that is accepted, in this member's files or from a client of the last day",
            self.warnings.clone(),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_are_bounded_stay_text_and_are_forgotten() {
        let (meters, mut registry) = (TlsMeters::default(), Registry::default());
        meters.register(&mut registry);
        let shown = || {
            let mut text = String::new();
            prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
            text.lines()
                .filter(|line| line.starts_with("kvd_tls_certificate_warning{"))
                .map(str::to_owned)
                .collect::<Vec<_>>()
        };
        assert!(
            meters.warns("a\"} 1\nb", "is weak", 9) && !meters.warns("a\"} 1\nb", "is weak", 20)
        );
        let new = (0..100).filter(|owner| meters.warns(&owner.to_string(), "is weak", 10)).count();
        assert_eq!((new, shown().len()), (WARNINGS_MAX - 1, WARNINGS_MAX));
        meters.forget_warnings(11);
        assert_eq!(shown(), [r#"kvd_tls_certificate_warning{owner="a?} 1?b",fault="is weak"} 1"#]);
    }
}
