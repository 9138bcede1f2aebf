//! Finds the lines of a member's log that report a problem.

use serde_json::Value;

/// Warnings that only report a slow machine.
const SLOW: [&str; 8] = [
    "the round trip to this member is too long",
    "slow request",
    "apply request took too long",
    "slow fdatasync",
    "this process was paused",
    "this member does not respond",
    "the new cluster waits for a quorum",
    "no leader: this member reaches no quorum",
];

/// Whether a log line reports a problem: a JSON line by its level, any other line if it mentions a panic, as the output
/// of a crashing Go or Rust process does.
pub(super) fn is_alarming(line: &str) -> bool {
    match serde_json::from_str::<Value>(line) {
        Ok(event) => {
            let is_slow = event["msg"]
                .as_str()
                .is_some_and(|said| SLOW.iter().any(|slow| said.starts_with(slow)));
            !is_slow && !matches!(event["level"].as_str(), Some("debug" | "info"))
        }
        Err(_) => line.contains("panic"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_tell_which_lines_alarm() {
        assert!(is_alarming(r#"{"level":"warn","msg":"the disk is full"}"#));
        assert!(!is_alarming(r#"{"level":"warn","msg":"slow fdatasync: 2 s"}"#));
        assert!(is_alarming(r#"{"msg":"a line without a level"}"#));
        assert!(!is_alarming(r#"{"level":"info","msg":"panic is only a word here"}"#));
        assert!(is_alarming("thread 'main' panicked at src/main.rs"));
        assert!(!is_alarming("plain text"));
    }
}
