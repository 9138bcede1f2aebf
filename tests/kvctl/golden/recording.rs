//! Answers of etcd's tools in files, one for each release. A file is a list of these blocks:
//!
//! ```text
//! $ get a --limit 1        the arguments of the case
//! = 0                      the exit code
//! | a                      each line of stdout
//! ~                        only if the last line does not end
//! ! Error: …               each error on stderr
//! ```
//!
//! The answers are masked as [`portable`] says, because another server has other ids, addresses and sizes.

use std::fmt::Write as _;
use std::net::Ipv4Addr;

use anyhow::{Context, Result};

use super::{Answer, Case, Compare};

/// The text of a recording.
pub(super) fn write<'a>(answers: impl Iterator<Item = (&'static Case, &'a Answer)>) -> String {
    let mut text = String::new();
    for (Case(arguments, ..), answer) in answers {
        let code = answer.code.map_or(-1, |code| code);
        let _ = writeln!(text, "$ {arguments}\n= {code}");
        answer.stdout.lines().for_each(|line| text.push_str(&format!("| {line}\n")));
        if !answer.stdout.is_empty() && !answer.stdout.ends_with('\n') {
            text.push_str("~\n");
        }
        answer.errors.iter().for_each(|line| text.push_str(&format!("! {line}\n")));
    }
    text
}

/// The arguments and answers of a recording.
pub(super) fn read(text: &str) -> Result<Vec<(String, Answer)>> {
    let mut answers: Vec<(String, Answer)> = Vec::new();
    for line in text.lines() {
        let (kind, rest) = line.split_at(line.len().min(2));
        if kind.trim_end() == "$" {
            let answer = Answer { stdout: String::new(), errors: Vec::new(), code: None };
            answers.push((rest.to_owned(), answer));
            continue;
        }
        let (_, answer) = answers.last_mut().context("a recording begins with a command")?;
        match kind.trim_end() {
            "=" => answer.code = Some(rest.parse()?),
            "|" => answer.stdout.push_str(&format!("{rest}\n")),
            "~" => drop(answer.stdout.pop()),
            "!" => answer.errors.push(rest.to_owned()),
            _ => anyhow::bail!("not a line of a recording: {line}"),
        }
    }
    Ok(answers)
}

/// Masks everything that depends on the server:
///
/// - the address of the member, numbers of 13 digits or more, and words of 13 to 16 hexadecimal digits: these are ids,
/// - versions, sizes and percentages,
/// - raft's terms and indexes, and all numbers in a status,
/// - blanks and rules in tables, whose width depends on the content; 3.7 also draws them with other characters,
/// - the hash and the size of a snapshot.
///
/// Leaves out what is not compared.
pub(super) fn portable(answer: &mut Answer, case: &Case, address: Ipv4Addr) {
    let Case(arguments, _, compare) = case;
    if matches!(compare, Compare::Code | Compare::Errors) {
        answer.stdout.clear();
    }
    if matches!(compare, Compare::Code | Compare::Stdout) {
        answer.errors.clear();
    }
    let is_status = arguments.contains("endpoint status");
    let is_hash = arguments.contains("snapshot status");
    let mask = |text: &str| {
        let mut text = text.to_owned();
        for (port, name) in [(2379, "CLIENT"), (2380, "PEER")] {
            text = text.replace(&format!("{address}:{port}"), &format!("127.0.0.1:{name}"));
        }
        if is_status || is_hash {
            text = without_sizes(&text).replace("??%", "0%");
        }
        let masked: String = words(&text).map(|word| masked(word, is_status, is_hash)).collect();
        masked_terms(&masked).split('\n').map(squeezed).collect::<Vec<_>>().join("\n")
    };
    answer.stdout = mask(&answer.stdout);
    answer.errors.iter_mut().for_each(|line| *line = mask(line));
}

/// Splits a text into words of letters, digits and points, and single other characters.
fn words(text: &str) -> impl Iterator<Item = &str> {
    let mut rest = text;
    std::iter::from_fn(move || {
        let first = rest.chars().next()?;
        let is_part = |c: char| c.is_ascii_alphanumeric() || c == '.';
        let end = if is_part(first) {
            rest.find(|c| !is_part(c)).unwrap_or(rest.len())
        } else {
            first.len_utf8()
        };
        let (word, after) = rest.split_at(end);
        rest = after;
        Some(word)
    })
}

fn masked(word: &str, is_status: bool, is_hash: bool) -> &str {
    let has_only = |test: fn(&u8) -> bool| word.bytes().all(|byte| test(&byte));
    let is_number = has_only(|byte| byte.is_ascii_digit() || *byte == b'.');
    let points = word.matches('.').count();
    match word {
        _ if is_number && points == 2 => "VERSION",
        _ if is_number && points == 0 && word.len() >= 13 => "ID",
        _ if (13..=16).contains(&word.len()) && has_only(u8::is_ascii_hexdigit) => "ID",
        _ if is_hash && word.len() >= 5 && has_only(u8::is_ascii_hexdigit) => "HASH",
        _ if is_number && is_status => "N",
        word => word,
    }
}

/// Masks sizes for people.
fn without_sizes(text: &str) -> String {
    [" B", " kB", " MB", " GB"].iter().fold(text.to_owned(), |text, unit| {
        let count = text.matches(unit).count();
        let parts = text.split(unit).enumerate();
        let is_number = |c: char| c.is_ascii_digit() || c == '.' || c == '?';
        // The text after the last size stays as it is.
        let before = |(at, part): (usize, &str)| {
            if at < count { part.trim_end_matches(is_number).to_owned() } else { part.to_owned() }
        };
        let parts: Vec<String> = parts.map(before).collect();
        parts.join("SIZE")
    })
}

/// Masks the term that follows the revision in a header.
fn masked_terms(text: &str) -> String {
    let marks = ["\"raft_term\":", "\"RaftTerm\" : ", "1: ID 2: ID 4: "];
    let text = marks.iter().fold(text.to_owned(), |text, mark| after_mark(&text, mark, 0));
    after_mark(&text, "1: ID 2: ID 3: ", " 4: ".len())
}

/// Masks the number after a mark. If `gap` is not 0, masks the number so far behind that one.
fn after_mark(text: &str, mark: &str, gap: usize) -> String {
    let mut masked = String::new();
    let mut rest = text;
    let digits =
        |text: &str| text.find(|c: char| !c.is_ascii_digit() && c != 'N').unwrap_or(text.len());
    while let Some(at) = rest.find(mark) {
        let mut begin = at + mark.len();
        if gap > 0 {
            begin += digits(&rest[begin..]) + gap;
        }
        let Some(number) = rest.get(begin..) else { break };
        masked.push_str(&rest[..begin]);
        masked.push_str("TERM");
        rest = &number[digits(number)..];
    }
    masked + rest
}

/// A line of a table without its width.
fn squeezed(line: &str) -> String {
    match line.chars().next() {
        Some('+' | '┌' | '├' | '└') => "+-+".to_owned(),
        Some('|' | '│') => {
            line.replace('│', "|").split_whitespace().collect::<Vec<_>>().join(" ")
        }
        _ => line.to_owned(),
    }
}

/// Whether kvctl on kvd answers otherwise than this release of etcd, for a reason.
pub(super) fn differs(case: &Case, release: &str) -> bool {
    // The reason, the releases, and the beginnings of the cases' arguments.
    const REASONS: &[(&str, &[&str], &[&str])] = &[
        (
            "3.6 forgets that a changed member is a learner, and looks for a removed one too late",
            &["3.6"],
            &["member update $MEMBER --peer-urls=http://127.0.0.1:6 -w json", "member remove 1234"],
        ),
        (
            "3.7 prints other fields",
            &["3.7"],
            &["endpoint status -w fields", "watch b a -w json", "watch a --rev 2 -w json"],
        ),
        (
            "3.7 ends an empty table earlier",
            &["3.7"],
            &["--endpoints=127.0.0.1:1 --command-timeout=300ms endpoint hashkv -w table"],
        ),
        ("kvctl has the API of 3.6", &["3.7"], &["version", "etcdutl v"]),
    ];
    REASONS.iter().any(|(_, releases, cases)| {
        releases.contains(&release) && cases.iter().any(|begin| case.0.starts_with(begin))
    })
}

/// Whether kvctl answers as etcd's tools only under their names.
pub(super) fn is_only_under_etcds_names(case: &Case) -> bool {
    ["etcdutl", "role list -w fields", "role get r -w fields"]
        .iter()
        .any(|begin| case.0.starts_with(begin))
}
