//! Checks that each file starts with a description, functions are short, and no text mentions unfinished work.

use crate::source::{File, code_only, files, rust_files};

/// The most lines of a function, from its name to its closing brace. A state machine or a table of settings may fill them.
const FUNCTION_LINES_MAX: usize = 120;

#[test]
fn every_file_opens_with_what_it_is() {
    let silent: Vec<String> = rust_files()
        .into_iter()
        .filter(|file| !file.text.trim_start().starts_with("//!"))
        .map(|file| file.path)
        .collect();
    assert!(silent.is_empty(), "these files do not open with `//!`: {silent:#?}");
}

#[test]
fn nothing_is_left_for_later() {
    let marks = ["TO", "FIX", "XX"].iter().zip(["DO", "ME", "X"]);
    let marks: Vec<String> = marks.map(|(one, two)| format!("{one}{two}")).collect();
    let marked = |file: &File| {
        let mut words = file.text.split(|c: char| !c.is_ascii_alphanumeric());
        words.any(|word| marks.iter().any(|mark| mark == word))
    };
    let found: Vec<String> =
        files().into_iter().filter(|file| marked(file)).map(|file| file.path).collect();
    assert!(found.is_empty(), "these files mention unfinished work: {found:#?}");
}

#[test]
fn functions_are_short() {
    let mut wrong = Vec::new();
    for file in rust_files() {
        let long = functions(&code_only(&file.text)).into_iter();
        let long = long.filter(|(_, lines)| *lines > FUNCTION_LINES_MAX);
        wrong.extend(long.map(|(name, lines)| format!("{}: {name} has {lines} lines", file.path)));
    }
    assert!(wrong.is_empty(), "split these functions: {wrong:#?}");
}

/// Each function with a body: its name, and its lines from `fn` to the closing brace. The lines of an inner function
/// count for the outer one too.
fn functions(code: &str) -> Vec<(String, usize)> {
    let mut found = Vec::new();
    for (at, _) in code.match_indices("fn ") {
        let in_word = code[..at].ends_with(|c: char| c.is_alphanumeric() || c == '_');
        let rest = &code[at + 3..];
        let end = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len());
        let body = rest.find(['{', ';']).filter(|at| rest[*at..].starts_with('{'));
        if let Some(body) = body
            && !in_word
            && end > 0
        {
            let length = closing_brace(&rest[body..]);
            let lines = rest[..body + length].matches('\n').count() + 1;
            found.push((rest[..end].to_owned(), lines));
        }
    }
    found
}

/// The position of the brace that closes the first one.
fn closing_brace(code: &str) -> usize {
    let mut depth = 0usize;
    for (at, c) in code.char_indices() {
        match c {
            '{' => depth += 1,
            '}' => depth = depth.saturating_sub(1),
            _ => {}
        }
        if depth == 0 {
            return at;
        }
    }
    code.len()
}

#[test]
fn functions_are_measured() {
    let code = "trait T {\n fn a();\n fn b(&self) {\n }\n}\nfn c() -> fn(u8) {\n if x {\n }\n}";
    assert_eq!(functions(code), [("b".to_owned(), 2), ("c".to_owned(), 4)]);
}
