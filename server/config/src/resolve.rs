//! Turns the given values into a [`Config`]: fills in defaults that depend on other values, and checks the combinations
//! that etcd checks, with etcd's error texts.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use super::args::Given;
use super::flags::{self, Flag, Role};
use super::{
    ClusterState, Config, ConfigError, Connections, TlsConfig, Url, Warning, auth, backup,
    compaction, console, duration, founding, gates, log, shared, tls, topology, traces, url,
};

/// Maximum election timeout in milliseconds, as in etcd (server/embed/config.go).
const ELECTION_MS_MAX: u64 = 50_000;

/// Whether the quota's alarm is cleared automatically. etcd leaves that to operators.
fn clears_alarm(given: &Given, is_etcd: bool) -> bool {
    given.bool("clear-space-alarm") && (given.has("clear-space-alarm") || !is_etcd)
}

/// Only flags with an effect count, and of their values, only the login and the query of a URL can be secret.
fn changed(given: &Given) -> Vec<String> {
    let without_login = |part: &str| match (part.split_once("://"), part.rsplit_once('@')) {
        (Some((scheme, _)), Some((_, host))) => format!("{scheme}://…@{host}"),
        (None, Some((_, host))) => format!("…@{host}"),
        (_, None) => part.to_owned(),
    };
    let differs = |(name, value): &(&str, &str)| {
        flags::find(name).is_some_and(|flag| {
            matches!(flag.role, Role::Served | Role::Own | Role::Alias(_)) && flag.default != *value
        })
    };
    given
        .iter()
        .filter(differs)
        .map(|(name, value)| {
            format!("--{name}={}", without_login(value.split('?').next().unwrap_or_default()))
        })
        .collect()
}

/// Fills in the defaults and checks the values.
pub(crate) fn config(
    given: &Given,
    is_etcd: bool,
    mut warnings: Vec<Warning>,
) -> Result<Config, ConfigError> {
    let mut without_effect = Vec::new();
    refuse_unserved(given, &mut without_effect)?;
    let log = log::read(given, &mut without_effect)?;
    warnings.extend(Warning::of_all("flags without effect here", &without_effect));
    let name = given.text("name").to_owned();
    let mut initial_advertise_peer_urls = texts(&urls(given, "initial-advertise-peer-urls")?);
    let mut listen_client_urls = listen_urls(given, "listen-client-urls")?;
    let topology = topology::read(given, &mut listen_client_urls)?;
    let cluster = founding::initial_cluster(given, &name, &initial_advertise_peer_urls);
    let names_peer_urls = given.has("initial-advertise-peer-urls");
    // As in etcd, a member that joins need not repeat the URLs with which it was added. RKE2 relies on that.
    if cluster_state(given)? == ClusterState::Existing
        && !names_peer_urls
        && let Some(listed) = cluster.as_ref().ok().and_then(|cluster| cluster.get(&name))
    {
        initial_advertise_peer_urls.clone_from(listed);
    }
    let mut config = Config {
        data_dir: data_dir(given, &name, is_etcd),
        wal_dir: Some(given.text("wal-dir")).filter(|folder| !folder.is_empty()).map(PathBuf::from),
        listen_client_urls,
        topology,
        client_networks: topology::networks(given)?,
        listen_client_http_urls: listen_urls(given, "listen-client-http-urls")?,
        advertise_client_urls: advertise_client_urls(given)?,
        shared_address: shared::read(given)?,
        listen_peer_urls: listen_urls(given, "listen-peer-urls")?,
        peer_source: gates::peer_source(given, &initial_advertise_peer_urls, &mut warnings)?,
        founds_nothing: cluster.as_ref().err().cloned(),
        initial_cluster: cluster.unwrap_or_default(),
        initial_cluster_token: given.text("initial-cluster-token").to_owned(),
        initial_cluster_state: cluster_state(given)?,
        force_new_cluster: given.bool("force-new-cluster"),
        revisions_skipped: 0,
        listen_metrics_urls: listen_urls(given, "listen-metrics-urls")?,
        client_tls: TlsConfig::default(),
        peer_tls: TlsConfig::default(),
        auth: auth::read(given, &mut warnings)?,
        ends_watches: given.bool("end-watches") && (given.has("end-watches") || !is_etcd),
        // As in etcd, any other word means `basic`.
        extensive_metrics: given.text("metrics") == "extensive",
        grpc_gateway: given.bool("enable-grpc-gateway"),
        cors: given.text("cors").to_owned(),
        host_whitelist: given.text("host-whitelist").to_owned(),
        console_hosts: None,
        reuse_port: given.bool("socket-reuse-port"),
        lock_memory: given.bool("memory-mlock"),
        slow_apply: duration_or(given, "warning-apply-duration", Duration::from_millis(100))?,
        slow_request: slow_request(given)?,
        heartbeat_ms: given.number("heartbeat-interval")?,
        election_ms: given.number("election-timeout")?,
        snapshot_count: given.number("snapshot-count")?,
        snapshot_catchup_entries: given.number("snapshot-catchup-entries")?,
        quota_bytes: given.number("quota-backend-bytes")?,
        clears_alarm: clears_alarm(given, is_etcd),
        adopts_etcd_data: given.bool("adopt-etcd-data"),
        auto_compaction: compaction::read(given, &mut warnings)?,
        backup: backup::read(given)?,
        request_bytes_max: given.number("max-request-bytes")?,
        response_bytes_max: Some(given.number("max-response-bytes")?).filter(|it| *it > 0),
        memory_limit_bytes: memory_limit(given)?,
        txn_ops_max: given.number("max-txn-ops")?,
        connections: connections(given)?,
        learners_max: learners_max(given)?,
        is_initial_cluster_strict: given.bool("strict-initial-cluster"),
        avoids_leadership: given.bool("avoid-leadership"),
        compresses: given.bool("compress-values"),
        strict_reconfig_check: given.bool("strict-reconfig-check"),
        watch_progress_interval: watch_progress_interval(given)?,
        log,
        traces: traces::read(given, &name)?,
        initial_advertise_peer_urls,
        names_peer_urls,
        name,
        warnings,
        changed: changed(given),
    };
    check_times(&config)?;
    tls::add(given, &mut config)?;
    config.console_hosts = console::read(given.text("console"), &config)?;
    Ok(config)
}

fn connections(given: &Given) -> Result<Connections, ConfigError> {
    Ok(Connections {
        threads: given.number("client-threads")?,
        concurrent_streams_max: given.number("max-concurrent-streams")?,
        keepalive_interval: limit(given, "grpc-keepalive-interval")?,
        keepalive_timeout: duration(given, "grpc-keepalive-timeout")?,
        age_max: limit(given, "max-connection-age")?,
        age_grace: limit(given, "max-connection-age-grace")?,
    })
}

/// A duration after which something happens; `None` if the flag is 0, which means never.
fn limit(given: &Given, name: &str) -> Result<Option<Duration>, ConfigError> {
    Ok(Some(duration(given, name)?).filter(|limit| !limit.is_zero()))
}

/// Refuses flags that ask for something kvd cannot do, and collects those without effect. Flags set to their default
/// are accepted silently.
fn refuse_unserved(given: &Given, without_effect: &mut Vec<String>) -> Result<(), ConfigError> {
    for (name, value) in given.iter() {
        let Some(mut flag) = flags::find(name) else { continue };
        if let Role::Alias(of) = flag.role {
            let Some(named) = flags::find(of) else { continue };
            if given.names(named) {
                without_effect.push(format!("--{of}: --{name} is given, too"));
            }
            flag = named;
        }
        match flag.role {
            Role::Served | Role::Own | Role::Always(_) | Role::Alias(_) => {}
            Role::Ignored => without_effect.push(format!("--{name}")),
            Role::Moot(_) | Role::Refused(_) if is_default(flag, value) => {}
            Role::Moot(why) => without_effect.push(format!("--{name}: {why}")),
            Role::Refused(why) => {
                return Err(invalid(format!("flag --{name} is refused: {why}")));
            }
        }
    }
    Ok(())
}

/// Whether a value equals the default, even if spelled differently.
fn is_default(flag: &Flag, value: &str) -> bool {
    use flags::Kind;
    match flag.kind {
        Kind::Bool => flags::parse_bool(value) == flags::parse_bool(flag.default),
        Kind::Duration => duration::parse(value) == duration::parse(flag.default),
        _ => value == flag.default,
    }
}

fn data_dir(given: &Given, name: &str, is_etcd: bool) -> PathBuf {
    match given.text("data-dir") {
        "" => PathBuf::from(format!("{name}.{}", if is_etcd { "etcd" } else { "kvd" })),
        folder => PathBuf::from(folder),
    }
}

/// As in etcd, an operator who sets the listen addresses must also set the advertised ones, because the defaults would
/// not match.
fn advertise_client_urls(given: &Given) -> Result<Vec<String>, ConfigError> {
    if given.has("listen-client-urls") && !given.has("advertise-client-urls") {
        return Err(invalid(
            "--advertise-client-urls is required when --listen-client-urls is set explicitly"
                .into(),
        ));
    }
    Ok(texts(&urls(given, "advertise-client-urls")?))
}

/// URLs to listen on, without duplicates. They must be addresses, not names.
fn listen_urls(given: &Given, name: &str) -> Result<Vec<Url>, ConfigError> {
    let mut urls = urls(given, name)?;
    let mut seen = BTreeSet::new();
    urls.retain(|url| seen.insert((url.bound_host().to_owned(), url.port, url.is_encrypted())));
    for url in &urls {
        if !url.is_bindable() {
            return Err(invalid(format!("--{name}: expected IP in URL for binding ({url})")));
        }
    }
    Ok(urls)
}

fn cluster_state(given: &Given) -> Result<ClusterState, ConfigError> {
    match given.text("initial-cluster-state") {
        "new" => Ok(ClusterState::New),
        "existing" => Ok(ClusterState::Existing),
        other => Err(invalid(format!(
            "invalid value {other:?} for flag -initial-cluster-state: must be new or existing"
        ))),
    }
}

fn learners_max(given: &Given) -> Result<usize, ConfigError> {
    match given.number::<i64>("max-learners").map(usize::try_from)? {
        Ok(learners) => Ok(learners),
        Err(_negative) => Err(invalid("--max-learners must not be negative".into())),
    }
}

/// As in etcd, an election timeout is at least five heartbeats and at most 50 s.
fn check_times(config: &Config) -> Result<(), ConfigError> {
    let (heartbeat_ms, election_ms) = (config.heartbeat_ms, config.election_ms);
    if heartbeat_ms == 0 {
        return Err(invalid("--heartbeat-interval must be >0 (set to 0ms)".into()));
    }
    if election_ms == 0 {
        return Err(invalid("--election-timeout must be >0 (set to 0ms)".into()));
    }
    if heartbeat_ms.checked_mul(5).is_none_or(|least_ms| least_ms > election_ms) {
        return Err(invalid(format!(
            "--election-timeout[{election_ms}ms] should be at least as 5 times as \
             --heartbeat-interval[{heartbeat_ms}ms]"
        )));
    }
    if election_ms > ELECTION_MS_MAX {
        return Err(invalid(format!(
            "--election-timeout[{election_ms}ms] is too long, and should be set less than \
             {ELECTION_MS_MAX}ms"
        )));
    }
    Ok(())
}

/// As in etcd, 0 means ten minutes, and the minimum is 100 ms.
fn watch_progress_interval(given: &Given) -> Result<Duration, ConfigError> {
    let interval = duration_or(given, "watch-progress-notify-interval", Duration::from_secs(600))?;
    Ok(interval.max(Duration::from_millis(100)))
}

/// Below this, the process alone would not fit, and its budgets would let one request through at a time.
const MEMORY_LIMIT_BYTES_MIN: u64 = 32 << 20;

fn memory_limit(given: &Given) -> Result<Option<u64>, ConfigError> {
    match given.number("memory-limit-bytes")? {
        0 => Ok(None),
        bytes @ MEMORY_LIMIT_BYTES_MIN.. => Ok(Some(bytes)),
        bytes => Err(ConfigError::Invalid(format!(
            "--memory-limit-bytes is {bytes}, but must be 0 or at least {MEMORY_LIMIT_BYTES_MIN} (32 MiB)"
        ))),
    }
}

fn slow_request(given: &Given) -> Result<Duration, ConfigError> {
    duration_or(given, "warning-unary-request-duration", Duration::from_millis(300))
}

/// A duration for which 0 means the default `zero`.
fn duration_or(given: &Given, name: &str, zero: Duration) -> Result<Duration, ConfigError> {
    Ok(Some(duration(given, name)?).filter(|given| !given.is_zero()).unwrap_or(zero))
}

fn duration(given: &Given, name: &str) -> Result<Duration, ConfigError> {
    let text = given.text(name);
    duration::parse(text).ok_or_else(|| {
        ConfigError::Usage(format!("invalid value {text:?} for flag -{name}: parse error"))
    })
}

/// The URLs of a flag; an empty value means none.
fn urls(given: &Given, name: &str) -> Result<Vec<Url>, ConfigError> {
    match given.text(name) {
        "" => Ok(Vec::new()),
        text => url::parse_list(text).map_err(|error| invalid(format!("--{name}: {error}"))),
    }
}

fn texts(urls: &[Url]) -> Vec<String> {
    urls.iter().map(ToString::to_string).collect()
}

fn invalid(message: String) -> ConfigError {
    ConfigError::Invalid(message)
}
