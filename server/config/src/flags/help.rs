//! The text of `--help`: the flags that most members need, and then the others by subject.

use super::{Flag, meaning, table};

const USAGE: &str = "\
kvd is a replicated key-value store that speaks etcd's API.

Usage:
  kvd [flags]        Start a member.
  kvd dev            Start a local cluster of three members.
  kvd demo           Show that acknowledged writes survive the death of the leader.
  kvd gateway start  Forward connections to the members of a cluster.
  kvd vip            Give a virtual address to one healthy member.
  kvd version        Show the version.

To read and write keys, use kvctl or etcdctl.

Every flag can also be set as ETCD_NAME_OF_THE_FLAG or KVD_NAME_OF_THE_FLAG in the environment, or in the file that
--config-file names. Sizes and times may have units, as in 8GiB or 2s.
";

const FIRST: [&str; 12] = [
    "name",
    "data-dir",
    "listen-client-urls",
    "advertise-client-urls",
    "listen-peer-urls",
    "initial-advertise-peer-urls",
    "initial-cluster",
    "initial-cluster-state",
    "quota-backend-bytes",
    "auto-compaction-retention",
    "backup-to",
    "config-file",
];

/// A flag belongs to the first subject that has a part of its name.
const SUBJECTS: [(&str, &[&str]); 7] = [
    ("Backups", &["backup"]),
    ("TLS", &["cert", "key-file", "ca-file", "crl", "tls", "cipher", "-san-"]),
    ("Users", &["auth", "bcrypt", "end-watches", "audit"]),
    (
        "Logs, metrics and the console",
        &["log", "metrics", "warning", "tracing", "console", "version"],
    ),
    (
        "Cluster",
        &[
            "cluster",
            "topology",
            "heartbeat",
            "election",
            "leader",
            "learners",
            "reconfig",
            "adopt",
            "gates",
        ],
    ),
    (
        "Storage and limits",
        &["wal", "snapshot", "compaction", "alarm", "compress", "memory", "-bytes", "txn"],
    ),
    ("Connections", &[""]),
];

pub(crate) fn help() -> String {
    let mut text = format!("{USAGE}\nThe most common flags:\n");
    text.extend(FIRST.into_iter().filter_map(super::find).map(lines));
    let mut rest = Vec::from_iter(table::SERVED.iter().filter(|flag| !FIRST.contains(&flag.name)));
    for (subject, parts) in SUBJECTS {
        let belongs = |flag: &mut &Flag| parts.iter().any(|part| flag.name.contains(part));
        text += &format!("\n{subject}:\n");
        text.extend(rest.extract_if(.., belongs).map(lines));
    }
    text + "\netcd's other flags are recognized; flags.md in the manual says how each is treated.\n"
}

fn lines(flag: &Flag) -> String {
    let default =
        Some(flag.default).filter(|it| !it.is_empty()).map(|it| format!(" (default {it})"));
    let (name, kind) = (flag.name, flag.kind.word());
    format!("  --{name} {kind}{}\n    \t{}\n", default.unwrap_or_default(), meaning(flag))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_served_flag_stands_once_and_the_common_ones_first() {
        let help = help();
        let listed = help.lines().filter_map(|line| line.strip_prefix("  --")?.split(' ').next());
        let mut listed = Vec::from_iter(listed);
        assert_eq!(listed[..FIRST.len()], FIRST);
        let mut served = Vec::from_iter(table::SERVED.iter().map(|flag| flag.name));
        listed.sort_unstable();
        served.sort_unstable();
        assert_eq!(listed, served);
    }
}
