//! How a command fails: etcdctl's exit codes, and one line on stderr.

use std::{fmt, io};

use kvd_client::{Code, Error, EtcdError, WatchEnd, concurrency};
use tokio::task::JoinError;

use crate::compat::quote::escape;

/// The reader of stdout has all that it wants.
const READER_GONE: u8 = 0;
/// Any error of the server or the client.
const ERROR: u8 = 1;
/// The client could not be created.
const BAD_CONNECTION: u8 = 2;
/// The input on stdin is invalid.
const INVALID_INPUT: u8 = 3;
/// The command does not support this output format or consistency.
const BAD_FEATURE: u8 = 4;
/// The server ended the watch, or the snapshot was not saved.
const INTERRUPTED: u8 = 5;
/// Wrong arguments.
const BAD_ARGS: u8 = 128;

/// The default of `--max-request-bytes`.
const REQUEST_BYTES_MAX: u64 = 1_572_864;
/// Bytes that etcd's library for gRPC accepts beyond `--max-request-bytes`.
const GRPC_BYTES_MORE: u64 = 512 << 10;

/// Why a command ended early.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) code: u8,
    /// Printed after `Error: `.
    pub(crate) text: String,
    /// An explanation that etcdctl would not give; printed first.
    pub(crate) detail: Option<String>,
}

impl Failure {
    pub(crate) fn error(text: impl Into<String>) -> Self {
        Self::new(ERROR, text)
    }

    pub(crate) fn bad_connection(text: impl Into<String>) -> Self {
        Self::new(BAD_CONNECTION, text)
    }

    pub(crate) fn invalid_input(text: impl Into<String>) -> Self {
        Self::new(INVALID_INPUT, text)
    }

    pub(crate) fn bad_feature(text: impl Into<String>) -> Self {
        Self::new(BAD_FEATURE, text)
    }

    pub(crate) fn interrupted(text: impl Into<String>) -> Self {
        Self::new(INTERRUPTED, text)
    }

    pub(crate) fn bad_args(text: impl Into<String>) -> Self {
        Self::new(BAD_ARGS, text)
    }

    /// The reader has closed the pipe, as in `kvctl get a z | head`. The command ends without an error message.
    pub(crate) fn reader_gone() -> Self {
        Self::new(READER_GONE, "")
    }

    pub(crate) fn is_reader_gone(&self) -> bool {
        self.code == READER_GONE
    }

    /// An invalid command line ends with exit code 1, as in etcdctl.
    pub(crate) fn from_syntax(error: &clap::Error) -> Self {
        // Without its suggestions, an error has an empty line too many.
        let rendered = error.render().to_string().replace("\n\n\n", "\n\n");
        Self::error(rendered.trim_start_matches("error: ").trim_end())
    }

    /// The failure of a write. If it was too large, gives both sizes.
    pub(crate) fn of_write(error: Error, size: usize) -> Self {
        let limit = match &error {
            Error::Etcd(EtcdError::RequestTooLarge) => Some(REQUEST_BYTES_MAX),
            Error::Refused { code: Code::ResourceExhausted, text } => limit_in(text),
            _ => None,
        };
        let advice = |limit| {
            format!(
                "the request has {size} bytes, and the member accepts about {limit}: split the value, or raise \
                 --max-request-bytes on every member"
            )
        };
        let failure = Self::from(error);
        Self { detail: limit.map(advice).or(failure.detail), ..failure }
    }

    /// Names the status of an error about a message's size, as etcdctl does.
    pub(crate) fn with_status(mut self) -> Self {
        let about_size =
            ["grpc: received message larger than max", "trying to send message larger than max"];
        if about_size.iter().any(|begin| self.text.starts_with(begin)) {
            self.text.insert_str(0, "rpc error: code = ResourceExhausted desc = ");
        }
        self
    }

    /// Adds context before the error text.
    pub(crate) fn within(mut self, what: &str) -> Self {
        self.text = format!("{what} ({})", self.text);
        self
    }

    /// Changes the exit code to that of wrong arguments.
    pub(crate) fn into_bad_args(self) -> Self {
        Self { code: BAD_ARGS, ..self }
    }

    /// Changes the exit code to that of a bad connection. Some commands exit with it after any error,
    /// even if the server answered.
    pub(crate) fn into_bad_connection(self) -> Self {
        Self { code: BAD_CONNECTION, ..self }
    }

    /// Changes the exit code to that of an interrupted operation.
    pub(crate) fn into_interrupted(self) -> Self {
        Self { code: INTERRUPTED, ..self }
    }

    /// Escapes the texts, which may hold those of a server.
    fn on_one_line(self) -> Self {
        let line = |text: String| escape(text.as_bytes(), &[]);
        Self { text: line(self.text), detail: self.detail.map(line), ..self }
    }

    fn new(code: u8, text: impl Into<String>) -> Self {
        Self { code, text: text.into(), detail: None }
    }
}

/// The text, for an error that contains another one.
impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let failure = match error {
            Error::Unavailable { last } if last.ends_with(BUSY.text()) => {
                let detail = "the request was refused until the timeout, because of the load or a rate limit";
                Self { detail: Some(detail.to_owned()), ..Self::error(BUSY.to_string()) }
            }
            // The text is etcdctl's for a cluster that does not answer, because scripts look for it.
            Error::Unavailable { last } => Self {
                detail: Some(format!(
                    "no endpoint answered; the last error was: {last}{}",
                    if lacks_leader(&last) { NO_LEADER } else { "" }
                )),
                ..Self::error("context deadline exceeded")
            },
            Error::Unknown { reason } => Self {
                detail: Some(format!(
                    "the request may or may not have been carried out{}",
                    if lacks_leader(&reason) { NO_LEADER } else { "" }
                )),
                ..Self::error(reason)
            },
            // The port for peers also speaks gRPC.
            Error::Refused { code: Code::Unimplemented, text } if text.is_empty() => Self::error(
                "this port serves no clients: they use that of --listen-client-urls, 2379 by default",
            ),
            Error::InvalidEndpoint { .. }
            | Error::NoEndpoints
            | Error::Etcd(EtcdError::AuthFailed | EtcdError::NoPasswordUser) => {
                Self::bad_connection(error.to_string())
            }
            Error::Etcd(refusal) => Self {
                detail: cure(refusal).map(str::to_owned),
                ..Self::error(refusal.to_string())
            },
            error => Self::error(error.to_string()),
        };
        failure.on_one_line()
    }
}

/// The value of `--max-request-bytes`, from the text `grpc: received message larger than max (SIZE vs. LIMIT)`.
fn limit_in(text: &str) -> Option<u64> {
    let (_, limit) = text
        .strip_suffix(')')?
        .rsplit_once("received message larger than max (")?
        .1
        .split_once(" vs. ")?;
    limit.parse::<u64>().ok()?.checked_sub(GRPC_BYTES_MORE)
}

/// The refusal that the client retries until its timeout, although the members respond.
const BUSY: EtcdError = EtcdError::RequestTooManyRequests;

/// The advice for a cluster whose members answer, but cannot agree.
const NO_LEADER: &str = "; more than half of the voting members must run and reach each other: \
                         `kvctl endpoint status --cluster` shows who answers";

/// Whether an error means that there is no leader, or that it cannot reach a majority.
fn lacks_leader(last: &str) -> bool {
    use EtcdError::{NoLeader, Timeout, TimeoutDueToConnectionLost, TimeoutDueToLeaderFail};
    [NoLeader, Timeout, TimeoutDueToConnectionLost, TimeoutDueToLeaderFail]
        .iter()
        .any(|error| last.contains(error.text()))
        // The client does not send a write to a member whose status has no leader.
        || last.contains("it knows no leader")
}

/// The command or flag that helps after a refusal.
fn cure(refusal: EtcdError) -> Option<&'static str> {
    Some(match refusal {
        EtcdError::PermissionDenied => {
            "no role of the user allows this: `kvctl user get NAME --detail` shows what is allowed, and \
             `kvctl role grant-permission` allows more"
        }
        EtcdError::UserEmpty => "this cluster demands a login: name the user with --user",
        EtcdError::NoSpace => {
            "`kvctl quota list` shows whether the quota of a prefix or a user is full, and `kvctl alarm list` whether \
             the whole database is: delete keys and run `kvctl compaction`; after an alarm, also run \
             `kvctl defrag --cluster` and `kvctl alarm disarm`"
        }
        EtcdError::Corrupt => "the data of a member differs: `kvctl alarm list` names it",
        EtcdError::TooManyOps => "split the transaction, or raise --max-txn-ops on every member",
        _ => return None,
    })
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::error(error.to_string())
    }
}

impl From<JoinError> for Failure {
    fn from(error: JoinError) -> Self {
        Self::error(error.to_string())
    }
}

impl From<WatchEnd> for Failure {
    fn from(end: WatchEnd) -> Self {
        Self::error(end.to_string()).on_one_line()
    }
}

impl From<concurrency::Error> for Failure {
    fn from(error: concurrency::Error) -> Self {
        match error {
            concurrency::Error::Call(error) => error.into(),
            error => Self::error(error.to_string()).on_one_line(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_servers_error_has_one_line() {
        let refused = Error::Refused { code: Code::Internal, text: "a\nOK\x1b[2J".to_owned() };
        let text = Failure::from(refused).text;
        assert!(text.ends_with("a\\nOK\\x1b[2J"), "{text:?}");
    }

    #[test]
    fn a_write_that_is_too_large_names_both_sizes() {
        let text = "grpc: received message larger than max (3145735 vs. 2097152)".to_owned();
        let refused = Error::Refused { code: Code::ResourceExhausted, text };
        for error in [refused, Error::Etcd(EtcdError::RequestTooLarge)] {
            let detail = Failure::of_write(error, 3_145_735).detail.unwrap();
            assert!(detail.contains("3145735") && detail.contains("1572864"), "{detail}");
        }
        assert_eq!(Failure::of_write(Error::Etcd(EtcdError::KeyNotFound), 1).detail, None);
    }
}
