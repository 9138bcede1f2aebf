//! Everything that decides how a member starts: its flags, its disk, and the responses of the other members.

use std::collections::{BTreeMap, BTreeSet};

use kvd_config::{ClusterState, Config};
use kvd_core::command::Membership;
use kvd_core::ids::{ClusterId, Index, LogId, MemberId};
use kvd_core::member_id;
use kvd_proto::peer::HelloReply;
use kvd_storage::datadir::{Identity, Markers};
use kvd_storage::log::Vote;

use super::error::{Loss, Misfit, Refusal};

/// Members with their peer URLs.
pub(super) type Members = BTreeMap<MemberId, Vec<String>>;

/// The flags that change how a member starts. The default has none of them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Flags {
    /// `--initial-cluster-state=existing`: the member never founds a cluster.
    pub joins: bool,
    /// `--force-new-cluster`: the member goes on as the only one.
    pub force_new_cluster: bool,
    /// See [`Config::revisions_skipped`].
    pub revisions_skipped: u64,
    /// `--adopt-etcd-data`: the member takes over the data of an etcd.
    pub adopts_etcd_data: bool,
    /// The cluster that the members in `--initial-cluster` would found.
    pub described: ClusterId,
}

impl Flags {
    /// The flags of a process.
    #[must_use]
    pub fn of(config: &Config) -> Self {
        let founders = member_id::founders(&config.initial_cluster, &config.initial_cluster_token);
        Self {
            joins: config.initial_cluster_state == ClusterState::Existing,
            force_new_cluster: config.force_new_cluster,
            revisions_skipped: config.revisions_skipped,
            adopts_etcd_data: config.adopts_etcd_data,
            described: member_id::cluster(founders.keys()),
        }
    }
}

/// The facts in the order in which a start learns them. `None` means that a fact was not gathered yet.
#[derive(Debug, Default)]
pub(super) struct Facts {
    pub(super) flags: Flags,
    /// Read again after each change of the directory.
    pub(super) markers: Markers,

    /// Whether this process holds the lock of the data directory.
    pub(super) is_locked: bool,
    /// The identity in the locked directory, if it has one.
    pub(super) owner: Option<Identity>,
    /// Whether the log shows that the owner has taken part in a cluster.
    pub(super) took_part: Option<bool>,
    /// The ids that the member is to have, or why its flags give it none.
    pub(super) ids: Option<Result<Ids, Misfit>>,

    /// Why the log cannot be opened, if it is damaged or missing.
    pub(super) unopened: Option<Loss>,
    /// The log and the checkpoints, as they were found.
    pub(super) opened: Option<Opened>,
    /// The state in the live store.
    pub(super) state: StateFacts,
    /// The responses of the other founders to a member with an empty log.
    pub(super) greetings: Option<Vec<HelloReply>>,
    /// The wait for the others to go on without this member, after the loss of its log.
    pub(super) wait: Option<Wait>,
    /// The result of the last attempt to fill the holes of a damaged log.
    pub(super) holes: Option<Holes>,
    /// The search for a usable state.
    pub(super) search: Option<Search>,
    /// Whether the log has the last entry that the state has applied, or begins after it.
    pub(super) log_fits: Option<bool>,
    /// The members that `--force-new-cluster` would remove.
    pub(super) survivors: Option<Survivors>,
    /// The responses of all members to one that starts again.
    pub(super) roll_call: Option<RollCall>,
    /// Whether a member has responded that it removed this one by force, and lacks its last entry.
    pub(super) is_ahead_of_forced: bool,
    /// The members that have responded with a release before the previous one, to any of these questions.
    pub(super) outdated: Outdated,
}

impl Facts {
    pub(super) fn new(flags: Flags, markers: Markers) -> Self {
        Self { flags, markers, ..Self::default() }
    }

    /// Whether `--force-new-cluster` acts. It acts only once, because it may stay in a manifest.
    pub(super) fn is_forced(&self) -> bool {
        self.flags.force_new_cluster && !self.markers.forced
    }
}

/// The ids of a member and of its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ids {
    /// The cluster.
    pub cluster_id: ClusterId,
    /// The member.
    pub member_id: MemberId,
    /// The members to start with, and their peer URLs. They count only until the log names the members.
    pub members: Members,
}

/// The log and the checkpoints before this start changed them, except that a repair begins a new log.
#[derive(Debug, Default)]
pub(super) struct Opened {
    /// The last entry of the log; `None` if it never had one.
    pub(super) last: Option<LogId>,
    /// The log begins after this index.
    pub(super) purged: Index,
    pub(super) has_vote: bool,
    /// The index of the last checkpoint.
    pub(super) checkpoint: Option<Index>,
    /// Why the checkpoints were set aside, if they were.
    pub(super) broken: Option<String>,
}

/// The state in the live store.
#[derive(Debug, Default)]
pub(super) struct StateFacts {
    pub(super) applied: LogId,
    /// Whether this member applied and checkpointed it. A state that was received or restored has had only its first
    /// checkpoint.
    pub(super) is_own: bool,
    /// Whether it lists this member as removed.
    pub(super) has_removal: bool,
    /// Whether this start has put it in the place of the state that it found.
    pub(super) is_replacement: bool,
}

/// The progress of a member that has lost its log. All of it happened while this process ran, so without this member.
#[derive(Debug, Default)]
pub(super) struct Wait {
    /// All members that this one has heard of, including itself.
    pub(super) members: Members,
    /// This member's peer URLs, if another process responds there as this member.
    pub(super) twin: Option<String>,
    /// Whether this member was removed.
    pub(super) is_removed: bool,
    /// The first entry that the others have committed on its request.
    pub(super) first: Option<LogId>,
    /// The newest such entry, until its leader was asked to end its term.
    pub(super) newest: Option<LogId>,
    /// Whether that leader responded that this member has no vote.
    pub(super) is_learner: bool,
}

/// Whether a damaged log has all its entries again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Holes {
    /// It has, durably.
    Filled,
    /// No member that responds has this entry.
    Open(LogId),
    /// Its end or its vote is in doubt, or it cannot be written.
    Unfillable,
}

/// The progress of a member that needs another state.
#[derive(Debug, Default)]
pub(super) struct Search {
    /// The members according to this member's disk, or else those that it was started with.
    pub(super) members: Members,
    /// Whether `members` are from the disk.
    pub(super) is_remembered: bool,
    /// The number of rounds in which no member sent a state.
    pub(super) rounds: u32,
    /// Whether the state that was set aside has had its second try.
    pub(super) tried_own: bool,
    /// Whether a member responded that this one was removed.
    pub(super) is_removed: bool,
}

/// The cluster as a member sees it before it goes on alone.
#[derive(Debug)]
pub(super) struct Survivors {
    /// The newest membership that this member has, committed or not.
    pub(super) membership: Membership,
    /// The other voters that respond.
    pub(super) running: Vec<MemberId>,
    /// This member's peer URLs; `None` if neither the membership nor the flags have them.
    pub(super) peer_urls: Option<Vec<String>>,
}

impl Survivors {
    /// All voters except one.
    pub(super) fn other_voters(&self, own: MemberId) -> Vec<MemberId> {
        let voters: BTreeSet<MemberId> = self.membership.voters.iter().flatten().copied().collect();
        voters.into_iter().filter(|id| *id != own).collect()
    }
}

/// The events that a data directory has missed, according to the members that respond.
#[derive(Debug, Default)]
pub(super) struct RollCall {
    /// This member's peer URLs, if another process responds there as this member.
    pub(super) twin: Option<String>,
    /// Whether this member was removed.
    pub(super) is_removed: bool,
    /// The greatest vote of the others, if it is greater than this member's.
    pub(super) missed_vote: Option<Vote>,
    /// The newest entry that they know to be committed.
    pub(super) committed: LogId,
    /// The newest entry that this member has acknowledged to them.
    pub(super) acknowledged: LogId,
    /// The newest entry that this member has.
    pub(super) last: LogId,
}

/// The other members that run a release before the previous one.
#[derive(Debug, Default)]
pub(super) struct Outdated {
    pub(super) found: Vec<MemberId>,
    /// The number of all members.
    pub(super) among: usize,
}

impl Outdated {
    /// Refuses the start if the other members are no quorum. One forgotten member must not keep the rest from starting.
    pub(super) fn refusal(&self) -> Option<Refusal> {
        let is_short = !self.found.is_empty() && 2 * self.found.len() >= self.among;
        is_short.then(|| Refusal::Outdated(self.found.clone()))
    }
}
