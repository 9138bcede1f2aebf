//! The table of handovers. Member 1 leads; the election timeout is 1 s.

use super::*;

/// A member in a word or a few. Times are in milliseconds; a plain member syncs in 1 ms, and has matched 100 entries.
fn member(words: &str) -> Option<Present> {
    let ms = |text: &str| Duration::from_secs_f64(text.parse::<f64>().unwrap() / 1000.0);
    let (sync, stalled) = (Some(ms("1")), Duration::ZERO);
    let mut disk = DiskHealth { stalled, longest: ms("2"), sync, space: Level::Plenty };
    let (mut fitness, mut matched) = (Fitness::default(), Some(Index(100)));
    let mut round_trip = Duration::ZERO;
    for word in words.split(' ') {
        match word.split_once('=').unwrap_or((word, "")) {
            ("ok" | "unheard" | "learner", _) => {}
            ("down", _) => return None,
            ("silent", _) => matched = None,
            ("matched", index) => matched = Some(Index(index.parse().unwrap())),
            ("sync", time) => (disk.sync, disk.longest) = (Some(ms(time)), ms(time)),
            ("state", time) => (disk.stalled, disk.longest) = (ms(time), ms(time)),
            ("stalled", time) => {
                (disk.stalled, disk.longest, fitness.log_stalled) = (ms(time), ms(time), ms(time));
            }
            ("away", time) => round_trip = ms(time),
            ("waited", time) => disk.longest = ms(time),
            ("low", _) => disk.space = Level::Low,
            ("full", _) => disk.space = Level::Critical,
            ("fenced", _) => fitness.is_fenced = true,
            ("stopping", _) => fitness.is_stopping = true,
            ("avoids", _) => fitness.avoids = true,
            ("probation", _) => fitness.is_on_probation = true,
            ("misses", id) => fitness.cannot_call.extend([MemberId(id.parse().unwrap())]),
            _ => panic!("{word}"),
        }
    }
    fitness.disk = (!words.contains("unheard")).then_some(disk);
    Some(Present { fitness, matched, round_trip })
}

pub(in crate::verdict) fn situation(members: &str) -> Situation {
    let members = || (1..).map(MemberId).zip(members.split(", "));
    Situation {
        own: MemberId(1),
        voters: members().filter(|(_, it)| !it.contains("learner")).map(|(id, _)| id).collect(),
        present: members().filter_map(|(id, words)| Some((id, member(words)?))).collect(),
        timing: Timing::new(100, 1000).at(Duration::ZERO),
    }
}

fn decision(members: &str, wish: Option<Reason>) -> String {
    let text = |it: Choice| format!("{} {} {}", it.to.0, it.reason.name(), it.after.as_millis());
    situation(members).choose(wish).map_or("stays".to_owned(), text)
}

/// The members, and the successor with the reason and the milliseconds that it must last.
const CASES: &[(&str, &str)] = &[
    ("ok, ok, ok", "stays"),
    ("ok, stalled=5000, full", "stays"),
    // A stalled disk.
    ("stalled=249, ok, ok", "stays"),
    ("stalled=250, ok, matched=101", "3 disk_stalled 50"),
    ("stalled=900, stalled=700, stalled=650", "stays"),
    ("stalled=290, waited=300, waited=300", "stays"),
    ("stalled=3000, sync=300, sync=300", "2 disk_stalled 50"),
    ("stalled=300, low, low", "2 disk_stalled 50"),
    ("stalled=300, unheard, unheard", "stays"),
    ("stalled=1000, unheard, unheard", "2 disk_stalled 50"),
    ("stalled=1000, unheard matched=101, ok", "3 disk_stalled 50"),
    // The successor would need the leader's disk for its quorum.
    ("stalled=9000", "stays"),
    ("stalled=9000, ok", "stays"),
    ("stalled=9000, ok, down", "stays"),
    ("state=9000, ok, down", "2 disk_stalled 50"),
    ("stalled=9000, ok, silent", "stays"),
    ("stalled=9000, ok, full", "stays"),
    ("stalled=9000, ok, learner", "stays"),
    ("stalled=9000, ok, stalled=9000", "stays"),
    ("stalled=9000, down, ok, ok, ok", "3 disk_stalled 50"),
    ("full, ok, down", "stays"),
    // A slow disk.
    ("sync=101, ok, ok", "2 disk_slow 2000"),
    ("sync=1, sync=0.1, sync=0.1", "stays"),
    ("sync=9, sync=0.1, sync=0.1", "stays"),
    ("sync=101, sync=100, sync=99", "stays"),
    ("sync=100, sync=11, sync=11", "stays"),
    ("sync=100, sync=100, ok", "3 disk_slow 2000"),
    ("sync=100, ok, down", "2 disk_slow 2000"),
    ("sync=100, low, low", "stays"),
    ("sync=100, unheard, unheard", "stays"),
    ("sync=100, sync=100, sync=100, learner", "stays"),
    // A full disk.
    ("low, ok, ok", "2 disk_full 0"),
    ("full, low, ok", "3 disk_full 0"),
    ("full, low, low", "2 disk_full 0"),
    ("low, low, low", "stays"),
    ("full, full, full", "stays"),
    ("low, sync=100, sync=100", "2 disk_full 0"),
    ("low, unheard, unheard", "stays"),
    // Calls that fail in one direction.
    ("ok, misses=1, misses=1", "2 unreachable 500"),
    ("ok, misses=1, ok", "3 unreachable 500"),
    ("ok, misses=1, unheard", "3 unreachable 500"),
    ("ok, misses=1, misses=1, ok, ok", "4 unreachable 500"),
    ("misses=2, ok, ok", "3 cut_off 500"),
    ("ok, misses=1 misses=3, ok", "stays"),
    ("misses=2, ok, misses=2", "stays"),
    ("misses=2, ok, unheard", "stays"),
    ("ok, misses=1, down", "stays"),
    ("ok, misses=1", "stays"),
    ("ok, ok, ok, learner misses=1", "stays"),
    ("low, misses=1 misses=3, low", "stays"),
    // A member that was sick lately.
    ("sync=100, probation, probation", "stays"),
    ("avoids, probation, down", "stays"),
    ("stalled=300, probation matched=101, ok", "3 disk_stalled 50"),
    ("stalled=300, probation, probation", "2 disk_stalled 1000"),
    // A member that avoids leadership.
    ("avoids, ok, matched=101", "3 avoided 0"),
    ("avoids, unheard, down", "2 avoided 0"),
    ("avoids, avoids, down", "stays"),
    ("avoids, low, sync=100", "stays"),
    ("sync=100, avoids matched=101, ok", "3 disk_slow 2000"),
    ("low, avoids, low", "2 disk_full 0"),
    // A wrong state.
    ("fenced, low, ok", "3 diverged 0"),
    ("fenced, sync=100 probation", "2 diverged 0"),
    ("stalled=300, fenced, stopping", "stays"),
];

#[test]
fn leadership_moves_only_to_a_healthier_voter() {
    for (members, expected) in CASES {
        assert_eq!(decision(members, None), *expected, "{members}");
    }
}

#[test]
fn no_successor_hands_back() {
    for (members, _) in CASES {
        let before = situation(members);
        let Some(choice) = before.choose(None) else { continue };
        let after = Situation { own: choice.to, ..before };
        assert_eq!(after.choose(None), None, "{members}");
    }
}

#[test]
fn a_leader_that_must_leave_takes_the_healthiest_voter() {
    for (members, expected) in [
        ("ok, ok, matched=101", "3 stopping 0"),
        ("ok, sync=100 matched=101, ok", "3 stopping 0"),
        ("ok, avoids, low", "2 stopping 0"),
        ("ok, stalled=900, down", "2 stopping 0"),
        ("ok, stopping, fenced", "stays"),
        ("ok, silent, learner", "stays"),
    ] {
        assert_eq!(decision(members, Some(Reason::Stopping)), expected, "{members}");
    }
}

#[test]
fn only_the_sick_member_is_named() {
    for (members, expected) in [
        ("ok, misses=1, misses=1", ["unreachable", "", ""]),
        ("ok, ok, misses=1 misses=2", ["", "", "cut_off"]),
        ("sync=100, sync=100, sync=100", ["", "", ""]),
        ("sync=100, low, ok", ["disk_slow", "disk_full", ""]),
        ("ok, ok, learner stalled=300", ["", "", "disk_stalled"]),
    ] {
        let situation = situation(members);
        let troubles = [1, 2, 3].map(|id| situation.trouble(MemberId(id)).map_or("", Reason::name));
        assert_eq!(troubles, expected, "{members}");
    }
}

#[test]
fn an_operator_cannot_choose_a_member_that_would_hand_back() {
    for (members, expected) in [
        ("ok, low, ok", Some(Reason::Sick(DiskFull))),
        ("ok, sync=100, ok", Some(Reason::Sick(DiskSlow))),
        ("low, low, low", None),
        ("low, sync=100, low", None),
        ("ok, avoids, ok", None),
        ("ok, probation, ok", None),
        ("ok, unheard, ok", None),
    ] {
        assert_eq!(situation(members).objection_to(MemberId(2)), expected, "{members}");
    }
}
