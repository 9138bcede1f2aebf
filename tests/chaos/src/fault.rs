//! The kinds of faults, their names, and what each needs from the machine.

use clap::ValueEnum;

/// A kind of fault. Faults that are mixed begin in this order, and end in the opposite one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Fault {
    // The steps of an operator.
    /// Each member is stopped and started in turn.
    Restart,
    /// A member restarts with a list of only itself.
    RestartWrongList,
    /// A majority gets SIGSTOP, for less or more than an election timeout.
    PauseMajority,
    /// The same for all members.
    PauseAll,
    /// A new member joins, and then an old one is removed.
    Replace,
    /// The same by `kvctl member replace`.
    ReplaceByKvctl,
    /// Two members join, and are removed again.
    Grow,
    /// A learner joins, and is promoted.
    LearnerPromote,
    /// A learner joins, and is removed.
    LearnerDrop,
    /// A member gets another peer URL, and then moves there.
    UrlUpdateFirst,
    /// The same in the other order.
    UrlMoveFirst,
    /// A new member starts with a list that lacks a member.
    JoinWrongList,
    /// A new member starts as the founder of a cluster.
    JoinAsNew,
    /// A new member starts with another cluster's token.
    JoinWrongToken,
    /// A new member starts with another cluster's list.
    JoinElsewhere,
    /// A copy of a running member's data directory is started beside it.
    DataCopy,
    /// A member starts on an old copy of its data directory.
    DataOld,
    /// Two members start on each other's data directory.
    DataSwap,
    /// A data directory is moved, and moved back.
    DataMove,
    /// A member's log is moved to a folder of its own, and moved back.
    LogMove,
    /// A bit flips in each segment of the logs of a quorum, which its members must repair.
    LogDamage,
    /// Sectors go bad in the states of all members at once, which they must repair.
    Sectors,
    /// A member's peer port accepts calls, and answers none.
    Swallow,
    /// The store is filled to its quota, and space is freed again.
    NoSpace,
    /// Volumes of unequal sizes are filled with data, and space is freed again.
    NoVolume,
    /// One member goes on with `--force-new-cluster`, and the old ones return one after the other.
    ForceInTurn,
    /// The same, and they return together.
    ForceAtOnce,
    /// The cluster is lost, and restored from a snapshot.
    Restore,
    /// The same without raising the revision.
    RestoreUnraised,

    // Faults that last.
    /// All members lose their unsynced writes, and start again.
    PowerCut,
    /// All members get SIGKILL, and start again.
    KillAll,
    /// A bit flips in a file of a killed member.
    FileFlip,
    /// A file of a killed member loses its end.
    FileCut,
    /// A member is removed, and a new one joins.
    Members,
    /// A member is stopped, and starts with the newer program.
    Upgrade,
    /// A minority gets SIGKILL.
    Kill,
    /// A minority gets SIGSTOP.
    Pause,
    /// The wall clock of a minority jumps.
    ClockJump,
    /// The wall clock of a minority runs fast or slow.
    ClockDrift,
    /// Each sync of a minority takes 100 ms more.
    DiskSlow,
    /// No write to the disks of a minority returns.
    DiskStall,
    /// The disks of a minority are full.
    DiskFull,
    /// History is compacted all the time, and a member is defragmented.
    Compact,
    /// A minority and the majority cannot reach each other.
    PartitionMajority,
    /// Two halves reach only one member between them.
    PartitionBridge,
    /// Each member reaches a different majority.
    PartitionRing,
    /// Packets from a minority, or to it, are dropped.
    PartitionOneWay,
    /// A partition comes and goes.
    PartitionFlap,
    /// Packets from and to a minority take 100 ms, with jitter.
    Delay,
    /// A fifth of the packets from and to a minority are dropped.
    Loss,
}

impl Fault {
    /// Its name on the command line.
    #[must_use]
    pub fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// The faults that a word names: one fault, a family such as `partition`, `operator`, `all` others, or `none`.
    #[must_use]
    pub fn named(word: &str) -> Option<Vec<Self>> {
        if let Ok(fault) = Self::from_str(word, false) {
            return Some(vec![fault]);
        }
        let is_named = |fault: &Self| match word {
            "all" => !fault.is_step(),
            "operator" => fault.is_step(),
            _ => fault.name().split_once('-').is_some_and(|(family, _)| family == word),
        };
        let faults: Vec<Self> = Self::value_variants().iter().copied().filter(is_named).collect();
        (word == "none" || !faults.is_empty()).then_some(faults)
    }

    /// Whether it is a step of an operator, which takes as long as it needs, and is mixed with no other fault.
    pub(crate) fn is_step(self) -> bool {
        self < Self::PowerCut
    }

    /// Whether the cluster goes on with less than it had acknowledged.
    pub(crate) fn is_disaster(self) -> bool {
        (Self::ForceInTurn..=Self::RestoreUnraised).contains(&self)
    }

    /// Whether it needs a network namespace for each member.
    pub(crate) fn is_of_network(self) -> bool {
        self >= Self::PartitionMajority
    }

    /// Whether it needs a file system for each member, which only root can mount.
    pub(crate) fn needs_disks(self) -> bool {
        matches!(self, Self::PowerCut | Self::DiskStall | Self::DiskFull | Self::NoVolume)
    }

    /// Whether it changes a clock.
    pub(crate) fn is_of_clock(self) -> bool {
        matches!(self, Self::ClockJump | Self::ClockDrift)
    }

    /// Whether it may cost a member its data, so that the others must be a quorum without it.
    pub(crate) fn costs_data(self) -> bool {
        matches!(self, Self::FileFlip | Self::FileCut | Self::Members)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_name_faults_and_families() {
        assert_eq!(Fault::named("kill"), Some(vec![Fault::Kill]));
        assert_eq!(Fault::named("clock"), Some(vec![Fault::ClockJump, Fault::ClockDrift]));
        assert_eq!(Fault::named("partition").map(|faults| faults.len()), Some(5));
        assert_eq!((Fault::named("none"), Fault::named("part")), (Some(Vec::new()), None));
    }
}
