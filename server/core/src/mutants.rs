//! Deliberate faults, one active at a time, that show whether the tests find them. No release contains them: they exist
//! only with the feature `mutants`, which only the simulator's tests enable, and do nothing until one is selected.
//!
//! Each is a mistake that a developer could make, or has made. Its place in the product has one condition, [`active`],
//! which is a constant without the feature. The gate checks that each one causes the violation that is listed with
//! it, within a thousand seeds or in one run of a scene. If the simulator misses one, improve the simulator first.

/// Defines each mutant once, so that the enum, the list of all and the names always agree.
macro_rules! mutants {
    ($($(#[$doc:meta])* $mutant:ident = $name:literal,)*) => {
        /// A fault. Its documentation says what goes wrong, and which guarantee that breaks.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Mutant {
            $($(#[$doc])* $mutant,)*
        }

        #[cfg(feature = "mutants")]
        impl Mutant {
            /// All mutants.
            pub const ALL: &[Self] = &[$(Self::$mutant),*];

            /// The name that selects it.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$mutant => $name,)*
                }
            }
        }
    };
}

// Durability: what must survive a power cut.
mutants! {
    /// A frame of the log is written and acknowledged, but not synced; etcd had this bug.
    SkipFsync = "skip-fsync",
    /// Entries count as durable when they are queued: a follower's answer, and the leader's own vote for them, come
    /// before they are on disk; etcd had this bug.
    AckEarly = "ack-early",
    /// A member votes without writing its vote to disk: after a restart it votes again in the same term.
    VoteForgotten = "vote-forgotten",
    /// The log's directory is never synced: after a power cut, segments with acknowledged entries are missing from it.
    FolderUnsynced = "folder-unsynced",
    /// Entries that a new leader replaced are dropped in memory but not in the file: after a restart the member reads a
    /// different log.
    TruncationForgotten = "truncation-forgotten",
    /// A frame that a power cut left incomplete, and that was never acknowledged, is treated as damage: the member
    /// doesn't start.
    TornTailRefused = "torn-tail-refused",
    /// A damaged last frame is treated as incomplete and cut off, although it was acknowledged.
    RotCut = "rot-cut",
    /// The log is purged up to the last applied entry, even if the last durable checkpoint is older and needs the
    /// entries after it.
    PurgeEarly = "purge-early",
    /// A checkpoint's rows replace those of the previous one before its meta is written, and opening trusts the rows
    /// that it finds. The simulator's in-memory store stands in for sled, in which no row can replace another.
    RowsBeforeMeta = "rows-before-meta",
    /// A checkpoint states an index that is one too low: after a restart that entry is applied again; etcd had this
    /// bug.
    ApplyTwice = "apply-twice",
    /// On opening, keys are not attached to their leases: when a lease ends after a restart, its keys remain on this
    /// member alone.
    LeasesNotAttached = "leases-not-attached",

    // Consensus, and which members may take part in it.

    /// A follower that didn't answer in time counts as having the entries, so they can be committed without a majority.
    SilenceIsConsent = "silence-is-consent",
    /// The data directory's mark is not checked: a member that lost its disk votes and acknowledges under its old id.
    IncarnationUnchecked = "incarnation-unchecked",
    /// A removed member continues to serve its data.
    RemovedGoesOn = "removed-goes-on",
    /// A member whose disk was restored from an old copy helps to elect a leader that lacks entries the member once
    /// acknowledged.
    OldCopyVotes = "old-copy-votes",
    /// A member that lost its log trusts what the others report as committed, although they are no quorum: it helps to
    /// elect a leader that lacks entries the member once acknowledged.
    RepairWithoutQuorum = "repair-without-quorum",
    /// A member that lost its log returns in the term in which its old acknowledgements still count.
    RepairInOldTerm = "repair-in-old-term",
    /// A member that lost its log continues with its own checkpoint: it votes before it has caught up.
    RepairWithOldState = "repair-with-old-state",
    /// Members are called at the address in the replicated state, whether they answer there or not.
    AddressBelieved = "address-believed",
    /// A member follows a leader that lacks committed entries: two histories are mixed.
    ForkFollowed = "fork-followed",
    /// A proposal that openraft discarded is sent again, although it can still be committed: the write can happen
    /// twice.
    DiscardedRetried = "discarded-retried",
    /// A forwarded request without an answer is sent again, although the leader may have it: the write can happen
    /// twice.
    ForwardRetried = "forward-retried",
    /// A leader appends a delayed proposal that was meant for its earlier term, and that its sender has since sent
    /// again: the write happens twice.
    ClaimUnchecked = "claim-unchecked",
    /// A leader accepts both copies of a call that was repeated on a new connection: its writes happen twice.
    RepeatedCallAccepted = "repeated-call-accepted",
    /// A member takes a forwarded proposal for absent, although it may be part of a snapshot: the write happens twice.
    SnapshotProvesAbsence = "snapshot-proves-absence",
    /// A sick leader keeps leadership, although a healthier voter exists.
    SickLeaderStays = "sick-leader-stays",
    /// A leader with a slow disk hands over to a voter whose disk is as slow: leadership moves back and forth.
    DisksNotCompared = "disks-not-compared",
    /// A sick member stands for election as early as the healthy ones.
    SickStandsFirst = "sick-stands-first",

    // A member's own health.

    /// A member whose disk is stalled stays ready, and its clients' requests run into their deadlines.
    StallUnnoticed = "stall-unnoticed",
    /// A member whose disk is stalled refuses requests although no other member can serve them.
    SickWithoutBetter = "sick-without-better",
    /// A member refuses requests as soon as its disk pauses.
    HiccupRefused = "hiccup-refused",

    // Fair queueing.

    /// Requests are served in the order of their arrival: a client waits for the whole backlog of another.
    FirstComeFirstServed = "first-come-first-served",

    // Reads and answers.

    /// Linearizable reads use this member's current View without asking the leader.
    NoReadBarrier = "no-read-barrier",
    /// A leader answers a read index without asking a majority whether it is still the leader.
    LeaderAssumed = "leader-assumed",
    /// If the round that confirms the leader fails, reads get the index known before it; etcd had this bug.
    ReadIndexReused = "read-index-reused",
    /// A read that arrives during such a round gets that round's index, which was confirmed before the read began.
    RoundJoinedLate = "round-joined-late",
    /// A read gets its index, but doesn't wait until this member has applied it.
    ApplyNotAwaited = "apply-not-awaited",
    /// A write is answered before it can be read on the member that answers.
    AnswerBeforeVisible = "answer-before-visible",

    // The replicated state.

    /// Comparisons use the last published View instead of the current state: if two compare-and-swap requests are
    /// applied between two Views, both succeed, and members that publish at other entries differ.
    CompareStale = "compare-stale",
    /// Each operation of a transaction gets its own revision instead of one for all.
    TxnTornApart = "txn-torn-apart",
    /// Members that build no answer also skip a put's checks, so members differ.
    ChecksSkipped = "checks-skipped",
    /// Remembered answers are not loaded from an opened or received state: a request repeated after that is applied
    /// twice (proto/kvd/session.proto).
    AnswersNotLoaded = "answers-not-loaded",
    /// A write is applied without a check of its user's rights.
    WritesNeedNothing = "writes-need-nothing",
    /// A transaction within a transaction needs no rights.
    NestedNeedsNothing = "nested-needs-nothing",
    /// Compaction also removes the newest change at or below the mark, which must remain readable at the mark.
    CompactionTooFar = "compaction-too-far",
    /// Only the member that proposed a compaction compacts.
    CompactionLocal = "compaction-local",

    // Large values.

    /// A checkpoint names a file of values whose content is not synced.
    ValueFileUnsynced = "value-file-unsynced",
    /// A checkpoint names a file of values whose directory is not synced.
    ValueFileNameUnsynced = "value-file-name-unsynced",
    /// A file of values is deleted before the checkpoint that frees it is durable.
    ValueFileDeletedEarly = "value-file-deleted-early",
    /// A merged file keeps the blocks that were freed while it was written: after a restart, deleted keys return.
    MergeRevivesBlocks = "merge-revives-blocks",
    /// A damaged value is replaced by another member's copy without a look at its hash.
    WrongCopyTaken = "wrong-copy-taken",
    /// A value is declared lost although a member has not answered, and may have the last copy.
    LostWithoutAsking = "lost-without-asking",
    /// A hole in the log is filled with the entry that another member has at that index, whatever its term.
    WrongEntryTaken = "wrong-entry-taken",
    /// A log whose last frame is damaged goes on without that frame, which may have been acknowledged.
    DoubtfulEndKept = "doubtful-end-kept",
    /// A removed dictionary is not stored, although blocks still need it: the member cannot open its state.
    RetiredDictionaryLost = "retired-dictionary-lost",

    // Leases.

    /// If a lease with several keys ends, one key remains.
    LeaseLeavesKey = "lease-leaves-key",
    /// A key that is put again without its lease, or with another, is still deleted when its first lease ends.
    LeaseNotDetached = "lease-not-detached",
    /// Leases are measured by the wall clock, which other programs can set: while it runs half as fast again, leases
    /// end after two thirds of their time.
    LeaseByWallClock = "lease-by-wall-clock",
    /// A new leader ends leases by its own deadlines alone, without extra time for renewals that the old leader still
    /// granted.
    LeaseWithoutSlack = "lease-without-slack",
    /// A leader renews leases without confirming that it still leads and has applied every committed entry: it renews
    /// leases that another leader ended, and doesn't know leases that another leader granted.
    KeepAliveUnconfirmed = "keep-alive-unconfirmed",
    /// A new leader does not allow for the renewals that its predecessor granted while the disks stalled.
    UnloggedForgotten = "unlogged-forgotten",
    /// Leases of an opened or received state get no deadline: they never end while this member leads.
    LeasesNotLoaded = "leases-not-loaded",

    // Watches.

    /// Watchers get an event before the change can be read on their member.
    EventBeforeApply = "event-before-apply",
    /// A progress notification is sent although a watcher of the stream is behind: events that it covers arrive later.
    ProgressOvertakes = "progress-overtakes",
    /// A watch from a revision starts one revision later, so a resumed watch loses events; etcd had such bugs.
    EventLostOnResume = "event-lost-on-resume",
    /// Events that were not delivered live, for example while a snapshot was installed, are not read from history
    /// afterwards; etcd had this bug.
    GapIgnored = "gap-ignored",
    /// Events that were already delivered from history are delivered again by the hub.
    EventTwice = "event-twice",
    /// If watchers with and without previous values are behind, both get the same encoding, without previous values.
    PrevKvForgotten = "prev-kv-forgotten",
    /// Filters apply to live watchers only, not to those that are behind.
    FilterForgotten = "filter-forgotten",
    /// A watch that starts in the past needs no rights: its user can read history.
    PastNeedsNothing = "past-needs-nothing",
    /// A watch that starts below the compaction mark silently starts at the mark, instead of being cancelled.
    CompactedSkipped = "compacted-skipped",

    // Backups.

    /// A restore goes on after a missing part of the journal: it gives a state that never existed.
    GapSkipped = "gap-skipped",
    /// A part of the journal is used without a check of its SHA-256.
    PartUnchecked = "part-unchecked",
    /// A replayed state is not compared with the hashes that the cluster recorded.
    HashesUncompared = "hashes-uncompared",
    /// A restore gives up at a damaged snapshot, although an older one reaches the moment.
    OlderChainUnused = "older-chain-unused",
    /// A restore to a time after the backup's end gives the older state at that end.
    TimeBeyondEndAccepted = "time-beyond-end-accepted",
    /// An entry counts as written when a restarted member first saw it: a restore to a time loses acknowledged writes.
    LateDateTrusted = "late-date-trusted",
    /// Of several histories, a restore takes the newest: a rehearsal hides the real backup.
    NewestHistoryAssumed = "newest-history-assumed",
    /// A leader takes any history with its cluster's id for its own.
    HistoryByClusterId = "history-by-cluster-id",
    /// A cluster whose disks were set back continues the history that it has lost.
    RollbackUnnoticed = "rollback-unnoticed",
    /// Only the member that proposes a write checks quotas: writes that are proposed together exceed them.
    QuotaOnlyForeseen = "quota-only-foreseen",
    /// A new quota counts what physical compaction has not removed yet, which differs between members.
    QuotaCountsRemains = "quota-counts-remains",
    /// A member that opens a state begins with empty quotas.
    QuotaUsageNotLoaded = "quota-usage-not-loaded",
    /// Compaction frees no bytes of a quota, so a full one stays full.
    QuotaNeverFreed = "quota-never-freed",
    /// A quota with too many keys refuses writes that add none.
    QuotaRefusesOverwrite = "quota-refuses-overwrite",
    /// Rate limits count only the leader's own clients: a client of another member writes without a limit.
    RateSkipsForwarded = "rate-skips-forwarded",
    /// The age of backups follows the time of day: a clock that is ahead deletes them.
    RetentionByWallClock = "retention-by-wall-clock",
    /// A new leader begins the journal at its own snapshot: the last writes of its predecessor are in no part.
    JournalNotContinued = "journal-not-continued",
    /// A member that stops writes no last part.
    LastPartSkipped = "last-part-skipped",
    /// A part whose upload failed counts as stored.
    FailedPutAssumed = "failed-put-assumed",
    /// If outdated files cannot be deleted, the journal ends.
    CleanupStopsJournal = "cleanup-stops-journal",
    /// The chunks of an interrupted snapshot stay for ever.
    UploadsLeftBehind = "uploads-left-behind",
    /// The metrics show no gap in the journal.
    GapUnreported = "gap-unreported",
    /// A leader continues the journal only from its own log.
    JournalOfOwnLog = "journal-of-own-log",
    /// A gap in the journal stays, although a member with its entries has come back.
    GapsStayOpen = "gaps-stay-open",
    /// A leader stores the roster of its backups only when the members change.
    RosterWrittenOnce = "roster-written-once",
}

/// Whether this fault is active. Without the feature it never is, and its code is not even compiled.
#[cfg(not(feature = "mutants"))]
#[inline(always)]
pub const fn active(_mutant: Mutant) -> bool {
    false
}

#[cfg(feature = "mutants")]
pub use chosen::{active, select};

#[cfg(feature = "mutants")]
mod chosen {
    use std::sync::OnceLock;

    use super::Mutant;

    static CHOSEN: OnceLock<Mutant> = OnceLock::new();

    impl Mutant {
        /// The mutant with that name.
        pub fn from_name(name: &str) -> Option<Self> {
            Self::ALL.iter().copied().find(|mutant| mutant.name() == name)
        }
    }

    /// Activates one fault for the rest of the process. A second one would only hide the first.
    pub fn select(mutant: Mutant) {
        assert!(CHOSEN.set(mutant).is_ok(), "a process has one mutant, chosen once");
    }

    /// Whether this fault is active.
    #[inline]
    pub fn active(mutant: Mutant) -> bool {
        CHOSEN.get() == Some(&mutant)
    }
}

#[cfg(all(test, feature = "mutants"))]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_has_a_name_of_its_own() {
        let names: BTreeSet<&str> = Mutant::ALL.iter().map(|mutant| mutant.name()).collect();
        assert_eq!(names.len(), Mutant::ALL.len());
        for mutant in Mutant::ALL {
            assert_eq!(Mutant::from_name(mutant.name()), Some(*mutant));
        }
        assert_eq!(Mutant::from_name("none"), None);
    }

    #[test]
    fn none_is_active_unless_selected() {
        assert!(!Mutant::ALL.iter().any(|mutant| active(*mutant)));
    }
}
