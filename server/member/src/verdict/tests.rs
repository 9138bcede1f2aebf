//! The table of verdicts. Member 1 judges; the election timeout is 1 s.

use kvd_core::ids::Term;

use super::choice::tests::situation;
use super::*;

/// Each step has its time in milliseconds, the members, member 1's knowledge of the leader, and the verdict.
#[rustfmt::skip]
const STORIES: &[&[(u64, &str, &str, &str)]] = &[
    // A hiccup is waited out, and a sickness sheds its clients.
    &[(0, "stalled=499, ok, ok", "2", "Healthy"), (1, "stalled=500, ok, ok", "2", "Unready(DiskStalled)"),
      (2900, "stalled=3400, ok, ok", "2", "Unready(DiskStalled)"), (3000, "stalled=3500, ok, ok", "2", "Sick(DiskStalled)"),
      (4000, "ok, ok, ok", "2 behind", "Sick(DiskStalled)"), (4100, "ok, ok, ok", "2", "Unready(DiskStalled)"),
      (5000, "ok, ok, ok", "2", "Healthy")],
    &[(0, "stalled=3000, ok, ok", "2", "Unready(DiskStalled)"), (4000, "ok, ok, ok", "2 behind", "Unready(DiskStalled)")],
    &[(0, "full, ok, low", "2", "Unready(DiskFull)"), (3500, "full, ok, low", "2", "Sick(DiskFull)"),
      (3600, "full, full, low", "2", "Unready(DiskFull)"), (4500, "full, full, low", "2", "Healthy")],
    &[(0, "sync=100, ok, ok", "2", "Healthy"), (1, "sync=100, ok, ok", "2 behind", "Sick(DiskSlow)")],
    &[(0, "misses=2, ok, ok", "2", "Healthy"), (1500, "misses=2, ok, ok", "2", "Unready(CutOff)"),
      (3500, "misses=2, ok, ok", "2", "Sick(CutOff)")],
    &[(0, "ok, misses=1, ok", "2", "Healthy"), (9000, "ok, misses=1, ok", "2", "Healthy")],
    // A member refuses only if the others can serve.
    &[(0, "stalled=3400, ok, down", "2", "Healthy"), (100, "stalled=3500, ok, down", "2", "Unready(DiskStalled)")],
    &[(0, "stalled=9000, stalled=8800, ok", "2", "Unready(DiskStalled)")],
    &[(0, "low, ok, ok", "2 behind", "Healthy"), (1, "sync=100 waited=0, ok, ok", "2 behind", "Healthy")],
    // A leader hands over once its reason has lasted.
    &[(0, "stalled=250, ok, ok", "1", "Healthy"), (50, "stalled=300, ok, ok", "1", "Healthy, hands over to 2")],
    &[(0, "low, ok, ok", "2", "Healthy"), (1, "low, ok, ok", "1", "Healthy, hands over to 2")],
    // Voters stand in turn, at the distance of their quorum.
    &[(0, "ok", "lost", "Healthy, stands")],
    &[(0, "ok, ok, down", "lost", "Healthy"), (25, "ok, ok, down", "lost", "Healthy, stands"),
      (74, "ok, ok, down", "lost", "Healthy"), (75, "ok, ok, down", "lost", "Healthy, stands")],
    &[(0, "ok, away=600, down", "lost", "Healthy"), (25, "ok, away=600, down", "lost", "Healthy, stands"),
      (2400, "ok, away=600, down", "lost", "Healthy"), (2401, "ok, away=600, ok", "lost", "Healthy, stands")],
    &[(0, "avoids, ok, down", "lost", "Healthy"), (324, "avoids, ok, down", "lost", "Healthy"),
      (325, "avoids, ok, down", "lost", "Healthy, stands")],
    &[(0, "ok, down, down", "lost", "Healthy"), (9000, "ok, down, down", "lost", "Healthy")],
    &[(0, "fenced, ok, ok", "lost", "Healthy"), (9000, "fenced, ok, ok", "lost", "Healthy")],
    &[(0, "learner, ok, ok", "lost", "Healthy"), (9000, "learner, ok, ok", "lost", "Healthy")],
    &[(0, "stalled=300, ok, ok", "lost", "Healthy"), (9000, "stalled=300, ok, ok", "lost", "Healthy")],
];

#[test]
fn a_member_serves_hands_over_and_stands_by_the_table() {
    for story in STORIES {
        let mut judge = Judge::default();
        for (at_ms, members, leader, expected) in *story {
            let situation = situation(members);
            let reported = leader[..1].parse().ok();
            let reported = reported.map(|id| Leadership { term: Term(1), leader: MemberId(id) });
            let signs = Signs {
                now: Duration::from_millis(*at_ms),
                disk: situation.present[&situation.own].fitness.disk.unwrap(),
                lead: reported.map_or(Lead::None, Lead::Known),
                reported,
                behind: Duration::from_secs(if leader.ends_with("behind") { 4 } else { 0 }),
            };
            let Verdict { condition, hands_over, stands, .. } = judge.next(&situation, &signs);
            let leaves = hands_over.map(|it| format!(", hands over to {}", it.to.0));
            let acts = leaves.unwrap_or_default() + if stands { ", stands" } else { "" };
            assert_eq!(format!("{condition:?}{acts}"), *expected, "at {at_ms} ms of {story:?}");
        }
    }
}
