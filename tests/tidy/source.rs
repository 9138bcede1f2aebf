//! The files of the tree, and Rust code with comments and strings blanked out.

use std::fs;
use std::path::{Path, PathBuf};

/// A file of the tree.
#[derive(Debug)]
pub(crate) struct File {
    /// From the root of the tree, with `/`.
    pub(crate) path: String,
    /// Empty if it is not text.
    pub(crate) text: String,
}

/// The root of the tree.
pub(crate) fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this crate is in tests/tidy")
}

/// All files except those that cargo, npm, git or libFuzzer made.
pub(crate) fn files() -> Vec<File> {
    let root = root();
    let mut found = Vec::new();
    collect(root, &mut found).expect("the tree is readable");
    let mut files: Vec<File> = found
        .into_iter()
        .map(|path| {
            let text = fs::read(&path).map(|bytes| String::from_utf8(bytes).unwrap_or_default());
            let path = path.strip_prefix(root).expect("below the root").display().to_string();
            File { path, text: text.expect("the file is readable") }
        })
        .collect();
    files.sort_by(|one, other| one.path.cmp(&other.path));
    assert!(files.len() > 100, "the tree was not found");
    files
}

/// The Rust files among them, except generated code.
pub(crate) fn rust_files() -> Vec<File> {
    let mut files = files();
    files.retain(|file| Path::new(&file.path).extension().is_some_and(|ext| ext == "rs"));
    files.retain(|file| !file.path.starts_with("proto/src/generated/"));
    files
}

fn collect(folder: &Path, found: &mut Vec<PathBuf>) -> std::io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let made = ["target", "node_modules", ".git", "corpus", "artifacts"];
        if made.iter().any(|made| entry.file_name() == *made) {
            continue;
        }
        if entry.file_type()?.is_dir() {
            collect(&entry.path(), found)?;
        } else {
            found.push(entry.path());
        }
    }
    Ok(())
}

/// The code with a blank for every character of a comment, string or character literal. Line numbers stay the same.
pub(crate) fn code_only(text: &str) -> String {
    let mut code = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let skipped = skipped_at(rest, code.chars().next_back());
        if skipped == 0 {
            code.push(first);
            rest = &rest[first.len_utf8()..];
            continue;
        }
        code.extend(rest[..skipped].chars().map(|c| if c == '\n' { '\n' } else { ' ' }));
        rest = &rest[skipped..];
    }
    code
}

/// The same for a file, without its unit tests.
pub(crate) fn production_code(file: &File) -> String {
    code_only(without_unit_tests(file))
}

/// The text of a file up to its unit tests. Clippy allows no item after them.
pub(crate) fn without_unit_tests(file: &File) -> &str {
    file.text.split("\nmod tests {").next().unwrap_or_default()
}

/// The length of the comment or literal that starts here, or 0.
fn skipped_at(text: &str, before: Option<char>) -> usize {
    if text.starts_with("//") {
        return text.find('\n').unwrap_or(text.len());
    }
    if text.starts_with("/*") {
        return text.find("*/").map_or(text.len(), |end| end + 2);
    }
    let in_word = before.is_some_and(|c| c.is_alphanumeric() || c == '_');
    if !in_word && let Some(raw) = raw_string_at(text.strip_prefix('b').unwrap_or(text)) {
        return raw + usize::from(text.starts_with('b'));
    }
    if let Some(inside) = text.strip_prefix('"') {
        return 1 + quoted(inside, '"');
    }
    if let Some(inside) = text.strip_prefix('\'') {
        return character_at(inside).map_or(0, |length| 1 + length);
    }
    0
}

/// The length of the raw string that starts here.
fn raw_string_at(text: &str) -> Option<usize> {
    let opened = text.strip_prefix('r')?;
    let inside = opened.trim_start_matches('#');
    let signs = opened.len() - inside.len();
    let inside = inside.strip_prefix('"')?;
    let close = format!("\"{}", "#".repeat(signs));
    let end = inside.find(&close).map_or(inside.len(), |at| at + close.len());
    Some(2 + signs + end)
}

/// The length up to the closing quote, which is included.
fn quoted(inside: &str, quote: char) -> usize {
    let mut escaped = false;
    for (at, c) in inside.char_indices() {
        if c == quote && !escaped {
            return at + 1;
        }
        escaped = c == '\\' && !escaped;
    }
    inside.len()
}

/// The length of a character literal after its first quote; `None` for a lifetime.
fn character_at(inside: &str) -> Option<usize> {
    let first = inside.chars().next()?;
    if first == '\\' {
        return Some(quoted(inside, '\''));
    }
    inside[first.len_utf8()..].starts_with('\'').then(|| first.len_utf8() + 1)
}

/// The words of code: identifiers and numbers.
pub(crate) fn words(code: &str) -> impl Iterator<Item = &str> {
    code.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty())
}

#[test]
fn comments_and_strings_are_no_code() {
    let text = "let a = \"fn \\\" {\"; // fn\n/* { */ let b: &'static str = r#\"}\"#; '{' b'}' x";
    let code = code_only(text);
    assert!(!code.contains(['{', '}', '"']), "{code}");
    assert_eq!(words(&code).filter(|word| *word == "fn").count(), 0);
    assert!(code.contains("'static") && code.ends_with(" x"), "{code}");
    assert_eq!(code.lines().count(), 2);
}
