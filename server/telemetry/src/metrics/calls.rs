//! Figures of client calls and health checks.

use std::sync::OnceLock;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

use super::meters::disk_times;
use super::{GrpcMethod, Label, started_labels};

/// Number of minor versions of the API that are told apart.
const MINOR_VERSIONS: usize = 100;

/// Duration of calls in seconds, by method.
type Seconds = Family<[Label; 3], Histogram, fn() -> Histogram>;

/// Figures of client calls and health checks.
#[derive(Debug)]
pub struct CallFigures {
    /// Calls that take longer are logged as a warning.
    pub slow: Duration,
    /// Bytes of messages from clients.
    pub received_bytes: Counter,
    /// Bytes of messages to clients.
    pub sent_bytes: Counter,
    /// Only with `--metrics=extensive`, because it has a dozen lines per method.
    seconds: Option<Seconds>,
    requests: Family<[(&'static str, String); 2], Counter>,
    /// The counters of `requests` that were used, by minor version and type. To find one there, four texts are hashed.
    used: Vec<[OnceLock<Counter>; 2]>,
    healthy: Counter,
    unhealthy: Counter,
    checks: Family<[Label; 3], Counter>,
    last_check: Family<[Label; 2], Gauge>,
}

impl CallFigures {
    pub(super) fn new(extensive: bool, slow: Duration) -> Self {
        let seconds = || Family::new_with_constructor(disk_times as fn() -> Histogram);
        Self {
            slow,
            received_bytes: Counter::default(),
            sent_bytes: Counter::default(),
            seconds: extensive.then(seconds),
            requests: Family::default(),
            used: vec![Default::default(); MINOR_VERSIONS + 1],
            healthy: Counter::default(),
            unhealthy: Counter::default(),
            checks: Family::default(),
            last_check: Family::default(),
        }
    }

    /// Counts a call from a client with this API version, such as `3.6`.
    pub fn requested(&self, method: &GrpcMethod, client_api_version: Option<&str>) {
        // Each label value is kept for ever, so a client must not be able to add any text.
        let minor = client_api_version.and_then(minor_version);
        let is_unary = method.kind == "unary";
        let counter = || {
            let version = minor.map_or_else(|| "unknown".to_owned(), |minor| format!("3.{minor}"));
            let kind = if is_unary { "unary" } else { "stream" };
            let labels = [("client_api_version", version), ("type", kind.to_owned())];
            self.requests.get_or_create(&labels).clone()
        };
        let used = &self.used[minor.unwrap_or(MINOR_VERSIONS)][usize::from(is_unary)];
        used.get_or_init(counter).inc();
    }

    /// Records the duration of a call.
    pub fn ended(&self, method: &GrpcMethod, took: Duration) {
        if let Some(seconds) = &self.seconds {
            seconds.get_or_create(&started_labels(method)).observe(took.as_secs_f64());
        }
    }

    /// Counts a request for `/health`.
    pub fn health(&self, is_healthy: bool) {
        if is_healthy { &self.healthy } else { &self.unhealthy }.inc();
    }

    /// Counts a check of `/livez` or `/readyz`.
    pub fn check(&self, group: &'static str, name: &'static str, passed: bool) {
        let status = if passed { "success" } else { "error" };
        self.checks.get_or_create(&[("name", name), ("status", status), ("type", group)]).inc();
        self.last_check.get_or_create(&[("name", name), ("type", group)]).set(i64::from(passed));
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        let counters = [
            (
                "etcd_network_client_grpc_received_bytes",
                "Bytes of messages from clients",
                &self.received_bytes,
            ),
            (
                "etcd_network_client_grpc_sent_bytes",
                "Bytes of messages to clients",
                &self.sent_bytes,
            ),
            ("etcd_server_health_success", "Successful requests for /health", &self.healthy),
            ("etcd_server_health_failures", "Failed requests for /health", &self.unhealthy),
        ];
        for (name, help, counter) in counters {
            registry.register(name, help, counter.clone());
        }
        if let Some(seconds) = &self.seconds {
            let help = "Seconds from the beginning of a call to its end";
            registry.register("grpc_server_handling_seconds", help, seconds.clone());
        }
        let help = "Calls, by the API version that the client reports";
        registry.register("etcd_server_client_requests", help, self.requests.clone());
        let help = "Checks of /livez and /readyz";
        registry.register("etcd_server_healthchecks", help, self.checks.clone());
        let help = "Result of the last check of /livez or /readyz: 1 if it passed";
        registry.register("etcd_server_healthcheck", help, self.last_check.clone());
    }
}

/// The minor version, if the text is `3.` and one or two digits.
fn minor_version(text: &str) -> Option<usize> {
    let minor = text.strip_prefix("3.")?;
    let is_plain = minor.len() <= 2 && minor.bytes().all(|byte| byte.is_ascii_digit());
    minor.parse().ok().filter(|_| is_plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_few() {
        for (good, minor) in [("3.0", 0), ("3.6", 6), ("3.99", MINOR_VERSIONS - 1)] {
            assert_eq!(minor_version(good), Some(minor));
        }
        for bad in ["", "3", "3.", "3.x", "3.6.1", "3.100", "3. 6", "2.3"] {
            assert_eq!(minor_version(bad), None, "{bad}");
        }
    }
}
