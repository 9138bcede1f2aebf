//! The name by which the program was called. If it is the name of one of etcd's tools, etcd's defaults apply.
//!
//! `main` finds the name once, and passes it on.

use std::ffi::OsStr;
use std::path::Path;

/// The commands of etcdctl 3.5 to 3.7.
pub(super) const ETCDCTL_COMMANDS: &str = "alarm auth check compaction completion defrag del downgrade elect endpoint \
    get help lease lock make-mirror member move-leader options put role snapshot txn user version watch";

/// The commands of etcdutl 3.6 and 3.7.
pub(super) const ETCDUTL_COMMANDS: &str = "completion defrag hashkv help migrate snapshot version";

/// The names under which the program behaves like another one, or like itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Name {
    Kvctl,
    Etcdctl,
    Etcdutl,
}

impl Name {
    /// The name in the first word of a command line.
    pub(crate) fn of(program: &OsStr) -> Self {
        let name = Path::new(program).file_name().unwrap_or_default();
        let etcds = [Self::Etcdctl, Self::Etcdutl];
        etcds.into_iter().find(|etcds| name == etcds.text()).unwrap_or(Self::Kvctl)
    }

    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::Kvctl => "kvctl",
            Self::Etcdctl => "etcdctl",
            Self::Etcdutl => "etcdutl",
        }
    }

    /// Whether it is `etcdctl` or `etcdutl`. The output then follows etcd 3.6, and otherwise 3.5.
    pub(crate) fn is_etcds(self) -> bool {
        self != Self::Kvctl
    }

    /// Whether the program offers one of kvctl's commands under this name.
    pub(crate) fn has(self, command: &str) -> bool {
        let commands = match self {
            Self::Kvctl => return true,
            Self::Etcdctl => ETCDCTL_COMMANDS,
            Self::Etcdutl => ETCDUTL_COMMANDS,
        };
        commands.split(' ').any(|known| known == command)
    }
}
