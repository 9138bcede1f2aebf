//! Runs the election with crashes, lost and outdated reports, and etcds that start again, in seeded random orders.

use kvd_etcd_files::Seat;
use kvd_kit::settings::seeds;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

/// A rule that the simulated members break. The test must notice each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mistake {
    /// A crash loses the vote.
    VoteNotDurable,
    /// A member changes its vote although its candidate may still win.
    VotesTwice,
    /// Logs are compared by their length only.
    TermIgnored,
    /// A majority of the members that answer counts as a quorum.
    QuorumTooSmall,
    /// etcd's files stay usable after the vote.
    FilesStay,
}

fn etcd(id: u64, last: Position, voters: &[&[u64]]) -> EtcdMember {
    let seat = |id: &u64| (*id, Seat { id: *id, ..Seat::default() });
    EtcdMember {
        cluster: 1,
        id,
        last,
        committed: Position::default(),
        members: voters.iter().copied().flatten().map(seat).collect(),
        voters: voters.iter().map(|ids| ids.iter().copied().collect()).collect(),
        leaving: Vec::new(),
        snapshot: None,
    }
}

fn at(term: u64, index: u64) -> Position {
    Position { term, index }
}

struct Member {
    report: Report,
    /// The term of each entry.
    log: Vec<u64>,
    joined: Option<Decision>,
    /// Every report that it has ever shown. Any of them may still arrive.
    shown: Vec<Report>,
}

struct World {
    random: StdRng,
    mistake: Option<Mistake>,
    members: Vec<Member>,
    /// The log as far as etcd has acknowledged it.
    acknowledged: Vec<u64>,
    term: u64,
    winners: Vec<Decision>,
}

impl World {
    fn new(seed: u64, mistake: Option<Mistake>) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let ids: Vec<u64> = (0..random.random_range(2..=5)).collect();
        let member = |id: &u64| {
            let report = Report { etcd: etcd(*id, at(0, 0), &[&ids]), stage: Stage::Waits };
            Member { report, log: Vec::new(), joined: None, shown: Vec::new() }
        };
        let members = ids.iter().map(member).collect();
        let mut world =
            Self { random, mistake, members, acknowledged: Vec::new(), term: 0, winners: vec![] };
        (0..4).for_each(|_| world.run_etcd());
        world
    }

    /// One term of Raft among some members that still have etcd's files.
    fn run_etcd(&mut self) {
        let files_stay = self.mistake == Some(Mistake::FilesStay);
        let (count, random) = (self.members.len(), &mut self.random);
        let has_files = |it: &Member| {
            it.joined.is_none() && (files_stay || !matches!(it.report.stage, Stage::Backs(_)))
        };
        let mut running: Vec<&mut Member> =
            self.members.iter_mut().filter(|it| has_files(it) && random.random_bool(0.8)).collect();
        if 2 * running.len() <= count {
            return;
        }
        self.term += 1;
        running.sort_by_key(|it| std::cmp::Reverse((it.log.last().copied(), it.log.len())));
        let mut log = running[0].log.clone();
        log.extend(vec![self.term; random.random_range(1..5)]);
        let reached = random.random_range(1..=running.len());
        for member in &mut running[..reached] {
            member.log.clone_from(&log);
            member.report.etcd.last = at(self.term, log.len() as u64);
            if self.mistake == Some(Mistake::TermIgnored) {
                member.report.etcd.last.term = 0;
            }
        }
        if 2 * reached > count {
            self.acknowledged = log;
        }
    }

    fn crash(&mut self, own: usize) {
        let stage = &mut self.members[own].report.stage;
        if *stage == Stage::Stands || self.mistake == Some(Mistake::VoteNotDurable) {
            *stage = Stage::Waits;
        }
    }

    /// The responses of one round. In an unreliable round, etcds are never seen.
    fn hear(&mut self, own: usize, is_reliable: bool) -> Heard {
        let (mut heard, ids) = (Heard::default(), 0..self.members.len() as u64);
        for (other, member) in self.members.iter_mut().enumerate() {
            if other == own || (!is_reliable && self.random.random_bool(0.4)) {
                continue;
            }
            if member.joined.is_none() {
                member.shown.push(member.report.clone());
            }
            let is_late = !is_reliable && !member.shown.is_empty() && self.random.random_bool(0.3);
            match member.joined {
                _ if is_late => {
                    let old = self.random.random_range(0..member.shown.len());
                    heard.reports.push(member.shown[old].clone());
                }
                None => heard.reports.push(member.report.clone()),
                decision => heard.running.push(Running {
                    cluster: 1,
                    id: other as u64,
                    decision,
                    members: ids.clone().map(|id| (id, Vec::new())).collect(),
                    started: BTreeSet::new(),
                }),
            }
        }
        heard
    }

    fn step(&mut self, own: usize, is_reliable: bool) {
        let heard = self.hear(own, is_reliable);
        let member = &mut self.members[own];
        if member.joined.is_some() {
            return;
        }
        let mut report = member.report.clone();
        match self.mistake {
            Some(Mistake::VotesTwice) => report.stage = Stage::Waits,
            Some(Mistake::QuorumTooSmall) => {
                let present = heard.reports.iter().chain([&member.report]);
                report.etcd.voters = vec![present.map(|it| it.etcd.id).collect()];
            }
            _ => {}
        }
        let stage = &mut member.report.stage;
        match next_step(&report, &heard) {
            Step::Wait(_) if *stage == Stage::Stands => *stage = Stage::Waits,
            Step::Wait(_) | Step::Refuse(_) => {}
            Step::Stand => *stage = Stage::Stands,
            Step::Back(candidate) => *stage = Stage::Backs(candidate),
            Step::Join(decision, _) => member.joined = Some(decision),
            Step::Found => {
                let EtcdMember { id: winner, last, snapshot, .. } = report.etcd;
                member.joined = Some(Decision { winner, last, snapshot, first: last });
                self.winners.extend(member.joined);
            }
        }
    }

    /// Faults, and then quiet rounds.
    fn run(mut self) -> anyhow::Result<()> {
        let count = self.members.len();
        for _ in 0..80 {
            let own = self.random.random_range(0..count);
            match self.random.random_range(0..20) {
                0 => self.run_etcd(),
                1..=3 => self.crash(own),
                _ => self.step(own, false),
            }
        }
        (0..6 * count).for_each(|turn| self.step(turn % count, true));
        anyhow::ensure!(self.winners.len() <= 1, "two clusters: {:?}", self.winners);
        for winner in &self.winners {
            let log = &self.members[usize::try_from(winner.winner)?].log;
            anyhow::ensure!(log.starts_with(&self.acknowledged), "lost writes: {log:?}");
        }
        anyhow::ensure!(self.members.iter().all(|it| it.joined.is_some()), "a member still waits");
        Ok(())
    }
}

#[test]
fn one_cluster_has_every_acknowledged_write() {
    for seed in seeds(2_000) {
        World::new(seed, None).run().unwrap_or_else(|error| panic!("KVD_SEED={seed}: {error}"));
    }
}

#[test]
fn each_broken_rule_is_noticed() {
    for (mistake, harm) in [
        (Mistake::VoteNotDurable, "two clusters"),
        (Mistake::VotesTwice, "two clusters"),
        (Mistake::TermIgnored, "lost writes"),
        (Mistake::QuorumTooSmall, "two clusters"),
        (Mistake::FilesStay, "lost writes"),
    ] {
        let mut errors = (0..20_000).filter_map(|seed| World::new(seed, Some(mistake)).run().err());
        assert!(errors.any(|error| error.to_string().starts_with(harm)), "{mistake:?}");
    }
}

fn report(id: u64, stage: Stage, voters: &[&[u64]]) -> Report {
    Report { etcd: etcd(id, at(2, id), voters), stage }
}

fn with(reports: &[Report]) -> Heard {
    Heard { reports: reports.to_vec(), ..Heard::default() }
}

#[test]
fn a_change_that_may_not_be_committed_needs_both_quorums() {
    for voters in [[&[1, 2, 9][..], &[1, 2, 3, 9]], [&[1, 2, 3, 9], &[1, 2, 9]]] {
        let own = report(9, Stage::Stands, &voters);
        let backers = [1, 2].map(|id| report(id, Stage::Backs(9), &voters[..1]));
        assert_eq!(next_step(&own, &with(&backers[..1])), Step::Wait(Obstacle::Quorum));
        assert_eq!(next_step(&own, &with(&backers)), Step::Found);
    }
}

#[test]
fn a_learner_neither_counts_nor_wins() {
    let mut learner = report(9, Stage::Waits, &[&[1, 2, 3]]);
    learner.etcd.members.insert(9, Seat { id: 9, is_learner: true, ..Seat::default() });
    let [one, two] = [1, 2].map(|id| report(id, Stage::Waits, &[&[1, 2, 3]]));
    let waits = Step::Wait(Obstacle::Quorum);
    assert_eq!(next_step(&two, &with(&[learner.clone()])), waits);
    assert_eq!(next_step(&two, &with(&[one.clone(), learner.clone()])), Step::Stand);
    assert_eq!(next_step(&learner, &with(&[one, two])), waits);
}

#[test]
fn two_copies_of_one_member_do_not_both_go_on() {
    let own = report(1, Stage::Waits, &[&[1]]);
    assert_eq!(next_step(&own, &with(&[])), Step::Found);
    assert_eq!(next_step(&own, &with(std::slice::from_ref(&own))), Step::Wait(Obstacle::Twin(1)));
}

#[test]
fn different_snapshots_do_not_mix() {
    let [mut one, mut two] = [1, 2].map(|id| report(id, Stage::Stands, &[&[1, 2, 3]]));
    (one.etcd.snapshot, two.etcd.snapshot) = (Some(7), Some(7));
    assert_eq!(next_step(&one, &with(&[two.clone()])), Step::Back(2));
    for snapshot in [Some(8), None] {
        two.etcd.snapshot = snapshot;
        assert_eq!(next_step(&one, &with(&[two.clone()])), Step::Wait(Obstacle::OtherData(2)));
    }
}

#[test]
fn a_latecomer_joins_only_if_nothing_is_lost() {
    let decision = Decision { winner: 2, last: at(2, 5), snapshot: None, first: at(9, 9) };
    let members: BTreeMap<u64, Vec<String>> = [1, 2].map(|id| (id, Vec::new())).into();
    let step = |change: fn(&mut EtcdMember, &mut Running)| {
        let mut own = report(1, Stage::Waits, &[&[1, 2, 3]]);
        own.etcd.last = at(3, 9);
        let (decision, members, started) = (Some(decision), members.clone(), [2].into());
        let mut running = Running { cluster: 1, id: 2, decision, members, started };
        change(&mut own.etcd, &mut running);
        next_step(&own, &Heard { running: vec![running], ..Heard::default() })
    };
    assert_eq!(step(|own, _| own.committed = at(2, 5)), Step::Join(decision, members.clone()));
    assert_eq!(step(|own, _| own.committed = at(2, 6)), Step::Wait(Obstacle::Outrun(2)));
    assert_eq!(step(|own, _| own.committed = at(3, 4)), Step::Wait(Obstacle::Outrun(2)));
    assert_eq!(step(|own, _| own.snapshot = Some(7)), Step::Wait(Obstacle::OtherData(2)));
    assert_eq!(step(|_, it| it.decision = None), Step::Wait(Obstacle::OtherData(2)));
    assert_eq!(step(|_, it| it.started.extend([1])), Step::Wait(Obstacle::Started(2)));
    assert_eq!(step(|_, it| it.members.retain(|id, _| *id != 1)), Step::Refuse(Refusal::Removed));
}
