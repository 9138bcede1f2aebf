//! Why a member does not start. Every message is one line that says what is wrong and what to do.

use std::io;

use kvd_config::ConfigError;
use kvd_core::checkpoint::StoreError;
use kvd_core::excess::Excess;
use kvd_core::ids::{ClusterId, Index, LogId, MemberId};
use kvd_storage::datadir::DataDirError;
use kvd_storage::log::LogError;
use thiserror::Error;

use crate::node::AssemblyError;
use crate::peer::identity::{OUTDATED, PROTOCOL};
use crate::peer::line::{LATER_ENTRIES, PERMANENTLY_REMOVED};
use crate::raft::UnreadableLog;

/// Why a member does not start.
#[derive(Debug, Error)]
pub enum StartError {
    /// The plan is a refusal.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The value of this flag exceeds a limit.
    #[error("--{0}: {1}")]
    Flag(&'static str, Excess),
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// A checkpoint store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The log cannot be opened or read.
    #[error("{0}")]
    Log(LogError),
    /// An entry or the vote in the log cannot be read.
    #[error("{0}")]
    Entry(UnreadableLog),
    /// The log cannot be written.
    #[error("the log cannot be written: {0}")]
    LogWrite(io::Error),
    /// The parts of the member cannot be started.
    #[error(transparent)]
    Node(#[from] AssemblyError),
    /// A thread cannot be started.
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
    /// The process ends.
    #[error("the readers have stopped")]
    ReadersStopped,
    /// The member was told to stop while it had no state.
    #[error("stopped before a state was found")]
    Stopped,
}

/// Why it is not safe for a member to start.
#[derive(Clone, Debug, Error)]
pub enum Refusal {
    /// The member has no data, and its flags give it no place in a cluster.
    #[error(transparent)]
    Misfit(Misfit),
    /// The member was removed.
    #[error(
        "{PERMANENTLY_REMOVED}: to take part again, member {0} needs an empty data directory and a new id from \
         `member add`"
    )]
    Removed(MemberId),
    /// The member was removed by force, and has entries that the forced cluster lacks.
    #[error("{LATER_ENTRIES}")]
    LaterEntries,
    /// The log is lost, and `--force-new-cluster` would remove the members that can repair it.
    #[error(
        "{0}, and --force-new-cluster needs an intact log: start without the flag, and this member repairs its log from \
         the others; if they have no quorum, give the flag to a member with an intact log, or restore a backup"
    )]
    ForcedWithoutLog(Loss),
    /// The log is lost, and the member is the only one.
    #[error("{0}, and there is no peer to repair it from: {remedy}", remedy = .0.remedy())]
    LogLost(Loss),
    /// The log is empty, and the flags would found another cluster than the directory's.
    #[error(
        "this data directory belongs to cluster {own}, which has no entries yet, and the flags describe cluster \
         {described}: give the directory's own --initial-cluster and --initial-cluster-token, or another --data-dir"
    )]
    OtherCluster {
        /// The directory's cluster.
        own: ClusterId,
        /// The cluster in the flags.
        described: ClusterId,
    },
    /// Another founder runs a release that is too distant.
    #[error(
        "member {:x} speaks version {major} of the peer protocol, this one {}: run releases that are closer to each \
         other",
        member.0, PROTOCOL.0
    )]
    Protocol {
        /// The other founder.
        member: MemberId,
        /// Its major version of the protocol.
        major: u32,
    },
    /// Without these members, which run a release before the previous one, there is no quorum.
    #[error("the other members ({}) run {OUTDATED}", listed(.0))]
    Outdated(Vec<MemberId>),
    /// The log is empty, but the others know this member by another data directory.
    #[error(
        "member {0} has already been bootstrapped, but its log is empty: restore the data directory, or remove the \
         member from the cluster and add it anew"
    )]
    Bootstrapped(MemberId),
    /// The member needs another state, and is the only one.
    #[error(
        "the checkpoint cannot be used ({0}) and there is no peer to fetch it from: move the data directory away, and \
         restore what `kvctl salvage` reads from it, or a backup, with `kvctl snapshot restore`"
    )]
    NoState(Lack),
    /// `--force-new-cluster` was given, but these members are a quorum together with this one.
    #[error(
        "--force-new-cluster is for a cluster that lost its quorum, but {} still run: start without it, or stop them \
         for good, delete the file member/FORCE_REFUSED in the data directory, and start again",
        listed(.0)
    )]
    QuorumRuns(Vec<MemberId>),
    /// `--force-new-cluster` was refused at an earlier start, and no operator has insisted since.
    #[error(
        "--force-new-cluster was refused at an earlier start, because a quorum ran, and that quorum may only be paused \
         now: start without it, or, if the other members are lost for good, delete the file member/FORCE_REFUSED in the \
         data directory and start again"
    )]
    RefusedBefore,
    /// The marker AWAITED cannot be read, so the member does not know when it may vote.
    #[error("{0}")]
    Awaited(String),
    /// Another process runs as this member.
    #[error(
        "member {member} already runs at {urls}, with the data directory that this one is a copy of: stop that process \
         first, or start with an empty --data-dir after `kvctl member add`"
    )]
    Twin {
        /// This member.
        member: MemberId,
        /// Its peer URLs.
        urls: String,
    },
}

fn listed(members: &[MemberId]) -> String {
    members.iter().map(ToString::to_string).collect::<Vec<_>>().join(" and ")
}

/// Why the flags of a member without data give it no place in a cluster.
#[derive(Clone, Debug, Error)]
pub enum Misfit {
    /// The flags contradict each other.
    #[error(transparent)]
    Flags(ConfigError),
    /// The flags would found a cluster of members that have one, with the same token.
    #[error(
        "the members that --initial-cluster names belong to cluster {running} already, but the flags describe a new \
         cluster {described}: to join, add this member with `kvctl member add` and start it with \
         --initial-cluster-state=existing; else correct --initial-cluster, or give a new cluster a new \
         --initial-cluster-token"
    )]
    Founded {
        /// The cluster of the named members.
        running: ClusterId,
        /// The cluster in the flags.
        described: ClusterId,
    },
    /// The cluster to join does not respond.
    #[error(
        "no member named in --initial-cluster answers with the members of the cluster: start this one when a quorum \
         serves"
    )]
    NoResponse,
    /// The cluster has no member with these peer URLs.
    #[error("the cluster has no member with the peer URLs {}: add it first, with `member add`", .0.join(","))]
    NotAdded(Vec<String>),
    /// The member with these peer URLs has run before.
    #[error(
        "member {:x} has already been bootstrapped with another data directory: restore that directory, or remove the \
         member from the cluster and add it anew",
        .0.0
    )]
    Started(MemberId),
    /// `--initial-cluster` does not name exactly the members of the cluster.
    #[error(
        "--initial-cluster names {named} members, but the cluster has {}, at {}: name all of these",
        present.len(), present.join(" and ")
    )]
    OtherMembers {
        /// The number of members in the flag.
        named: usize,
        /// The peer URLs of each member of the cluster.
        present: Vec<String>,
    },
}

/// Why a log cannot be used. Entries that the member acknowledged may be gone with it, and its vote.
#[derive(Clone, Debug, Error)]
pub enum Loss {
    /// A file failed a check, for this reason.
    #[error("{0}")]
    Damaged(String),
    /// The member has taken part in its cluster, but the log has not even a vote.
    #[error("the log is missing")]
    Missing,
    /// The log lacks the entry of the member's own checkpoint.
    #[error(
        "the log has lost its end: it ends with entry {last}, but had entry {applied} at the last checkpoint"
    )]
    End {
        /// The last entry of the log.
        last: LogId,
        /// The entry of the checkpoint.
        applied: LogId,
    },
}

impl Loss {
    /// The remedy for a member without peers.
    fn remedy(&self) -> &'static str {
        match self {
            Self::Damaged(_) => {
                "move the data directory away, and restore what `kvctl salvage` reads from it, or a backup, with `kvctl \
                 snapshot restore`"
            }
            Self::Missing => {
                "if it was moved, name its directory with --wal-dir; otherwise move the data directory away and restore \
                 a backup, with `kvctl snapshot restore`"
            }
            Self::End { .. } => {
                "restore a backup, or start once with --force-new-cluster to continue with the remaining data"
            }
        }
    }
}

/// Why the state in a data directory cannot be used.
#[derive(Clone, Debug, Error)]
pub enum Lack {
    /// It is marked as wrong.
    #[error("it differed from the majority's")]
    Diverged,
    /// Its store failed a check, for this reason.
    #[error("{0}")]
    Broken(String),
    /// The entries that follow it were lost.
    #[error("the log after it was lost")]
    LogLost,
    /// The entries that follow it were purged.
    #[error("the checkpoint is at {applied}, but the log begins after {purged}")]
    Behind {
        /// The index of the state.
        applied: Index,
        /// The last purged index.
        purged: Index,
    },
}
