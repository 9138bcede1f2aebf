//! The audit log: who was refused what, and who changed users, quotas, members and alarms.
//!
//! These are log events with a target of their own, which `--audit-log` writes to a file. They name keys, but no values,
//! passwords or tokens.

use std::borrow::Cow;
use std::fmt::Debug;

use kvd_core::auth::{Need, of_command};
use kvd_core::command::Command;
use kvd_core::outcome::Rejection;
use kvd_core::range::KeyRange;
use kvd_telemetry::logs::{AUDIT, cut};
use tracing::Level;

use crate::Caller;
use crate::error::RequestError;

/// The most keys that a line names.
const KEYS_MAX: usize = 20;

/// The most bytes of a key or a name in a line. A longer one is cut, so that it does not hide the others.
const WORD_BYTES_MAX: usize = 512;

/// The most bytes of a field.
const FIELD_BYTES_MAX: usize = 2048;

/// A write that is noted once its outcome is known, or when its caller stops waiting.
pub(crate) struct Write<'a> {
    caller: &'a Caller,
    about: String,
    /// Whether each level of the audit log has it: it changes more than keys, or it was refused.
    is_notable: bool,
    outcome: Option<String>,
}

impl<'a> Write<'a> {
    /// `None` if the audit log is not about this write. Of a member's own writes, it has the changes of alarms.
    pub(crate) fn begin(caller: &'a Caller, command: &Command) -> Option<Self> {
        if !tracing::enabled!(target: AUDIT, Level::INFO) {
            return None;
        }
        match command {
            Command::Alarm(change) => Some(Self::change(caller, change)),
            _ if caller.user.actor().is_none() => None,
            Command::Auth(change) => Some(Self::change(caller, change)),
            Command::Quota(change) => Some(Self::change(caller, change)),
            command => {
                let about = shown(&of_command(command, &|_lease| Vec::new()));
                Some(Self { caller, about, is_notable: false, outcome: None })
            }
        }
    }

    /// A change of users, roles, quotas, members or alarms.
    pub(crate) fn change(caller: &'a Caller, change: &impl Debug) -> Self {
        Self { caller, about: format!("{change:?}"), is_notable: true, outcome: None }
    }

    /// Notes the write with its outcome.
    pub(crate) fn end<T>(mut self, result: &Result<T, RequestError>) {
        self.is_notable |= matches!(result, Err(RequestError::Rejected(Rejection::Auth(_))));
        self.outcome =
            Some(result.as_ref().err().map_or_else(|| "done".to_owned(), ToString::to_string));
    }
}

/// A proposal is applied even if its request is cancelled, so a client could otherwise hide a change by disconnecting.
impl Drop for Write<'_> {
    fn drop(&mut self) {
        let outcome = self.outcome.as_deref().unwrap_or("unknown: the request was cancelled");
        if self.is_notable {
            note(self.caller, &self.about, outcome);
        } else if tracing::enabled!(target: AUDIT, Level::DEBUG) {
            let Line { user, address, certificate } = Line::of(self.caller);
            let (call, about, outcome) = (self.caller.call, short(&self.about), short(outcome));
            tracing::debug!(target: AUDIT, %user, address, %certificate, call, %about, %outcome, "write");
        }
    }
}

/// Notes a request that was refused because of what it needs.
pub(crate) fn refused(caller: &Caller, needs: &[Need], why: &str) {
    if tracing::enabled!(target: AUDIT, Level::INFO) {
        note(caller, &shown(needs), why);
    }
}

/// Notes a request: what it was about, and its outcome.
pub fn note(caller: &Caller, about: &str, outcome: &str) {
    let Line { user, address, certificate } = Line::of(caller);
    let (call, about, outcome) = (caller.call, short(about), short(outcome));
    tracing::info!(target: AUDIT, %user, address, %certificate, call, %about, %outcome, "request");
}

/// The fields about the caller, which all lines have.
struct Line<'a> {
    user: Cow<'a, str>,
    address: String,
    certificate: Cow<'a, str>,
}

impl<'a> Line<'a> {
    fn of(caller: &'a Caller) -> Self {
        let client = caller.client.as_deref();
        let address = client.and_then(|client| client.address);
        Self {
            user: short(caller.user.actor().map_or("", |actor| &actor.user)),
            address: address.map(|address| address.to_string()).unwrap_or_default(),
            certificate: short(
                client.and_then(|one| one.common_name.as_deref()).unwrap_or_default(),
            ),
        }
    }
}

fn short(field: &str) -> Cow<'_, str> {
    cut(field, FIELD_BYTES_MAX)
}

fn shown(needs: &[Need]) -> String {
    let mut all: Vec<String> = needs.iter().take(KEYS_MAX).map(one).collect();
    if needs.len() > KEYS_MAX {
        all.push("…".to_owned());
    }
    all.join(", ")
}

fn one(need: &Need) -> String {
    match need {
        Need::User => "any user".to_owned(),
        Need::Root => "root".to_owned(),
        Need::Is(user) => format!("user {}", word(user.as_bytes())),
        Need::Holds(role) => format!("role {}", word(role.as_bytes())),
        Need::Read(range) => format!("read {}", keys(range)),
        Need::Write(range) => format!("write {}", keys(range)),
    }
}

fn keys(range: &KeyRange) -> String {
    match range {
        KeyRange::Key(key) => word(key),
        KeyRange::Between { start, end } => format!("[{}, {})", word(start), word(end)),
        KeyRange::From(start) => format!("from {}", word(start)),
    }
}

/// A key or a name. If it could be taken for the words around it, it has quotes and escapes.
fn word(bytes: &[u8]) -> String {
    let kept = bytes.get(..WORD_BYTES_MAX).unwrap_or(bytes);
    let more = if kept.len() < bytes.len() { "…" } else { "" };
    let is_plain =
        |it: char| it.is_alphanumeric() || it.is_ascii_graphic() && !"\"\\,[)".contains(it);
    match str::from_utf8(kept) {
        Ok(text) if !text.is_empty() && text.chars().all(is_plain) => format!("{text}{more}"),
        _ => format!("\"{}\"{more}", kept.escape_ascii()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_neither_imitates_nor_hides_another() {
        let write = |key: &[u8]| Need::Write(KeyRange::Key(key.to_vec().into()));
        let needs = [write(b"a, write b\"\xff"), write(&[b'k'; 40_000]), write("/é".as_bytes())];
        let long = "k".repeat(WORD_BYTES_MAX);
        assert_eq!(shown(&needs), format!(r#"write "a, write b\"\xff", write {long}…, write /é"#));
    }
}
