//! Checks that linked pages and quoted messages exist, and that no text cites a numbered rule or a path of one person's machine.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use crate::source::{File, files, root, rust_files, words};

#[test]
fn links_lead_somewhere() {
    let root = root();
    let mut wrong = Vec::new();
    for file in files().iter().filter(|file| file.path.ends_with(".md")) {
        let folder = root.join(&file.path);
        let folder = folder.parent().expect("a file lies in a folder");
        for link in links(&file.text) {
            let (target, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target =
                if target.is_empty() { root.join(&file.path) } else { folder.join(target) };
            let has_anchor = || {
                fs::read_to_string(&target).is_ok_and(|page| anchors(&page).any(|it| it == anchor))
            };
            let is_there = if anchor.is_empty() { target.exists() } else { has_anchor() };
            if !link.contains("://") && !is_there {
                wrong.push(format!("{}: {link}", file.path));
            }
        }
    }
    assert!(wrong.is_empty(), "links to nowhere: {wrong:#?}");
}

#[test]
fn no_loop_of_the_manual_is_endless() {
    for file in files().iter().filter(|file| file.path.starts_with("server/docs/")) {
        for line in file.text.lines().filter(|line| line.contains("; do")) {
            let has = |any: [&str; 2]| words(line).any(|word| any.contains(&word));
            assert!(
                !has(["until", "while"]) || has(["timeout", "SECONDS"]),
                "{}: {line}",
                file.path
            );
        }
    }
}

/// The targets of `[text](target)`.
fn links(text: &str) -> Vec<&str> {
    let targets = text.split("](").skip(1);
    targets.filter_map(|rest| rest.split_once(')').map(|(target, _)| target)).collect()
}

/// The anchors that GitHub gives to the headings of a page.
fn anchors(page: &str) -> impl Iterator<Item = String> {
    page.lines().filter(|line| line.starts_with('#')).map(|line| {
        let heading = line.trim_start_matches(['#', ' ']).to_lowercase().replace(' ', "-");
        heading.replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "")
    })
}

#[test]
fn the_checks_of_the_invariants_exist() {
    let page = include_str!("../../server/ARCHITECTURE.md");
    let section =
        page.split("\n## ").find(|part| part.starts_with("Invariants")).unwrap_or_default();
    let checks: Vec<_> = section.split('`').filter_map(|name| name.split_once("::")).collect();
    assert!(checks.len() > 20, "the table was not found");
    let files = rust_files();
    for (owner, function) in checks {
        let defines = |file: &File| {
            let has_owner =
                file.path.ends_with(&format!("/{owner}.rs")) || file.text.contains(owner);
            has_owner && words(&file.text).any(|word| word == function)
        };
        assert!(files.iter().any(defines), "{owner}::{function} does not exist");
    }
}

/// Operators search the page for the message that they see, so it must change with the code.
#[test]
fn messages_on_the_page_for_troubleshooting_exist() {
    let server = rust_files().into_iter().filter(|file| file.path.starts_with("server/"));
    let code: String = server.map(|file| file.text).collect();
    // A string continues after a backslash at the end of a line.
    let code: String = code.split("\\\n").map(str::trim_start).collect();
    let page = include_str!("../../server/docs/troubleshoot.md");
    let first_cells = page.lines().filter_map(|line| line.strip_prefix("| ")?.split(" | ").next());
    let quoted = first_cells.flat_map(|cell| cell.split('`').skip(1).step_by(2));
    let is_gone = |message: &&str| message.split('…').any(|part| !code.contains(part.trim()));
    let gone: Vec<&str> = quoted.filter(|message| message.contains(' ')).filter(is_gone).collect();
    assert!(gone.is_empty(), "the server has no such message: {gone:#?}");
}

#[test]
fn named_pages_exist() {
    let files = files();
    let name = |path: &str| path.rsplit('/').next().unwrap_or_default().to_owned();
    let pages: BTreeSet<String> = files.iter().map(|file| name(&file.path)).collect();
    let mut gone = Vec::new();
    for file in files.iter().filter(|file| is_text(file)) {
        let words = file.text.split_whitespace().map(bare);
        let named = words.filter(|word| word.ends_with(".md") && !word.contains(['(', '{']));
        let named = named.filter(|word| !pages.contains(&name(word)));
        gone.extend(named.map(|word| format!("{}: {word}", file.path)));
    }
    assert!(gone.is_empty(), "these pages are not in the tree: {gone:#?}");
}

/// Comments give the reason in place, so that readers need not look it up.
#[test]
fn no_rule_is_cited_by_its_number() {
    let mut wrong = Vec::new();
    for file in files().iter().filter(|file| is_text(file)) {
        wrong.extend(citations(&file.text).map(|cited| format!("{}: {cited}", file.path)));
    }
    assert!(wrong.is_empty(), "give the reason instead: {wrong:#?}");
}

/// Code, documents, and transcripts, whose names have no ending; except these checks, whose tests contain bad examples.
fn is_text(file: &File) -> bool {
    let ending = Path::new(&file.path).extension().and_then(|ending| ending.to_str());
    let is_text = matches!(ending, None | Some("rs" | "proto" | "md" | "toml"));
    is_text && !file.path.starts_with("tests/tidy/")
}

/// Each code such as `KV-R12`, `A7` or `10.4` that follows the word for its kind, perhaps on the next line.
fn citations(text: &str) -> impl Iterator<Item = String> {
    let words = text.split_whitespace().filter(|word| !["//", "///", "//!", "#"].contains(word));
    let pairs = words.clone().zip(words.skip(1));
    let cited = pairs.filter(|(kind, code)| {
        let kind = kind.trim_start_matches(|c: char| !c.is_alphabetic()).to_lowercase();
        let one = kind.strip_suffix('s').unwrap_or(&kind);
        let is_kind = ["rule", "hazard", "decision", "invariant"].contains(&one);
        is_kind && is_code(bare(code), kind.ends_with('s'))
    });
    cited.map(|(kind, code)| format!("{kind} {code}"))
}

/// Up to four capitals and a number. After a plural, capitals alone mean a whole table.
fn is_code(word: &str, plural: bool) -> bool {
    let number = word.trim_start_matches(|c: char| c.is_ascii_uppercase() || c == '-');
    let capitals = word.len() - number.len();
    let digits = number.trim_end_matches('a');
    let is_number = digits.chars().all(|c| c.is_ascii_digit() || c == '.');
    capitals <= 4 && is_number && (!digits.is_empty() || plural && capitals > 0)
}

/// A word without the punctuation around it.
fn bare(word: &str) -> &str {
    let word = word.trim_matches(|c: char| !c.is_alphanumeric());
    word.strip_suffix("'s").unwrap_or(word)
}

#[test]
fn no_machine_is_named() {
    // In pieces, so that this file does not name one.
    let places = [["/wo", "rk/"], ["/tmp/tar", "get"], ["/ro", "ot/"], ["/ho", "me/"]];
    let places: Vec<String> = places.iter().map(|parts| parts.concat()).collect();
    let mut wrong = Vec::new();
    for file in files() {
        for (at, line) in file.text.lines().enumerate() {
            if places.iter().any(|place| names(line, place)) {
                wrong.push(format!("{}:{}: {line}", file.path, at + 1));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// Whether an absolute path that starts with `place` is in the line.
fn names(line: &str, place: &str) -> bool {
    let continues = |c: char| c.is_alphanumeric() || "._-/}".contains(c);
    line.match_indices(place).any(|(at, _)| !line[..at].ends_with(continues))
}

#[test]
fn texts_are_searched() {
    assert_eq!(links("see [a](b.md) and [c](d#e)"), ["b.md", "d#e"]);
    assert!(names("in \"/place/x\"", "/place/") && !names("a/place/x", "/place/"));
    let text = "/// As etcd (rule\n/// KV-T8a), rules W; hazard A3.4's. Decision D15, invariant 8, rule 10.4.";
    let found = "(rule KV-T8a),|rules W;|hazard A3.4's.|Decision D15,|invariant 8,|rule 10.4.";
    assert_eq!(citations(text).collect::<Vec<_>>().join("|"), found);
    assert_eq!(citations("The rule holds. A rule, A7. Rules of 3 members. A rule A").count(), 0);
}
