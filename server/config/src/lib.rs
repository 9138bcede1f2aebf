//! Turns flags, environment variables and the configuration file into a checked [`Config`] with every default filled
//! in.
//!
//! It touches no disk: the caller reads the file that `--config-file` names. Bootstrap checks whether the result fits
//! the data directory and the cluster.

mod args;
mod auth;
mod backup;
mod compaction;
mod console;
mod duration;
mod env;
mod file;
mod flags;
mod founding;
mod gates;
mod log;
mod nearest;
mod resolve;
mod shared;
mod tls;
mod topology;
mod traces;
mod url;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use thiserror::Error;

pub use self::auth::{AuthConfig, JwtConfig, TokenConfig};
pub use self::backup::BackupConfig;
pub use self::compaction::AutoCompaction;
pub use self::duration::parse as parse_duration;
pub use self::env::EXIT_WITH_STDIN;
pub use self::flags::parse_bool;
pub use self::log::{AuditConfig, LogConfig, LogFormat, LogLevel, LogOutput, Rotation};
pub use self::shared::SharedAddress;
pub use self::tls::{SelfSigned, TlsConfig};
pub use self::topology::{Network, Topology};
pub use self::traces::TraceConfig;
pub use self::url::{Scheme, Url, UrlError, with_address};

/// The etcd version that kvd reports. Clients decide by it which features they may use.
pub const ETCD_VERSION: &str = "3.6.14";

/// The storage version that etcd of that version reports.
pub const STORAGE_VERSION: &str = "3.6.0";

/// The configuration of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Human-readable name.
    pub name: String,
    /// Data directory.
    pub data_dir: PathBuf,
    /// Directory of the write-ahead log; `None` for the one in the data directory.
    pub wal_dir: Option<PathBuf>,
    /// URLs to listen on for clients.
    pub listen_client_urls: Vec<Url>,
    /// URLs to listen on for HTTP only. If there are any, `listen_client_urls` serve gRPC only.
    pub listen_client_http_urls: Vec<Url>,
    /// URLs advertised to clients.
    pub advertise_client_urls: Vec<String>,
    /// How clients reach a certain member through an address that all share, if they can.
    pub shared_address: Option<SharedAddress>,
    /// URLs to listen on for other members.
    pub listen_peer_urls: Vec<Url>,
    /// URLs advertised to other members.
    pub initial_advertise_peer_urls: Vec<String>,
    /// Whether the operator named these URLs. Otherwise a member that takes over etcd's data keeps the URLs in it.
    pub names_peer_urls: bool,
    /// The address from which other members are called; `None` if the system chooses it.
    pub peer_source: Option<IpAddr>,
    /// Peer URLs of every member of a new cluster, by name.
    pub initial_cluster: BTreeMap<String, Vec<String>>,
    /// Distinguishes clusters with the same members.
    pub initial_cluster_token: String,
    /// Whether the member starts a new cluster or joins an existing one.
    pub initial_cluster_state: ClusterState,
    /// Why the flags describe no valid new cluster, if they don't. A member with data ignores this.
    pub founds_nothing: Option<String>,
    /// Take over the data of an etcd that ran with this data directory before.
    pub adopts_etcd_data: bool,
    /// Continue as the only member, with the existing data, after a majority was lost for good.
    pub force_new_cluster: bool,
    /// Raise the revision by so much with that, and compact all history. Only `kvctl cluster recover` asks for it.
    pub revisions_skipped: u64,
    /// Where the member runs, if configured.
    pub topology: Option<Topology>,
    /// Networks that clients may connect from, besides this host; empty for any.
    pub client_networks: Vec<Network>,
    /// Additional URLs that serve metrics and health.
    pub listen_metrics_urls: Vec<Url>,
    /// Encryption of the ports for clients and for metrics.
    pub client_tls: TlsConfig,
    /// Encryption between members.
    pub peer_tls: TlsConfig,
    /// How clients identify themselves.
    pub auth: AuthConfig,
    /// Whether a watch ends when its user loses the right to its keys.
    pub ends_watches: bool,
    /// Whether latency histograms by method are kept.
    pub extensive_metrics: bool,
    /// Whether the JSON gateway is served.
    pub grpc_gateway: bool,
    /// Origins of web pages that may call this server, separated by commas.
    pub cors: String,
    /// Host names accepted in HTTP requests, separated by commas.
    pub host_whitelist: String,
    /// The host names under which the console answers besides `localhost` and IP addresses; `None` if it is off.
    pub console_hosts: Option<Vec<String>>,
    /// Whether other processes may listen on the same ports.
    pub reuse_port: bool,
    /// Whether the process's memory is locked, so that it is never swapped out.
    pub lock_memory: bool,
    /// A warning is logged if applying an entry takes longer than this.
    pub slow_apply: Duration,
    /// A warning is logged if a request takes longer than this.
    pub slow_request: Duration,
    /// Milliseconds between heartbeats.
    pub heartbeat_ms: u64,
    /// Milliseconds without a leader before a member stands for election.
    pub election_ms: u64,
    /// Maximum number of applied entries between two checkpoints.
    pub snapshot_count: u64,
    /// Number of applied entries that the log keeps for slow members.
    pub snapshot_catchup_entries: u64,
    /// Quota of data in bytes, as configured: 0 means the default, negative means no limit.
    pub quota_bytes: i64,
    /// Whether the NOSPACE alarm is cleared once the data is well below the quota.
    pub clears_alarm: bool,
    /// How much history automatic compaction keeps; `None` if only clients compact.
    pub auto_compaction: Option<AutoCompaction>,
    /// The backups that the cluster writes by itself, if any.
    pub backup: Option<BackupConfig>,
    /// Maximum size of a write in bytes.
    pub request_bytes_max: usize,
    /// Maximum memory for one response that is not sent in pieces, in bytes; `None` for a part of the memory limit.
    pub response_bytes_max: Option<u64>,
    /// The memory limit in bytes; `None` for the system's limit.
    pub memory_limit_bytes: Option<u64>,
    /// Maximum number of operations in a transaction.
    pub txn_ops_max: usize,
    /// How connections of clients are kept.
    pub connections: Connections,
    /// Maximum number of learners.
    pub learners_max: usize,
    /// Refuse to go on alone with the flags of a larger cluster.
    pub is_initial_cluster_strict: bool,
    /// Lead only while no other voter can.
    pub avoids_leadership: bool,
    /// Compress large values.
    pub compresses: bool,
    /// Refuse membership changes that would lose the quorum.
    pub strict_reconfig_check: bool,
    /// Interval between progress notifications on an idle watch.
    pub watch_progress_interval: Duration,
    /// Log level, format and outputs.
    pub log: LogConfig,
    /// The collector that traces are sent to, if any.
    pub traces: Option<TraceConfig>,
    /// Warnings about settings without effect, to log once logging is set up.
    pub warnings: Vec<Warning>,
    /// The settings that differ from their defaults, as flags, without secrets.
    pub changed: Vec<String>,
}

/// How connections of clients are kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Connections {
    /// Number of threads that serve them; 0 if the number of processors decides.
    pub threads: u8,
    /// Maximum number of concurrent requests per connection.
    pub concurrent_streams_max: u32,
    /// Time after which an idle connection is pinged; `None` for never.
    pub keepalive_interval: Option<Duration>,
    /// Time after which a connection that does not answer a ping is closed.
    pub keepalive_timeout: Duration,
    /// Time after which a client is asked to make a new connection; `None` for never.
    pub age_max: Option<Duration>,
    /// Additional time after which the streams of an old connection are cut off; `None` for never.
    pub age_grace: Option<Duration>,
}

/// Whether the member starts a new cluster or joins an existing one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterState {
    /// All members of `initial_cluster` start together.
    New,
    /// The cluster is running and has already added this member.
    Existing,
}

/// A warning about settings that have no effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Warning {
    /// The text of the log line.
    pub message: &'static str,
    /// The flags, variables or keys concerned.
    pub subject: String,
}

impl Warning {
    /// A single warning for all subjects; `None` without subjects.
    fn of_all(message: &'static str, subjects: &[String]) -> Option<Self> {
        (!subjects.is_empty()).then(|| Self { message, subject: subjects.join("; ") })
    }
}

/// The action that the command line asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Invocation {
    /// Start a member.
    Serve(Box<Config>),
    /// Print this text and exit with code 0.
    Print(String),
}

/// Why the configuration is refused.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ConfigError {
    /// The command line cannot be parsed. As in etcd, the exit code is 2.
    #[error("{0}")]
    Usage(String),
    /// The settings can be parsed, but are not valid. The exit code is 1.
    #[error("{0}")]
    Invalid(String),
}

impl ConfigError {
    /// The message for standard error.
    #[must_use]
    pub fn report(&self) -> String {
        match self {
            Self::Usage(message) => format!("{message}; `kvd --help` lists all flags\n"),
            Self::Invalid(message) => format!("{message}\n"),
        }
    }

    /// The exit code of the process.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Usage(_) => 2,
            Self::Invalid(_) => 1,
        }
    }
}

impl Config {
    /// Checks that the initial cluster lists this member under its name, with exactly the peer URLs that it advertises.
    /// This must hold before a member without data starts or joins a cluster. Two URLs are equal if `place` returns the
    /// same text for both.
    pub fn verify_bootstrap(&self, place: impl Fn(&str) -> String) -> Result<(), ConfigError> {
        founding::verify(self, place)
    }

    /// This member's peer URLs as written in `--initial-cluster`. All members derive its id from them.
    #[must_use]
    pub fn listed_peer_urls(&self) -> &[String] {
        self.initial_cluster.get(&self.name).unwrap_or(&self.initial_advertise_peer_urls)
    }
}

/// Reads the command line and the environment, or the configuration file that one of them names, with `read_file`. If
/// the program is called `etcd`, the defaults are etcd's where the two differ.
pub fn parse(
    program: &str,
    args: &[String],
    environment: impl IntoIterator<Item = (String, String)>,
    read_file: impl Fn(&Path) -> std::io::Result<Vec<u8>>,
) -> Result<Invocation, ConfigError> {
    let is_etcd = Path::new(program).file_name() == Some("etcd".as_ref());
    match args.first().map(String::as_str) {
        Some("version") if !is_etcd => {
            return Ok(Invocation::Print(format!(
                "kvd {}\n{}",
                env!("CARGO_PKG_VERSION"),
                version()
            )));
        }
        Some("version" | "-V") => return Ok(Invocation::Print(version())),
        Some("help") => return Ok(Invocation::Print(flags::help())),
        _ => {}
    }
    let mut given = match args::read(args)? {
        args::Read::Help => return Ok(Invocation::Print(flags::help())),
        args::Read::Given(given) => given,
    };
    if given.bool("version") {
        return Ok(Invocation::Print(version()));
    }
    let environment: Vec<_> = environment.into_iter().collect();
    let path = Some(given.text("config-file")).filter(|path| !path.is_empty());
    let (given, warnings) = match path.or_else(|| env::config_file(&environment)) {
        Some(path) => from_file(path, &given, &environment, read_file)?,
        None => {
            let unknown = env::read(environment, &mut given)?;
            let message = "unrecognized environment variables have no effect";
            (given, Warning::of_all(message, &unknown).into_iter().collect())
        }
    };
    resolve::config(&given, is_etcd, warnings).map(|config| Invocation::Serve(Box::new(config)))
}

/// Reads the configuration file. As in etcd, flags and environment variables are then neither used nor checked, because
/// a container image may set invalid ones. Only those that protect the member must not get lost.
fn from_file(
    path: &str,
    given: &args::Given,
    environment: &[(String, String)],
    read_file: impl Fn(&Path) -> std::io::Result<Vec<u8>>,
) -> Result<(args::Given, Vec<Warning>), ConfigError> {
    let bytes = read_file(Path::new(path))
        .map_err(|error| ConfigError::Invalid(format!("open {path}: {error}")))?;
    let variables = environment.iter().filter_map(|(name, _)| Some(env::flag_of(name)?.name));
    let mut all = given.iter().map(|(name, _)| name).chain(variables);
    let message = "flags and environment variables have no effect with a configuration file";
    let warning = Warning { message, subject: path.to_owned() };
    let has_more = all.any(|name| name != "config-file");
    let (of_file, unknown) = file::read(&bytes)?;
    let flags = given.iter().map(|(name, value)| (format!("--{name}"), flags::find(name), value));
    let variables =
        environment.iter().map(|(name, value)| (name.clone(), env::flag_of(name), value.as_str()));
    for (source, flag, value) in flags.chain(variables) {
        flag.map_or(Ok(()), |flag| file::check_beside(&source, flag, value, &of_file))?;
    }
    let unknown =
        Warning::of_all("unknown keys of the configuration file have no effect", &unknown);
    Ok((of_file, has_more.then_some(warning).into_iter().chain(unknown).collect()))
}

/// The four lines of `--version`. Tools parse the first.
#[must_use]
pub fn version() -> String {
    let arch = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    format!(
        "etcd Version: {ETCD_VERSION}\nGit SHA: kvd-{}\nGo Version: none (Rust)\nGo OS/Arch: {}/{arch}\n",
        env!("CARGO_PKG_VERSION"),
        std::env::consts::OS,
    )
}

#[cfg(test)]
mod tests;
