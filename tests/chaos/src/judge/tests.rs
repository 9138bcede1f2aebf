//! Tests of the judge on small histories. They need no Go.

use std::io::Write;

use super::*;

fn judged_within(text: &str, steps_max: u64) -> Result<Judgement> {
    let mut file = tempfile::NamedTempFile::new()?;
    file.write_all(text.as_bytes())?;
    judge_within(file.path(), None, steps_max)
}

/// Expands entries of the form `process type f value`, separated by `|`. `process do f value` is an invocation with its
/// successful completion.
fn history(short: &str) -> String {
    let expand = |entry: &str| {
        let words: Vec<&str> = entry.trim().splitn(4, ' ').collect();
        let [process, kind, f, value] = words[..] else { panic!("bad entry: {entry}") };
        let line =
            |kind| format!("{{:process {process}, :type :{kind}, :f :{f}, :value {value}}}\n");
        if kind == "do" { line("invoke") + &line("ok") } else { line(kind) }
    };
    short.split('|').map(expand).collect()
}

fn judged(short: &str) -> Judgement {
    judged_within(&history(short), STEPS_MAX).unwrap()
}

/// The texts of the evidence, with `!` before the culprit.
fn shown(judgement: &Judgement) -> Vec<String> {
    let spans = &judgement.evidence.as_ref().unwrap().spans;
    spans
        .iter()
        .map(|span| format!("{}{}", if span.is_culprit { "!" } else { "" }, span.text))
        .collect()
}

#[test]
fn correct_histories_are_valid() {
    for short in [
        "0 do read [1 nil] | 0 do write [1 4] | 1 do cas [1 [4 5]] | 0 do read [1 5]",
        "0 invoke write 1 | 0 info write 1 | 1 do write 2 | 1 do read 2 | 1 do read 1",
        "0 invoke write 1 | 1 invoke cas [1 2] | 2 invoke cas [2 3] | 3 do read 3",
        "0 do write :a | 0 do write \"a\" | 0 do write :a | 0 do read :a | 1 invoke write nil | 0 do read nil",
        "0 do write 1 | 0 invoke cas [1 2] | 0 fail cas [1 2] | 0 do read 1",
        "0 do read [1 #{}] | 0 do add [1 7] | 1 invoke add [1 8] | 0 do read [1 #{7}] | 0 do read [1 [8 7]]",
        "0 do txn [[:r 1 nil] [:append 1 5] [:r 1 [5]] [:w 2 1] [:r 2 1]] | 1 do txn [[:r 1 (5)]]",
        "0 invoke txn [[:append 1 5] [:r 2 nil]] | 1 do txn [[:append 1 6] [:w 2 1]] | 1 do txn [[:r 1 [6 5]]]",
    ] {
        let judgement = judged(short);
        assert_eq!(judgement.kvd_check, Opinion { valid: 1, ..Opinion::default() }, "{short}");
        assert_eq!(judgement.evidence, None);
    }
}

#[test]
fn violations_are_named_and_shrunk() {
    let cases: [(&str, &str, &[&str]); 8] = [
        (
            "0 do write 3 | 0 do cas [3 4] | 1 do read 4 | 0 do write 5 | 1 do read 4 | 1 do write 6",
            "Stale read",
            &["cas from 3 to 4", "write ← 5", "!read → 4"],
        ),
        (
            "0 do write 1 | 0 do write 2 | 0 do write 1 | 0 do write 2 | 1 do read 1",
            "Stale read",
            &["write ← 1", "write ← 2", "!read → 1"],
        ),
        (
            "0 do write 1 | 0 invoke write 2 | 0 fail write 2 | 1 do read 2",
            "Unexplained",
            &["!read → 2"],
        ),
        (
            "0 invoke write 1 | 1 do read 1 | 1 do read nil",
            "No order",
            &["write ← 1 (outcome unknown)", "read → 1", "!read → nil"],
        ),
        (
            "0 do add [1 7] | 0 do add [1 8] | 0 do add [1 9] | 1 do read [1 #{7 9}]",
            "Lost write",
            &["add 1 ← 8", "!read 1 → #{7 9}"],
        ),
        (
            "0 invoke txn [[:append 1 5] [:append 2 6]] | 1 do txn [[:r 1 [5]] [:r 3 nil] [:r 2 []]]",
            "No order",
            &[
                "txn: append 1 ← 5, append 2 ← 6 (outcome unknown)",
                "!txn: read 1 → [5], …, read 2 → []",
            ],
        ),
        (
            "0 invoke txn [[:r 1 nil] [:w 2 1]] | 1 do txn [[:r 2 nil] [:w 1 1]] | 0 ok txn [[:r 1 nil] [:w 2 1]]",
            "No order",
            &["!txn: read 1 → nil, write 2 ← 1", "txn: read 2 → nil, write 1 ← 1"],
        ),
        ("0 do txn [[:w 1 5] [:r 1 nil]]", "No order", &["!txn: write 1 ← 5, read 1 → nil"]),
    ];
    for (short, name, expected) in cases {
        let judgement = judged(short);
        assert_eq!(judgement.kvd_check, Opinion { invalid: 1, ..Opinion::default() }, "{short}");
        assert_eq!(shown(&judgement), expected);
        let text = judgement.evidence.unwrap().text;
        assert!(text.starts_with(name), "{short}: {text}");
    }
}

#[test]
fn the_examples_get_their_verdicts() {
    let valid = judged_within(include_str!("../../histories/valid.edn"), STEPS_MAX).unwrap();
    assert_eq!((valid.operations, valid.kvd_check.valid, valid.evidence), (7, 3, None));
    let stale = judged_within(include_str!("../../histories/stale-read.edn"), STEPS_MAX).unwrap();
    assert_eq!(shown(&stale), ["write 0 ← 4", "write 0 ← 5", "!read 0 → 4"]);
}

#[test]
fn other_layouts_are_read() {
    let text = "\u{feff}; a comment {\r\n(#jepsen.history.Op{:process 0 ; ]\r\n :type :invoke :f :write :value \"}\\\"\"}\r\n\
        #_{:process 9} {:process :nemesis :value {1.5 \\}}} {:process 1 :type :invoke :f :lock}\r\n\
        {:process 0 :type :ok :f :write :value \"}\\\"\"})\r\n";
    let judgement = judged_within(text, STEPS_MAX).unwrap();
    assert_eq!((judgement.operations, judgement.kvd_check.valid), (1, 1));
    assert_eq!(judgement.ignored, BTreeMap::from([("lock".to_owned(), 1)]));
}

#[test]
fn bad_input_is_an_error_with_its_line() {
    let good = history("0 do write 1");
    for (text, expected) in [
        (format!("{good}{{:process 0, :ty"), "line 3: the entry is cut off"),
        (format!("[{good}"), "line 3: the history is cut off"),
        (format!("[{good}] {good}"), "line 3: text follows"),
        (format!("{good}hello"), "line 3: expected an EDN map"),
        (format!("{good}{{:process 0 :type}}"), "line 3: invalid EDN"),
        (format!("{good}{{:process [0)}}"), "line 3: invalid EDN"),
        (format!("{{:value {}", "[".repeat(500)), "line 1: the entry has more than"),
        (history("0 ok read 1"), "line 1: process 0 has no invocation"),
        (history("0 done read 1"), "line 1: unknown `:type"),
        (history("0 invoke read nil | 0 invoke read nil"), "line 2: process 0 has not completed"),
        (history("0 invoke write 1 | 0 ok write 2"), "line 2: the completion does not match"),
        (history("0 invoke read nil | 0 ok get 2"), "line 2: the completion does not match"),
        (history("0 do write [1 2] | 0 do read nil"), "line 3: ambiguous"),
        (history("0 do write [1 2] | 0 do add [1 2]"), "line 3: key 1 is used as"),
        (history("0 do add [1 2] | 0 do read [1 2]"), "line 4: the result of the read"),
        (history("0 do txn [[:x 1 2]]"), "line 1: unknown micro-operation"),
    ] {
        let error = format!("{:#}", judged_within(&text, STEPS_MAX).unwrap_err());
        assert!(error.starts_with(expected), "{text}: {error}");
    }
}

#[test]
fn a_search_that_reaches_its_limit_is_undecided() {
    let judgement =
        judged_within(&history("0 do write 1 | 0 do write 2 | 0 do read 1"), 1).unwrap();
    assert_eq!(judgement.kvd_check, Opinion { undecided: 1, ..Opinion::default() });
}

#[test]
fn unknown_writes_do_not_slow_the_search() {
    let unknown: String = (1..100).map(|n| format!("{n} invoke write {n} |")).collect();
    let text = history(&format!("{unknown} 0 do write 0 | 0 do read nil"));
    assert_eq!(judged_within(&text, 100).unwrap().kvd_check.invalid, 1);
}
