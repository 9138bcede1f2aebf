//! Masks output that differs between runs.

use super::Answer;

/// Masks values that differ between any two runs.
pub(super) fn mask(answer: &mut Answer) {
    // etcdctl prints this since 3.6.
    answer.stdout = without_took(&answer.stdout).replace("added as learner to", "added to");
    answer.errors.iter_mut().for_each(|line| *line = without_took(line));
    const MARKS: [&str; 19] = [
        "\"totalSize\":",
        "\"Size\" : ",
        "etcdctl version: ",
        "etcdutl version: ",
        "\"DBSizeInUse\" : ",
        "Member ",
        "\"TTL\" : ",
        "lease ",
        "\"id\":",
        "\"ttl\":",
        "remaining(",
        "\"ID\":",
        "\"ID\" : ",
        "took = ",
        "\"took\":\"",
        "\"Took\" : ",
        "\"dbSize\":",
        "\"dbSizeInUse\":",
        "\"DBSize\" : ",
    ];
    for mark in MARKS {
        let mut masked = String::new();
        let mut rest = answer.stdout.as_str();
        while let Some(start) = rest.find(mark) {
            let end = start + mark.len();
            let value = after(&rest[start..], mark).unwrap_or_default();
            masked.push_str(&rest[..end]);
            masked.push_str(if value.is_empty() { "" } else { "MASKED" });
            rest = &rest[end + value.len()..];
        }
        answer.stdout = masked + rest;
    }
    // Lease ids in a list.
    let is_lease = |line: &str| line.len() == 16 && line.bytes().all(|c| c.is_ascii_hexdigit());
    let lines = answer.stdout.split('\n');
    let lines: Vec<&str> = lines.map(|line| if is_lease(line) { "MASKED" } else { line }).collect();
    answer.stdout = lines.join("\n");
    // The size of etcd's file depends on how its writes were batched.
    for size in 10..100 {
        answer.stdout = answer.stdout.replace(&format!("{size} kB"), "?? kB");
    }
    answer.stdout = without_percentages(&answer.stdout);
    // Members are sorted by id, and the ids differ.
    answer.stdout = with_sorted(&answer.stdout, "ETCD_INITIAL_CLUSTER=\"", "\"", ",");
    answer.stdout = with_sorted(&answer.stdout, "\"members\":[{", "}]", "},{");
}

/// Masks how much of a small database is free. A number of one digit has another blank before it in tables.
fn without_percentages(text: &str) -> String {
    let count = text.matches('%').count();
    let part = |(at, part): (usize, &str)| {
        let rest = part.trim_end_matches(|c: char| c.is_ascii_digit());
        match part.len() - rest.len() {
            0 => part.to_owned(),
            _ if at == count => part.to_owned(),
            1 => format!(
                "{}??",
                rest.strip_suffix("  ").map_or(rest.to_owned(), |rest| format!("{rest} "))
            ),
            _ => format!("{rest}??"),
        }
    };
    text.split('%').enumerate().map(part).collect::<Vec<_>>().join("%")
}

/// Ids with fewer digits are padded with blanks.
pub(super) fn without_blanks(text: &str) -> String {
    let mut text = text.to_owned();
    for before in ["Member ", "cluster "] {
        while text.contains(&format!("{before} ")) {
            text = text.replace(&format!("{before} "), before);
        }
    }
    text
}

/// The text with the first list between these marks sorted.
fn with_sorted(text: &str, begin: &str, end: &str, separator: &str) -> String {
    let Some((before, rest)) = text.split_once(begin) else { return text.to_owned() };
    let Some((list, after)) = rest.split_once(end) else { return text.to_owned() };
    let mut items: Vec<&str> = list.split(separator).collect();
    items.sort_unstable();
    format!("{before}{begin}{}{end}{after}", items.join(separator))
}

/// Removes the duration of a defragmentation.
fn without_took(text: &str) -> String {
    let line = |line: &str| match line.split_once("]. took ") {
        Some((before, after)) => {
            let (_took, after) = after.split_at(after.find([' ', '\n']).unwrap_or(after.len()));
            format!("{before}]{after}")
        }
        None => line.to_owned(),
    };
    text.split_inclusive('\n').map(line).collect()
}

/// The word after a mark.
pub(super) fn after<'a>(text: &'a str, mark: &str) -> Option<&'a str> {
    let start = text.find(mark)? + mark.len();
    let rest = &text[start..];
    let end = rest.find(|c: char| !(c.is_alphanumeric() || c == '.')).unwrap_or(rest.len());
    (end > 0).then_some(&rest[..end])
}
