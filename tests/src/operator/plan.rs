//! Draws an operator's next step from a seed and the size of the cluster, without side effects.

use std::collections::BTreeMap;
use std::fmt;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// The sizes between which a cluster grows and shrinks.
pub const SIZES: [usize; 2] = [3, 5];

/// Seeds of a short test; together they take every kind of step but the [sicknesses](Kind::SICKNESSES).
pub const SHORT_SEEDS: [u64; 3] = [11_545, 11_546, 11_547];
/// Steps of each of them.
pub const SHORT_STEPS: u64 = 13;

/// Declares the kinds of steps, with their names in the report and their weights in the draw.
macro_rules! kinds {
    ($($(#[doc = $doc:literal])* $name:ident = $text:literal, $weight:literal;)*) => {
        /// A step of the operator, right or wrong.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Kind {
            $($(#[doc = $doc])* $name,)*
        }

        impl Kind {
            /// All of them.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Its name.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }

            fn weight(self) -> u32 {
                match self { $(Self::$name => $weight,)* }
            }
        }
    };
}

kinds! {
    /// SIGKILL, then a restart.
    Kill = "kill -9 and start again", 12;
    /// SIGSTOP for one member, until writes continue without it.
    FreezeOne = "freeze one", 8;
    /// Two members at once.
    FreezeTwo = "freeze two", 6;
    /// All members at once.
    FreezeAll = "freeze all", 6;
    /// Each member in turn is stopped and restarted.
    RollingRestart = "rolling restart", 8;
    /// A member is added, then an old one removed.
    Replace = "add one, then remove one", 10;
    /// The same with `kvctl member replace`.
    ReplaceByTool = "kvctl member replace", 10;
    /// An old member is removed, then one added.
    RemoveFirst = "remove one, then add one", 10;
    /// From three to five.
    Grow = "grow to five", 10;
    /// From five to three.
    Shrink = "shrink to three", 20;
    /// A learner is added and promoted; an old member is removed.
    Promote = "learner added and promoted", 8;
    /// A learner is added and removed.
    DropLearner = "learner added and removed", 8;
    /// `member update`, then the member is restarted at its new URL.
    UpdateThenMove = "new peer URL: update, then restart", 10;
    /// The member is restarted at its new URL, then `member update`.
    MoveThenUpdate = "new peer URL: restart, then update", 10;
    /// A new member's `--initial-cluster` lacks a member.
    JoinWrongList = "join with a wrong --initial-cluster", 8;
    /// A new member is started as if it founded a cluster.
    JoinAsNew = "join without --initial-cluster-state=existing", 8;
    /// A new member has another `--initial-cluster-token`.
    JoinWrongToken = "join with a wrong token", 8;
    /// A new member's `--initial-cluster` names another cluster.
    JoinElsewhere = "join with another cluster's list", 8;
    /// An old member is restarted with another list.
    RestartWrongList = "restart with a wrong --initial-cluster", 8;
    /// A copy of a running member's data directory is started elsewhere.
    StartCopy = "start a copy of a running member", 10;
    /// An old copy replaces a member's data directory.
    OldCopy = "old copy of a data directory", 10;
    /// Two members are started with each other's data directory.
    SwapData = "data directories swapped", 10;
    /// `member/wal` is moved, `--wal-dir` names the new place, and it is moved back.
    MoveLog = "log moved, and back", 10;
    /// The data directory is moved.
    MoveData = "data directory moved", 8;
    /// A majority is stopped, one member continues alone, then the others return one by one.
    ForceOneByOne = "--force-new-cluster, others return one by one", 8;
    /// The same, but the others return at once.
    ForceAtOnce = "--force-new-cluster, others return at once", 8;
    /// The whole cluster is restored from a snapshot.
    Restore = "restore a snapshot", 8;
    /// The same with `--bump-revision=0`.
    RestoreSame = "restore a snapshot with --bump-revision=0", 8;
    /// The quota is filled, and space is freed.
    FillQuota = "quota filled, compacted, disarmed", 8;
    /// A member's disk stands still, until the others serve without it.
    FreezeDisk = "sick: disk frozen", 10;
    /// Another program fills a member's disk.
    FillDisk = "sick: disk full", 10;
    /// A member's peer port swallows all calls, while its own calls arrive.
    SwallowCalls = "sick: peer port swallows all", 10;
    /// Bits flip in the log of a member that was killed.
    DamageLog = "sick: log damaged", 10;
}

impl Kind {
    /// The steps that make a member sick. Only the lab takes them, because a disk of its own needs root.
    pub const SICKNESSES: [Self; 4] =
        [Self::FreezeDisk, Self::FillDisk, Self::SwallowCalls, Self::DamageLog];

    /// All other steps.
    #[must_use]
    pub fn without_sicknesses() -> Vec<Self> {
        Self::ALL.iter().copied().filter(|kind| !Self::SICKNESSES.contains(kind)).collect()
    }
}

/// One step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// The step.
    pub kind: Kind,
    /// Affects the leader; otherwise a follower.
    pub to_leader: bool,
    /// Determines all other choices.
    pub choice: u32,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let whom = if self.to_leader { "leader" } else { "follower" };
        write!(f, "{} ({whom}, choice {})", self.kind.name(), self.choice)
    }
}

/// Draws steps.
#[derive(Debug)]
pub struct Plan {
    rng: StdRng,
    /// Kinds that this program supports.
    kinds: Vec<Kind>,
    drawn: BTreeMap<Kind, u32>,
}

impl Plan {
    /// The steps that follow from a seed, of these kinds.
    #[must_use]
    pub fn new(seed: u64, kinds: Vec<Kind>) -> Self {
        Self { rng: StdRng::seed_from_u64(seed), kinds, drawn: BTreeMap::new() }
    }

    /// The next step for a cluster with this many voters. Kinds that were drawn before are drawn less often.
    pub fn next(&mut self, members: usize) -> Step {
        let weight = |kind: Kind| {
            let drawn = self.drawn.get(&kind).copied().unwrap_or(0);
            if is_possible(kind, members) { kind.weight() * 100 / (1 + 9 * drawn) } else { 0 }
        };
        let weights: Vec<(Kind, u32)> =
            self.kinds.iter().map(|kind| (*kind, weight(*kind))).collect();
        let mut left = self.rng.random_range(0..weights.iter().map(|(_, weight)| weight).sum());
        let (to_leader, choice) = (self.rng.random_bool(0.5), self.rng.random_range(0..1_000));
        let drawn = weights.iter().find(|(_, weight)| {
            let is_it = left < *weight;
            left = left.saturating_sub(*weight);
            is_it
        });
        let (kind, _) = *drawn.expect("a number below the sum falls into one of the parts");
        *self.drawn.entry(kind).or_default() += 1;
        Step { kind, to_leader, choice }
    }
}

fn is_possible(kind: Kind, members: usize) -> bool {
    match kind {
        Kind::Grow => members == SIZES[0],
        Kind::Shrink => members == SIZES[1],
        _ => true,
    }
}

/// The cluster's size after a step.
#[must_use]
pub fn size_after(kind: Kind, members: usize) -> usize {
    match kind {
        Kind::Grow => SIZES[1],
        Kind::Shrink | Kind::ForceOneByOne | Kind::ForceAtOnce => SIZES[0],
        _ => members,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn steps(seed: u64, count: u64) -> Vec<Step> {
        let mut plan = Plan::new(seed, Kind::without_sicknesses());
        let mut members = SIZES[0];
        let mut next = || {
            let step = plan.next(members);
            members = size_after(step.kind, members);
            step
        };
        (0..count).map(|_| next()).collect()
    }

    #[test]
    fn a_seed_decides_every_step() {
        assert_eq!(steps(7, 50), steps(7, 50));
        assert_ne!(steps(7, 50), steps(8, 50));
    }

    #[test]
    fn a_short_test_takes_every_kind_of_step() {
        let drawn: Vec<Step> =
            SHORT_SEEDS.iter().flat_map(|seed| steps(*seed, SHORT_STEPS)).collect();
        let mut missing = Kind::without_sicknesses();
        missing.retain(|kind| drawn.iter().all(|step| step.kind != *kind));
        assert!(missing.is_empty(), "{missing:?}");
    }

    #[test]
    fn a_cluster_grows_before_it_shrinks() {
        let sizes = steps(3, 200).into_iter().filter_map(|step| match step.kind {
            Kind::Grow => Some(5),
            Kind::Shrink | Kind::ForceOneByOne | Kind::ForceAtOnce => Some(3),
            _ => None,
        });
        let mut members = 3;
        for (size, step) in sizes.zip(1..) {
            assert!(size != 5 || members == 3, "it grew twice, by step {step}");
            members = size;
        }
    }
}
