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
use crate::peer::identity::PROTOCOL;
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
    #[error("{0}{remedy}", remedy = remedy(.0))]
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

/// Nothing in the data directory needs a remedy if the device or the program is at fault.
fn remedy(error: &LogError) -> &'static str {
    match error {
        LogError::Damaged { .. } | LogError::Missing { .. } | LogError::Record => {
            ": keep the data directory for an examination and restore it from a backup, or remove the member from \
             the cluster and add it anew"
        }
        _ => "",
    }
}

/// Why it is not safe for a member to start.
#[derive(Clone, Debug, Error)]
pub enum Refusal {
    /// The member has no data, and its flags give it no place in a cluster.
    #[error(transparent)]
    Misfit(Misfit),
    /// The member was removed.
    #[error(
        "member {0} was removed from the cluster for good: to take part again it needs an empty data directory and a \
         new id from `member add`"
    )]
    Removed(MemberId),
    /// The log has not even a vote, but there is a checkpoint at this index.
    #[error(
        "the log is missing beside a checkpoint at index {0}: restore the data directory from a backup, or remove the \
         member from the cluster and add it anew"
    )]
    LogMissing(Index),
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
    /// The log is empty, but the others know that this member has taken part.
    #[error(
        "member {0} has already been bootstrapped, but its log is empty: restore the data directory, or remove the \
         member from the cluster and add it anew"
    )]
    Bootstrapped(MemberId),
    /// The member needs another state, and is the only one.
    #[error(
        "the checkpoint cannot be used ({0}) and there is no peer to fetch it from: move the data directory away and \
         restore a backup, with `kvctl snapshot restore`"
    )]
    NoState(Lack),
    /// The log lacks the entry of the member's own checkpoint.
    #[error(
        "the log has lost its end: it ends with entry {last}, but had entry {applied} when the last checkpoint was \
         written; what this member acknowledged may be gone, so it may not take part again: replace it, with `kvctl \
         member replace`, or remove it from the cluster and add it anew; if no other member has its data, start it \
         once with --force-new-cluster"
    )]
    LogLostEnd {
        /// The last entry of the log.
        last: LogId,
        /// The entry of the checkpoint.
        applied: LogId,
    },
    /// `--force-new-cluster` was given, but these members are a quorum together with this one.
    #[error(
        "--force-new-cluster is for a cluster that lost its quorum, but {} still run: start without it, or stop them \
         for good first",
        .0.iter().map(ToString::to_string).collect::<Vec<_>>().join(" and ")
    )]
    QuorumRuns(Vec<MemberId>),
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

/// Why the flags of a member without data give it no place in a cluster.
#[derive(Clone, Debug, Error)]
pub enum Misfit {
    /// The flags contradict each other.
    #[error(transparent)]
    Flags(ConfigError),
    /// The flags would found a cluster, but this one has added the member.
    #[error(
        "this member was added to cluster {0}, which runs already: start it with --initial-cluster-state=existing"
    )]
    Added(ClusterId),
    /// The flags would found a cluster of members that have one.
    #[error(
        "the members that --initial-cluster names belong to cluster {running} already, but the flags describe a new \
         cluster {described}: to join, add this member with `kvctl member add` and start it with \
         --initial-cluster-state=existing; else correct --initial-cluster or --initial-cluster-token"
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
        "--initial-cluster names {named} members, but the cluster has {}, at {}: name just these",
        present.len(), present.join(" and ")
    )]
    OtherMembers {
        /// The number of members in the flag.
        named: usize,
        /// The peer URLs of each member of the cluster.
        present: Vec<String>,
    },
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
    /// The entries that follow it were purged.
    #[error("the checkpoint is at {applied}, but the log begins after {purged}")]
    Behind {
        /// The index of the state.
        applied: Index,
        /// The last purged index.
        purged: Index,
    },
}
