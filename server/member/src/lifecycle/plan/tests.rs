//! Runs [`plan`] through every combination of facts. Each start must end as the table says, and must be safe.
//!
//! A model executes the steps. It picks a fact only when the plan asks for it, because the plan cannot see it before, so
//! the cases cover the whole product of the facts.

use std::collections::BTreeSet;

use bytes::Bytes;
use kvd_core::command::Membership;
use kvd_core::ids::{ClusterId, Incarnation, Term};
use kvd_proto::peer::HelloReply;
use kvd_storage::datadir::Markers;

use self::Fact::*;
use super::super::error::Misfit;
use super::super::facts::{Flags, Holes, Outdated, RollCall, Search, StateFacts, Survivors, Wait};
use super::*;

/// The first row whose facts all hold gives the end of a start, as the beginning of its `Debug` text.
#[rustfmt::skip]
const TABLE: &[(&[Fact], &str)] = &[
    // etcd's data.
    (&[EtcdUsed, AdoptFlag],                    "Adopt(Elect { takes_used_data: true"),
    (&[EtcdUsed],                               "Lock"),
    (&[EtcdRestored, AdoptFlag],                "Adopt(Elect { takes_used_data: true"),
    (&[EtcdRestored],                           "Adopt(Elect { takes_used_data: false"),
    (&[EtcdHalfMoved],                          "Adopt(CompleteMove"),
    (&[NoEtcd, NoFormat, AdoptFlag],            "Adopt(AwaitOthers"),
    (&[NoEtcd, Format, Voted],                  "Adopt(ResumeElection"),
    (&[NoEtcd, Format, Joining],                "Adopt(BeginLog"),
    (&[NoEtcd],                                 "Lock"),
    // Ids and markers.
    (&[FlagsMisfit],                            "Refuse(Misfit"),
    (&[MarkedRemoved, NotForced],               "Refuse(Removed"),
    (&[AmongOutdated],                          "Refuse(Outdated"),
    // A lost log: the member waits for the others, and then restarts for its repair.
    (&[HolesFilled],                            "Restart"),
    (&[Waits, NoPeers],                         "Refuse(LogLost"),
    (&[Waits, Forced],                          "Refuse(ForcedWithoutLog"),
    (&[TwinResponds],                           "Refuse(Twin"),
    (&[ToldRemoved],                            "Refuse(Removed"),
    (&[DamagedLog],                             "Restart"),
    (&[EmptyLog, NoVote, NoRepair, HasState],   "Restart"),
    (&[EmptyLog, NoVote, NoRepair, Founded],    "Restart"),
    (&[KnownByThisDisk, NoVote],                "Restart"),
    // An empty log.
    (&[EmptyLog, NoRepair, StateNew, Used, OtherFlags], "Refuse(OtherCluster"),
    (&[OtherProtocol],                          "Refuse(Protocol"),
    (&[GreetedAsRemoved],                       "Refuse(Removed"),
    (&[KnownByOtherDisk],                       "Refuse(Bootstrapped"),
    // No usable state.
    (&[Diverged, Forced],                       "Refuse(NoState(Diverged"),
    (&[Diverged, NoPeers],                      "Refuse(NoState(Diverged"),
    (&[Repairing, Searches, Forced],            "Refuse(NoState(LogLost"),
    (&[Repairing, Searches, NoPeers],           "Refuse(NoState(LogLost"),
    (&[OwnStateUnusable, Forced],               "Refuse(NoState"),
    (&[OwnStateUnusable, NoPeers],              "Refuse(NoState"),
    (&[FetchSaysRemoved],                       "Refuse(Removed"),
    // State and log.
    (&[StateSaysRemoved],                       "Refuse(Removed"),
    (&[LogLacksEntry, OwnState, NotForced],     "Restart"),
    // --force-new-cluster.
    (&[Forced, QuorumRuns],                     "Refuse(QuorumRuns"),
    (&[Forced, RefusedBefore],                  "Refuse(RefusedBefore"),
    (&[Forced, NotAMember],                     "Refuse(Removed"),
    (&[Forced, QuorumLost],                     "GoAlone"),
    (&[Forced, EmptyLog, MarkedRemoved],        "Refuse(Removed"),
    // A new member.
    (&[EmptyLog, StateExisting],                "Join"),
    (&[EmptyLog, BrokenStore],                  "Join"),
    (&[EmptyLog, StateNew],                     "Found"),
    // A restart.
    (&[Twin],                                   "Refuse(Twin"),
    (&[CalledAsRemoved],                        "Refuse(Removed"),
    (&[AwaitedDamaged],                         "Refuse(Awaited"),
    (&[Behind],                                 "CatchUp"),
    (&[OldCopy],                                "CatchUp"),
    (&[UpToDate, Awaiting],                     "CatchUp"),
    (&[UpToDate],                               "Resume"),
];

/// The values of the facts. The model picks one of each line.
#[rustfmt::skip]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fact {
    // Flags.
    AdoptFlag, NoAdoptFlag,
    StateNew, StateExisting,
    OwnFlags, OtherFlags,
    // `--force-new-cluster` acts, or else it is absent, repeated, or was dropped since the last start.
    Forced, NotForced,
    NoForceFlag, ForceRepeated, ForceDropped,
    // The data directory.
    NoEtcd, EtcdUsed, EtcdRestored, EtcdHalfMoved,
    Format, NoFormat,
    NoAdoption, Voted, Joining, Joined,
    Empty, Unused, Used,
    Founding, Founded,
    MarkedRemoved, NotMarkedRemoved,
    Diverged, NotDiverged,
    Awaiting, NotAwaiting, AwaitedDamaged,
    Repairing, NoRepair,
    EmptyLog, WholeLog, PurgedLog, DamagedLog, HolesFilled, HoleLeft,
    HasVote, NoVote,
    NoState, BrokenStore, HasState,
    OwnState, ReceivedState,
    BeforeRepair, AfterRepair,
    StateSaysRemoved, StateSaysNothing,
    LogHasEntry, LogLacksEntry,
    OwnStateOpens, OwnStateUnusable,
    // The other members.
    FlagsFit, FlagsMisfit,
    Unknown, KnownByThisDisk, KnownByOtherDisk, GreetedAsRemoved, OtherProtocol,
    // The member waits for a leader, and searches a state, only if the plan says so.
    Waits,
    Searches,
    Peers, NoPeers,
    Commits, TwinResponds, ToldRemoved,
    NewTerm, SameTermFirst, IsLearner,
    SentAtOnce, SentLate,
    FetchSaysRemoved, FetchSucceeds,
    QuorumLost, QuorumRuns, NotAMember,
    RefusedBefore, NeverRefused,
    UpToDate, Behind, OldCopy, Twin, CalledAsRemoved,
    // One of three members runs a release before the previous one, or two do.
    OneOutdated, AmongOutdated,
}

const OWN: Identity =
    Identity { cluster: ClusterId(1), member: MemberId(1), incarnation: Incarnation(7) };

/// The purged index of a purged log, the index of a state, and the end of a log that is not empty.
const PURGED: u64 = 3;
const APPLIED: u64 = 5;
const LAST: u64 = 8;

fn entry(index: u64) -> LogId {
    LogId { term: Term(2), node: MemberId(2), index: Index(index) }
}

/// Enumerates all sequences of picks, like an odometer.
#[derive(Default)]
struct Case {
    /// The position and the number of choices of each pick.
    picks: Vec<(usize, usize)>,
    facts: Vec<Fact>,
}

impl Case {
    fn pick(&mut self, among: &[Fact]) -> Fact {
        if self.facts.len() == self.picks.len() {
            self.picks.push((0, among.len()));
        }
        let fact = among[self.picks[self.facts.len()].0];
        self.facts.push(fact);
        fact
    }

    /// Picks one of two facts, and returns whether it is the first.
    fn is(&mut self, yes: Fact, no: Fact) -> bool {
        self.pick(&[yes, no]) == yes
    }

    fn has(&self, fact: Fact) -> bool {
        self.facts.contains(&fact)
    }

    /// Moves on to the next case, if there is one.
    fn advance(&mut self) -> bool {
        self.facts.clear();
        while let Some((at, choices)) = self.picks.pop() {
            if at + 1 < choices {
                self.picks.push((at + 1, choices));
                return true;
            }
        }
        false
    }
}

#[test]
fn every_combination_of_facts_ends_as_the_table_says() {
    let mut unused: BTreeSet<usize> = (0..TABLE.len()).collect();
    for start in [before_the_lock, after_the_lock] {
        let mut case = Case::default();
        loop {
            let end = format!("{:?}", start(&mut case));
            let row = TABLE.iter().position(|(facts, _)| facts.iter().all(|fact| case.has(*fact)));
            let row = row.unwrap_or_else(|| panic!("no row has {:?}, with {end}", case.facts));
            assert!(end.starts_with(TABLE[row].1), "{:?}: {end}, not {:?}", case.facts, TABLE[row]);
            unused.remove(&row);
            if !case.advance() {
                break;
            }
        }
    }
    let unused: Vec<_> = unused.into_iter().map(|row| TABLE[row]).collect();
    assert!(unused.is_empty(), "no start has {unused:?}");
}

fn pick_flags_and_markers(case: &mut Case) -> Facts {
    let force = if case.is(Forced, NotForced) {
        Forced
    } else {
        case.pick(&[NoForceFlag, ForceRepeated, ForceDropped])
    };
    let flags = Flags {
        joins: case.is(StateExisting, StateNew),
        force_new_cluster: matches!(force, Forced | ForceRepeated),
        revisions_skipped: 0,
        adopts_etcd_data: false,
        described: if case.is(OwnFlags, OtherFlags) { OWN.cluster } else { ClusterId(2) },
    };
    let fetch_from = if case.is(Diverged, NotDiverged) { vec![MemberId(2)] } else { vec![] };
    let awaited = case.pick(&[Awaiting, NotAwaiting, AwaitedDamaged]);
    let markers = Markers {
        forced: matches!(force, ForceRepeated | ForceDropped),
        removed: case.is(MarkedRemoved, NotMarkedRemoved),
        awaited: if awaited == Awaiting { entry(LAST + 1) } else { entry(LAST) },
        awaited_error: (awaited == AwaitedDamaged).then(String::new),
        divergence: Divergence { fetch_from, rebuilds: 1 },
        ..Markers::default()
    };
    Facts::new(flags, markers)
}

fn before_the_lock(case: &mut Case) -> Plan {
    let mut facts = pick_flags_and_markers(case);
    facts.flags.adopts_etcd_data = case.is(AdoptFlag, NoAdoptFlag);
    facts.markers.has_format = case.is(Format, NoFormat);
    facts.markers.etcd = match case.pick(&[NoEtcd, EtcdUsed, EtcdRestored, EtcdHalfMoved]) {
        EtcdUsed => Some(EtcdFiles::Used),
        EtcdRestored => Some(EtcdFiles::Restored),
        EtcdHalfMoved => Some(EtcdFiles::HalfMoved),
        _ => None,
    };
    facts.markers.adoption = match case.pick(&[NoAdoption, Voted, Joining, Joined]) {
        Voted => Some(Adoption::Voted(String::new())),
        Joining => Some(Adoption::Joining(String::new())),
        Joined => Some(Adoption::Joined(String::new())),
        _ => None,
    };
    plan(&facts)
}

/// Executes all steps, and checks the safety of each one.
fn after_the_lock(case: &mut Case) -> Plan {
    let mut facts = pick_flags_and_markers(case);
    facts.is_locked = true;
    let directory = case.pick(&[Empty, Unused, Used]);
    facts.owner = (directory != Empty).then_some(OWN);
    facts.markers.founding =
        directory == Unused || (directory == Used && case.is(Founding, Founded));
    if case.pick(if directory == Used { &[Repairing, NoRepair] } else { &[NoRepair] }) == Repairing
    {
        facts.markers.repair = Some(Repair { entry: entry(APPLIED), is_set_aside: false });
    }
    for _ in 0..30 {
        let step = plan(&facts);
        assert!(is_safe(&step, case, &facts), "{step:?} is not safe after {:?}", case.facts);
        match step {
            Plan::Identify(step) => settle_ids(step, case, &mut facts),
            Plan::Open { .. } => open(case, &mut facts),
            Plan::Learn(question) => learn(&question, case, &mut facts),
            Plan::Mark(Marker::Forced(forced)) => facts.markers.forced = forced,
            Plan::Mark(Marker::ForceRefused(refused)) => facts.markers.force_refused = refused,
            Plan::Mark(Marker::Removed(removed)) => facts.markers.removed = removed,
            Plan::Mark(Marker::Awaited(awaited)) => facts.markers.awaited = awaited,
            Plan::Mark(Marker::Diverged(divergence)) => facts.markers.divergence = divergence,
            Plan::Mark(Marker::Repair(repair)) => facts.markers.repair = repair,
            Plan::EndTerm(ended) => end_term(ended, case, facts.wait.as_mut().unwrap()),
            Plan::BeginLog => {
                let opened = facts.opened.as_mut().unwrap();
                (opened.last, opened.purged) =
                    (Some(facts.state.applied), facts.state.applied.index);
                case.facts
                    .iter_mut()
                    .filter(|fact| **fact == EmptyLog)
                    .for_each(|fact| *fact = PurgedLog);
            }
            Plan::RetryOwnState => {
                facts.search.as_mut().unwrap().tried_own = true;
                if case.is(OwnStateOpens, OwnStateUnusable) {
                    facts.state = pick_state(case, true);
                }
            }
            Plan::Fetch { .. } => {
                let search = facts.search.as_mut().unwrap();
                if search.rounds == 0 && case.is(SentLate, SentAtOnce) {
                    search.rounds = ROUNDS_BEFORE_OWN_STATE;
                } else if case.is(FetchSaysRemoved, FetchSucceeds) {
                    search.is_removed = true;
                } else {
                    facts.state = pick_state(case, true);
                }
            }
            Plan::DropLog => facts.log_fits = Some(true),
            Plan::RaiseVote(_) => facts.roll_call.as_mut().unwrap().missed_vote = None,
            end => return end,
        }
    }
    panic!("the start does not end after {:?}", case.facts)
}

/// The properties that keep acknowledged writes, whatever the table says.
fn is_safe(step: &Plan, case: &Case, facts: &Facts) -> bool {
    let has = |fact| case.has(fact);
    // A member runs only with a right state that its log continues, and never after its removal.
    let may_run = || {
        let purged = facts.opened.as_ref().unwrap().purged;
        let applied = facts.state.applied.index;
        (applied == purged || (applied > purged && facts.log_fits == Some(true)))
            && (!has(Diverged) || has(FetchSucceeds))
            && !facts.state.has_removal
            && !has(Waits)
            && facts.markers.repair.is_none()
            && (!has(Repairing) || applied >= Index(APPLIED))
    };
    // With an empty log, it has asked whether its id is in use.
    let is_new = || has(EmptyLog) && (has(Unknown) || (has(KnownByThisDisk) && has(HasVote)));
    // With entries, it has asked what it missed. It has raised its vote, and the next start knows the awaited entry.
    let is_informed = |electable_from: &LogId| {
        let roll_call = facts.roll_call.as_ref().unwrap();
        let awaited = roll_call.committed.max(roll_call.acknowledged).max(facts.markers.awaited);
        let is_durable = awaited <= roll_call.last.max(facts.markers.awaited);
        *electable_from == awaited && is_durable && roll_call.missed_vote.is_none()
    };
    // Afterwards FORCED says whether this start had the flag.
    let is_settled =
        !facts.markers.removed && facts.markers.forced == facts.flags.force_new_cluster;
    match step {
        // Data is deleted, and the flags name the ids, only if no other member relies on the directory.
        Plan::Identify(Identify::Abandon(_)) => has(Unused),
        Plan::Identify(Identify::Create(_) | Identify::Derive | Identify::Request) => !has(Used),
        Plan::DropLog => {
            has(LogLacksEntry)
                && (!facts.state.is_own || has(Forced))
                && !has(QuorumRuns)
                && !has(RefusedBefore)
                && has(Forced) == facts.survivors.is_some()
        }
        Plan::Refuse(Refusal::QuorumRuns(_)) => facts.markers.force_refused,
        // A log is given up only after an election without the member, and begun anew only with a state from after it.
        Plan::Mark(Marker::Repair(Some(repair))) => {
            has(Commits) && (has(IsLearner) || repair.entry.term > entry(LAST).term)
        }
        Plan::Identify(Identify::SetLogAside(_)) => has(Repairing),
        Plan::BeginLog => has(Repairing) && facts.state.applied.index >= Index(APPLIED),
        // A wrong state is never opened, and only the majority's replaces it.
        Plan::Open { discards_state, .. } => {
            *discards_state == has(Diverged)
                && facts.markers.repair.is_none_or(|it| it.is_set_aside)
        }
        Plan::RetryOwnState => !has(Diverged),
        Plan::Fetch { only, .. } => only.is_some() == has(Diverged) && !has(Forced),
        Plan::Mark(Marker::Diverged(_)) => has(FetchSucceeds),
        Plan::Found => may_run() && is_settled && is_new() && has(StateNew),
        Plan::Join => may_run() && is_settled && is_new(),
        Plan::Resume { electable_from } | Plan::CatchUp { electable_from } => {
            may_run() && is_settled && is_informed(electable_from) && !has(AwaitedDamaged)
        }
        Plan::GoAlone { .. } => may_run() && has(Forced) && has(QuorumLost) && has(NeverRefused),
        _ => true,
    }
}

fn settle_ids(step: Identify, case: &mut Case, facts: &mut Facts) {
    let ids = |cluster_id| Ids { cluster_id, member_id: OWN.member, members: [].into() };
    match step {
        Identify::ReadLog(_) => facts.took_part = Some(case.has(Used)),
        Identify::Keep(owner) | Identify::KeepAndAskMembers(owner) => {
            assert_eq!(matches!(step, Identify::Keep(_)), case.has(StateNew));
            facts.ids = Some(Ok(ids(owner.cluster)));
        }
        Identify::Derive | Identify::Request => {
            assert_eq!(matches!(step, Identify::Derive), case.has(StateNew));
            let fits = case.is(FlagsFit, FlagsMisfit);
            facts.ids = Some(fits.then(|| ids(facts.flags.described)).ok_or(Misfit::NoResponse));
        }
        Identify::Abandon(_) => facts.owner = None,
        Identify::SetLogAside(entry) => {
            facts.markers.repair = Some(Repair { entry, is_set_aside: true });
        }
        Identify::Create(ids) => {
            facts.owner = Some(Identity { cluster: ids.cluster_id, ..OWN });
            facts.markers.founding = true;
            facts.took_part = Some(false);
        }
    }
}

/// The leader hands over. A member with a greater id may follow it in the same term.
fn end_term(ended: LogId, case: &mut Case, wait: &mut Wait) {
    let is_first = wait.first == Some(ended);
    match case.pick(if is_first { &[NewTerm, SameTermFirst, IsLearner] } else { &[NewTerm] }) {
        NewTerm => wait.newest = Some(LogId { term: Term(3), ..entry(LAST + 3) }),
        SameTermFirst => wait.newest = Some(LogId { node: MemberId(3), ..entry(LAST + 2) }),
        _ => wait.is_learner = true,
    }
}

fn pick_state(case: &mut Case, is_replacement: bool) -> StateFacts {
    let is_own = case.is(OwnState, ReceivedState);
    let has_removal = case.is(StateSaysRemoved, StateSaysNothing);
    StateFacts { applied: entry(APPLIED), is_own, has_removal, is_replacement }
}

fn open(case: &mut Case, facts: &mut Facts) {
    // A member that has not taken part has at most the entry that founds its cluster.
    let (logs, stores): (&[Fact], &[Fact]) = match case.has(Used) {
        true => (&[EmptyLog, WholeLog, PurgedLog, DamagedLog], &[NoState, BrokenStore, HasState]),
        false => (&[EmptyLog, WholeLog], &[NoState]),
    };
    let log = case.pick(logs);
    let store = case.pick(if case.has(Diverged) { &[NoState] } else { stores });
    if store == HasState && case.has(Repairing) && case.is(BeforeRepair, AfterRepair) {
        facts.state =
            StateFacts { applied: entry(APPLIED - 1), is_own: true, ..Default::default() };
    } else if store == HasState {
        facts.state = pick_state(case, false);
    }
    facts.unopened = (log == DamagedLog).then(|| Loss::Damaged(String::new()));
    facts.opened = Some(Opened {
        last: (log != EmptyLog).then(|| entry(LAST)),
        purged: Index(if log == PurgedLog { PURGED } else { 0 }),
        has_vote: log != EmptyLog || case.is(HasVote, NoVote),
        checkpoint: (store == HasState).then_some(Index(APPLIED)),
        broken: (store == BrokenStore).then(|| "rotten".to_owned()),
    });
}

/// The number of members. A start that asks twice gets the same answer.
fn pick_size(case: &mut Case) -> u64 {
    let has_peers = case.has(Peers) || (!case.has(NoPeers) && case.is(Peers, NoPeers));
    if has_peers { 3 } else { 1 }
}

fn learn(question: &Question, case: &mut Case, facts: &mut Facts) {
    let members = |count| (1..=count).map(|id| (MemberId(id), Vec::new())).collect();
    if matches!(question, Question::Greetings | Question::Commit | Question::RollCall) {
        let last = if case.is(AmongOutdated, OneOutdated) { 3 } else { 2 };
        facts.outdated = Outdated { found: (2..=last).map(MemberId).collect(), among: 3 };
    }
    match question {
        Question::Greetings => {
            let fact = case.pick(&[
                Unknown,
                KnownByThisDisk,
                KnownByOtherDisk,
                GreetedAsRemoved,
                OtherProtocol,
            ]);
            let harmless = HelloReply { protocol_major: PROTOCOL.0, ..HelloReply::default() };
            let mut reply = harmless;
            match fact {
                KnownByThisDisk => reply.known_incarnation = OWN.incarnation.0,
                KnownByOtherDisk => reply.known_incarnation = OWN.incarnation.0 + 1,
                GreetedAsRemoved => reply.removed = true,
                OtherProtocol => reply.protocol_major += 1,
                _ => {}
            }
            facts.greetings = Some(vec![harmless, reply]);
        }
        Question::Members(_) => {
            case.pick(&[Waits]);
            let members = members(pick_size(case));
            facts.wait = Some(Wait { members, ..Wait::default() });
        }
        Question::Holes => {
            let open = Holes::Open(entry(LAST));
            facts.holes = Some(if case.is(HolesFilled, HoleLeft) { Holes::Filled } else { open });
        }
        Question::Commit => {
            let wait = facts.wait.as_mut().unwrap();
            match case.pick(&[Commits, TwinResponds, ToldRemoved]) {
                Commits => {
                    (wait.first, wait.newest) = (Some(entry(LAST + 1)), Some(entry(LAST + 1)))
                }
                TwinResponds => wait.twin = Some(String::new()),
                _ => wait.is_removed = true,
            }
        }
        Question::Sources(_) => {
            case.pick(&[Searches]);
            let members = members(pick_size(case));
            facts.search = Some(Search { members, ..Search::default() });
        }
        Question::LogFits => facts.log_fits = Some(case.is(LogHasEntry, LogLacksEntry)),
        Question::Survivors => {
            let fact = case.pick(&[QuorumLost, QuorumRuns, NotAMember]);
            facts.markers.force_refused = case.is(RefusedBefore, NeverRefused);
            let voters = vec![(1..=5).map(MemberId).collect()];
            facts.survivors = Some(Survivors {
                membership: Membership { voters, nodes: members(5) },
                running: (2..=if fact == QuorumRuns { 3 } else { 2 }).map(MemberId).collect(),
                peer_urls: (fact != NotAMember).then(Vec::new),
            });
        }
        Question::RollCall => {
            let fact = case.pick(&[UpToDate, Behind, OldCopy, Twin, CalledAsRemoved]);
            let newer_if = |wanted| entry(if fact == wanted { LAST + 2 } else { LAST });
            facts.roll_call = Some(RollCall {
                twin: (fact == Twin).then(String::new),
                is_removed: fact == CalledAsRemoved,
                missed_vote: (fact == OldCopy).then(|| Vote(Bytes::new())),
                committed: newer_if(Behind),
                acknowledged: newer_if(OldCopy),
                last: entry(LAST),
            });
        }
    }
}
