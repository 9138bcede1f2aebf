//! Etcd's flags that kvd does not serve. They are known by name, so that command lines written for etcd still work.

use super::Role::{self, Alias, Always, Ignored, Moot, Refused};
use super::{Flag, Kind};

const GATEWAY: Role = Always("the JSON gateway is a part of the member, and needs no certificate");
const OLD_CA: Role = Moot("use the flag with `trusted-ca-file` in its name, as in etcd");
const DISCOVERY: Role = Moot("list the members in --initial-cluster");
const DISCOVERED: Role =
    Moot("kvd does not support discovery services: list the members in --initial-cluster");
const PROXY: Role = Moot("kvd has no proxy for clients of etcd 2");
const V2: Role = Moot("kvd does not support clients of etcd 2");
const COMPARED: Role = Always("members always compare their whole state");
const LEASES: Role = Always("leases always keep their remaining time when the leader changes");
const WRITES: Role = Moot(
    "kvd syncs the log before it acknowledges a write, and writes the store in the background",
);
const COMPACTION: Role = Moot("compaction always gives way to requests");
const SILENCE: Role = Moot("members detect a lost connection after --election-timeout");

const fn flag(name: &'static str, kind: Kind, default: &'static str, role: Role) -> Flag {
    Flag { name, kind, default, role, help: "" }
}

/// The flags, sorted by name.
pub(crate) const OTHERS: &[Flag] = &[
    flag("backend-batch-interval", Kind::Duration, "0s", WRITES),
    flag("backend-batch-limit", Kind::Int, "0", WRITES),
    flag(
        "backend-bbolt-freelist-type",
        Kind::Text,
        "",
        Moot("kvd's store has no list of free pages"),
    ),
    flag(
        "bootstrap-defrag-threshold-megabytes",
        Kind::Uint,
        "0",
        Moot("kvd frees disk space while the member serves"),
    ),
    flag("ca-file", Kind::Text, "", OLD_CA),
    flag("client-cert-file", Kind::Text, "", GATEWAY),
    flag("client-key-file", Kind::Text, "", GATEWAY),
    flag("cluster-active-size", Kind::Text, "", Ignored),
    flag("cluster-remove-delay", Kind::Text, "", Ignored),
    flag("cluster-sync-interval", Kind::Text, "", Ignored),
    flag("compact-hash-check-time", Kind::Duration, "1m0s", COMPARED),
    flag("compaction-batch-limit", Kind::Int, "0", COMPACTION),
    flag("compaction-sleep-interval", Kind::Duration, "0s", COMPACTION),
    flag("config", Kind::Text, "", Ignored),
    flag("corrupt-check-time", Kind::Duration, "0s", COMPARED),
    flag("debug", Kind::Bool, "false", Moot("use --log-level=debug")),
    flag("discovery", Kind::Text, "", DISCOVERED),
    flag("discovery-cacert", Kind::Text, "", DISCOVERY),
    flag("discovery-cert", Kind::Text, "", DISCOVERY),
    flag("discovery-dial-timeout", Kind::Duration, "2s", DISCOVERY),
    flag("discovery-endpoints", Kind::Text, "", DISCOVERED),
    flag("discovery-fallback", Kind::Text, "exit", DISCOVERY),
    flag("discovery-insecure-skip-tls-verify", Kind::Bool, "false", DISCOVERY),
    flag("discovery-insecure-transport", Kind::Bool, "true", DISCOVERY),
    flag("discovery-keepalive-time", Kind::Duration, "2s", DISCOVERY),
    flag("discovery-keepalive-timeout", Kind::Duration, "6s", DISCOVERY),
    flag("discovery-key", Kind::Text, "", DISCOVERY),
    flag("discovery-password", Kind::Text, "", DISCOVERY),
    flag("discovery-proxy", Kind::Text, "", DISCOVERY),
    flag("discovery-request-timeout", Kind::Duration, "5s", DISCOVERY),
    flag("discovery-srv", Kind::Text, "", DISCOVERED),
    flag("discovery-srv-name", Kind::Text, "", DISCOVERY),
    flag("discovery-token", Kind::Text, "", DISCOVERED),
    flag("discovery-user", Kind::Text, "", DISCOVERY),
    flag("downgrade-check-time", Kind::Duration, "5s", Moot("kvd only announces downgrades")),
    flag("enable-pprof", Kind::Bool, "false", Moot("kvd is not a Go program")),
    flag("enable-v2", Kind::Bool, "false", V2),
    flag(
        "experimental-backend-bbolt-freelist-type",
        Kind::Text,
        "",
        Alias("backend-bbolt-freelist-type"),
    ),
    flag(
        "experimental-bootstrap-defrag-threshold-megabytes",
        Kind::Uint,
        "0",
        Alias("bootstrap-defrag-threshold-megabytes"),
    ),
    flag("experimental-compact-hash-check-enabled", Kind::Bool, "false", COMPARED),
    flag(
        "experimental-compact-hash-check-time",
        Kind::Duration,
        "1m0s",
        Alias("compact-hash-check-time"),
    ),
    flag("experimental-compaction-batch-limit", Kind::Int, "0", Alias("compaction-batch-limit")),
    flag(
        "experimental-compaction-sleep-interval",
        Kind::Duration,
        "0s",
        Alias("compaction-sleep-interval"),
    ),
    flag("experimental-corrupt-check-time", Kind::Duration, "0s", Alias("corrupt-check-time")),
    flag(
        "experimental-distributed-tracing-address",
        Kind::Text,
        "localhost:4317",
        Alias("distributed-tracing-address"),
    ),
    flag(
        "experimental-distributed-tracing-instance-id",
        Kind::Text,
        "",
        Alias("distributed-tracing-instance-id"),
    ),
    flag(
        "experimental-distributed-tracing-sampling-rate",
        Kind::Int,
        "0",
        Alias("distributed-tracing-sampling-rate"),
    ),
    flag(
        "experimental-distributed-tracing-service-name",
        Kind::Text,
        "etcd",
        Alias("distributed-tracing-service-name"),
    ),
    flag("experimental-downgrade-check-time", Kind::Duration, "5s", Alias("downgrade-check-time")),
    flag(
        "experimental-enable-distributed-tracing",
        Kind::Bool,
        "false",
        Alias("enable-distributed-tracing"),
    ),
    flag("experimental-enable-lease-checkpoint", Kind::Bool, "false", LEASES),
    flag("experimental-enable-lease-checkpoint-persist", Kind::Bool, "false", LEASES),
    flag("experimental-enable-v2v3", Kind::Text, "", V2),
    flag("experimental-initial-corrupt-check", Kind::Bool, "false", COMPARED),
    flag("experimental-memory-mlock", Kind::Bool, "false", Alias("memory-mlock")),
    flag(
        "experimental-peer-skip-client-san-verification",
        Kind::Bool,
        "false",
        Alias("peer-skip-client-san-verification"),
    ),
    flag(
        "experimental-snapshot-catchup-entries",
        Kind::Uint,
        "5000",
        Alias("snapshot-catchup-entries"),
    ),
    flag(
        "experimental-stop-grpc-service-on-defrag",
        Kind::Bool,
        "false",
        Always("a member always serves while it defragments"),
    ),
    flag(
        "experimental-txn-mode-write-with-shared-buffer",
        Kind::Bool,
        "true",
        Always("there is only one way to run a transaction"),
    ),
    flag(
        "experimental-warning-apply-duration",
        Kind::Duration,
        "0s",
        Alias("warning-apply-duration"),
    ),
    flag(
        "experimental-warning-unary-request-duration",
        Kind::Duration,
        "0s",
        Alias("warning-unary-request-duration"),
    ),
    flag(
        "experimental-watch-progress-notify-interval",
        Kind::Duration,
        "0s",
        Alias("watch-progress-notify-interval"),
    ),
    flag("force", Kind::Text, "", Ignored),
    flag(
        "grpc-keepalive-min-time",
        Kind::Duration,
        "5s",
        Moot("kvd answers all pings, however frequent"),
    ),
    flag(
        "initial-election-tick-advance",
        Kind::Bool,
        "true",
        Moot("after a start, a member that is fit to lead asks for a pre-vote at once"),
    ),
    flag("log-output", Kind::Text, "default", Alias("log-outputs")),
    flag("log-package-levels", Kind::Text, "", Moot("kvd has one log level for all parts")),
    flag("max-result-buffer", Kind::Text, "", Ignored),
    flag("max-retry-attempts", Kind::Text, "", Ignored),
    flag("max-snapshots", Kind::Uint, "5", Moot("kvd keeps no snapshot files")),
    flag("max-wals", Kind::Uint, "5", Moot("the log keeps only what members need")),
    flag("peer-ca-file", Kind::Text, "", OLD_CA),
    flag("peer-election-timeout", Kind::Text, "", Ignored),
    flag("peer-heartbeat-interval", Kind::Text, "", Ignored),
    flag(
        "pre-vote",
        Kind::Bool,
        "true",
        Moot("before an election, a member always asks whether it could win"),
    ),
    flag(
        "proxy",
        Kind::Text,
        "off",
        Refused("kvd has no proxy for clients of etcd 2; `kvd gateway start` forwards connections"),
    ),
    flag("proxy-dial-timeout", Kind::Uint, "1000", PROXY),
    flag("proxy-failure-wait", Kind::Uint, "5000", PROXY),
    flag("proxy-read-timeout", Kind::Uint, "0", PROXY),
    flag("proxy-refresh-interval", Kind::Uint, "30000", PROXY),
    flag("proxy-write-timeout", Kind::Uint, "5000", PROXY),
    flag("raft-read-timeout", Kind::Duration, "5s", SILENCE),
    flag("raft-write-timeout", Kind::Duration, "5s", SILENCE),
    flag("retry-interval", Kind::Text, "", Ignored),
    flag("snapshot", Kind::Text, "", Ignored),
    flag(
        "socket-reuse-address",
        Kind::Bool,
        "false",
        Always("a port is always free again when its process has ended"),
    ),
    flag("test.coverprofile", Kind::Text, "", Ignored),
    flag("test.outputdir", Kind::Text, "", Ignored),
    flag("unsafe-no-fsync", Kind::Bool, "false", Moot("acknowledged writes are always synced")),
    flag("v", Kind::Text, "", Ignored),
    flag("v2-deprecation", Kind::Text, "write-only", Moot("kvd has no v2 store")),
    flag("vv", Kind::Text, "", Ignored),
];
