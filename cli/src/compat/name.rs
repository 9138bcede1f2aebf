//! The name by which the program was called. If it is the name of one of etcd's tools, etcd's defaults apply.

use std::path::Path;

/// The names under which the program behaves like another one, or like itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Name {
    Kvctl,
    Etcdctl,
    Etcdutl,
}

impl Name {
    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::Kvctl => "kvctl",
            Self::Etcdctl => "etcdctl",
            Self::Etcdutl => "etcdutl",
        }
    }

    /// The commands of etcd's tool with this name; `None` if all commands are there.
    pub(crate) fn commands(self) -> Option<&'static [&'static str]> {
        match self {
            Self::Kvctl => None,
            Self::Etcdctl => Some(&[
                "alarm",
                "auth",
                "check",
                "compaction",
                "completion",
                "defrag",
                "del",
                "downgrade",
                "elect",
                "endpoint",
                "get",
                "lease",
                "lock",
                "make-mirror",
                "member",
                "move-leader",
                "options",
                "put",
                "role",
                "snapshot",
                "txn",
                "user",
                "version",
                "watch",
            ]),
            Self::Etcdutl => {
                Some(&["completion", "defrag", "hashkv", "migrate", "snapshot", "version"])
            }
        }
    }
}

/// The name in the first word of the command line.
pub(crate) fn called() -> Name {
    let called = std::env::args_os().next().unwrap_or_default();
    let name = Path::new(&called).file_name().unwrap_or_default();
    let etcds = [Name::Etcdctl, Name::Etcdutl];
    etcds.into_iter().find(|etcds| name == etcds.text()).unwrap_or(Name::Kvctl)
}

/// Whether it was called `etcdctl` or `etcdutl`. The output then follows etcd 3.6, and otherwise 3.5.
pub(crate) fn is_etcds() -> bool {
    called() != Name::Kvctl
}
