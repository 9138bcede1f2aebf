//! Odd spellings with which etcd 3.5.16 or 3.7.3 starts.

use super::config;

#[test]
fn a_member_starts_with_them() {
    for flags in [
        "--log-level=INFO",
        "--log-level=warning",
        "--auth-token=",
        "--max-learners=0",
        "--grpc-keepalive-min-time=-1s",
        "--listen-metrics-urls=http://user:word@127.0.0.1:2381?a=b#c",
        "--advertise-client-urls=unix:socket",
    ] {
        assert_eq!(config(flags).name, "default", "{flags}");
    }
}

#[test]
fn a_compaction_that_never_happens_gets_a_warning() {
    for (mode, retention) in [("revision", "5m"), ("", "1"), ("periodic", "-1h")] {
        let config = config(&format!(
            "--auto-compaction-mode={mode} --auto-compaction-retention={retention}"
        ));
        assert_eq!(config.auto_compaction, None);
        assert!(config.warnings.iter().any(|it| it.message.starts_with("no history is compacted")));
    }
}
