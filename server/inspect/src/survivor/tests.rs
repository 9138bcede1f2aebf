//! The table of choices.

use kvd_core::lineage::{Cause, HistoryId};

use super::*;

fn id(text: &str) -> LogId {
    let [term, leader, index] = Vec::from_iter(text.split('/').flat_map(str::parse))[..] else {
        panic!("{text}")
    };
    log_id(Entry { term, leader, index, hash: None })
}

/// The last entry, and then each difference from a voter of history 1 that knows the mark 1 of member 1.
fn survivor((at, text): (usize, &str)) -> Survivor {
    let mut words = text.split(' ');
    let mut it = Survivor {
        name: at.to_string(),
        kind: Kind::Voter,
        cluster: Some(ClusterId(1)),
        member: MemberId(at as u64 + 1),
        lineage: Lineage::default().named(HistoryId(1)),
        marks: [(MemberId(1), 1)].into(),
        last: id(words.next().unwrap()),
        ..Survivor::default()
    };
    for word in words {
        match word.split_once('=').unwrap_or((word, "")) {
            ("learner", _) => it.kind = Kind::Learner,
            ("stopped", _) => it.kind = Kind::Directory,
            ("backup", _) => (it.kind, it.cluster, it.committed) = (Kind::Backup, None, it.last),
            ("committed", _) => it.committed = it.last,
            ("elsewhere", _) => it.cluster = Some(ClusterId(2)),
            ("unnamed", _) => it.lineage = Lineage::default(),
            ("renamed", _) => it.lineage = Lineage::default().named(HistoryId(2)),
            ("unused", _) => it.marks.clear(),
            ("replaced", _) => it.marks = [(MemberId(9), 9)].into(),
            ("twin", _) => it.marks = [(MemberId(1), 2)].into(),
            ("alone", _) => it.removed = [MemberId(2)].into(),
            ("restored", after) => it.lineage = it.lineage.child(Cause::Restore, id(after)),
            ("recovered", after) => {
                it.lineage = it
                    .lineage
                    .child(Cause::Recovery, id(after))
                    .named(HistoryId(at.try_into().unwrap()));
            }
            ("has", entry) => it.entries.extend([(id(entry), Some(1))]),
            ("other", entry) => it.entries.extend([(id(entry), Some(2))]),
            ("hides", entry) => it.entries.extend([(id(entry), None)]),
            ("state", entry) => it.states.extend([(id(entry), at as u64)]),
            _ => panic!("{word}"),
        }
    }
    it
}

/// The survivors, the best one first; and the reason why the last one is a rival, if it is one.
const TABLE: &[(&str, &str)] = &[
    ("3/1/8, 3/1/7, 2/1/20", ""),
    ("3/2/8, 3/1/20", ""),
    ("3/1/9 learner, 3/1/8", ""),
    ("3/1/9 stopped, 3/1/8", ""),
    ("3/0/9 backup, 3/1/8", ""),
    ("3/1/8, 3/1/8 learner, 3/1/8 stopped, 3/0/8 backup", ""),
    ("4/1/8, 3/0/9 backup", "lacks the committed entry 9"),
    ("4/1/20 has=4/1/9, 3/1/9 committed", "lacks the committed entry 9"),
    ("4/1/20, 4/1/9, 3/1/9 committed", "lacks the committed entry 9"),
    ("3/1/9, 3/1/8 elsewhere", "different clusters"),
    ("3/1/9, 3/1/8 twin", "restored twice"),
    ("3/1/9 unnamed, 3/1/8 twin unnamed", "restored twice"),
    ("3/1/9, 0/1/1 twin", ""),
    ("3/1/9, 3/1/8 renamed", ""),
    ("3/1/9, 3/1/8 replaced", ""),
    ("3/1/9, 3/1/8 replaced renamed", "history 00000002, the other history 00000001"),
    ("3/1/9, 3/1/8 replaced unnamed", "nothing shows"),
    ("3/1/9 has=3/1/8, 3/1/8 replaced unnamed has=3/1/8", ""),
    ("9/0/99 restored=3/0/5 unused, 3/1/8", "a restore after entry 5 of history 00000001"),
    ("9/0/99 unnamed unused, 3/1/8 unnamed", "nothing shows"),
    ("10/1/101 restored=3/0/5, 9/0/99 restored=3/0/5 unused", ""),
    ("4/1/30 recovered=3/1/8 alone, 3/1/8", ""),
    ("4/1/30 recovered=3/1/8, 3/1/9", "after log entry 8"),
    ("5/2/40, 4/1/30 recovered=3/1/8", "after log entry 8"),
    ("4/1/30 recovered=3/1/8, 4/1/20 recovered=3/1/8", "after log entry 8"),
    ("4/1/30 unnamed alone, 3/1/9 unnamed committed", "perhaps by force"),
    ("4/1/30 unnamed alone has=3/1/9, 3/1/9 unnamed committed", ""),
    ("3/1/9 has=3/1/7, 3/1/8 other=3/1/7", "log entry 7 differs"),
    ("3/1/9 has=3/1/7, 3/1/8 hides=3/1/7", ""),
    ("3/1/9 state=3/1/7, 3/1/8 state=3/1/7", "states after log entry 7 differ"),
];

#[test]
fn each_set_of_survivors_has_its_choice_in_any_order() {
    for (case, reason) in TABLE {
        let mut all = Vec::from_iter(case.split(", ").enumerate().map(survivor));
        for _ in 0..all.len() {
            all.rotate_left(1);
            let Choice { best, rivals } = choose(&all).unwrap();
            let said = String::from_iter(rivals.iter().map(|rival| rival.describe(&all)));
            let is_last = said.starts_with(&(all.len() - 1).to_string());
            assert_eq!(
                (&*all[best].name, rivals.len()),
                ("0", reason.len().min(1)),
                "{case}: {said}"
            );
            assert!(said.is_empty() || is_last && said.contains(reason), "{case}: {said}");
        }
    }
}
