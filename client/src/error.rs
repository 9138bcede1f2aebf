//! How a call can fail, classified by what the caller may do next.

use std::io;

use thiserror::Error;
use tonic::{Code, Status};

use crate::etcd_error::EtcdError;

/// Why a call failed.
#[derive(Clone, Debug, Error)]
#[non_exhaustive]
pub enum Error {
    /// This library cannot connect to the endpoint's address.
    #[error("endpoint {endpoint:?}: {reason}")]
    InvalidEndpoint {
        /// The endpoint as the caller wrote it.
        endpoint: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The settings for encryption cannot be used.
    #[error("{reason}")]
    InvalidTls {
        /// The file and what is wrong with it.
        reason: String,
    },
    /// No endpoint was given.
    #[error("no endpoint was given")]
    NoEndpoints,
    /// The server refused the request with one of etcd's standard errors. Nothing was changed.
    #[error("{0}")]
    Etcd(EtcdError),
    /// The server refused the request with another error. Nothing was changed.
    #[error("{text}")]
    Refused {
        /// The gRPC status code.
        code: Code,
        /// The server's error message.
        text: String,
    },
    /// No endpoint accepted the request in time. Nothing was changed, so it is safe to retry.
    #[error("no endpoint answered: {last}")]
    Unavailable {
        /// The failure of the last endpoint that was tried.
        last: String,
    },
    /// The request was executed once, at this revision, but its response is lost: it was too large for the server to
    /// keep for the retry. Occurs only with request ids ([`Client::exactly_once`](crate::Client::exactly_once)).
    #[error("it was done at revision {revision}, but the answer is lost")]
    AnswerLost {
        /// The revision of the store after the request.
        revision: i64,
    },
    /// The request reached a server, or may have, but no response arrived. A write may have happened, may still happen,
    /// or may never happen. Retry it only if executing it twice is harmless. To find out what happened, read the keys.
    #[error("outcome unknown: {reason}")]
    Unknown {
        /// Why no response arrived.
        reason: String,
    },
}

impl Error {
    /// The refusal, if it is one of etcd's standard errors.
    pub fn etcd(&self) -> Option<EtcdError> {
        match self {
            Self::Etcd(error) => Some(*error),
            _ => None,
        }
    }

    /// Whether a write that failed with this error may nevertheless have happened.
    pub fn outcome_is_unknown(&self) -> bool {
        matches!(self, Self::Unknown { .. })
    }
}

/// Whether a failed attempt may have executed the request, and whether another attempt makes sense.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The request was not executed; another attempt is safe and may succeed.
    NotDone,
    /// The request may have been executed.
    MayBeDone,
    /// The request was refused; another attempt would be refused too.
    Refused,
}

/// Classifies the failure of one attempt.
///
/// Only three things prove that nothing happened: the client or its proxy could not send it, the server was shutting
/// down and says that it did not look at the request, or the server says that it proposed nothing. A broken connection
/// proves nothing.
pub(crate) fn judge(status: &Status) -> Verdict {
    if was_not_looked_at(status) || status.message() == kvd_proto::proxy::NOT_SENT {
        return Verdict::NotDone;
    }
    match EtcdError::from_text(status.message()) {
        Some(error) if error.nothing_was_proposed() => Verdict::NotDone,
        Some(error) if error.may_still_happen() => Verdict::MayBeDone,
        Some(_) => Verdict::Refused,
        None => match status.code() {
            // The request needs a value that is lost.
            Code::DataLoss if status.message().starts_with("kvd: ") => Verdict::Refused,
            Code::Unavailable
            | Code::Unknown
            | Code::Internal
            | Code::Cancelled
            | Code::DeadlineExceeded
            | Code::Aborted
            | Code::DataLoss => Verdict::MayBeDone,
            _ => Verdict::Refused,
        },
    }
}

/// Whether a failed read is worth another attempt: yes, unless the server decided to refuse it.
pub(crate) fn is_worth_reading_again(status: &Status) -> bool {
    match judge(status) {
        Verdict::NotDone => true,
        // A server that is shutting down also refuses requests that it had already begun.
        Verdict::Refused => matches!(
            EtcdError::from_text(status.message()),
            Some(EtcdError::WatchCanceled | EtcdError::Canceled | EtcdError::ContextCanceled)
        ),
        // Under the codes Unknown and Internal, errors from the server are decisions about the request. Errors from the
        // transport have a source and no message from a server.
        Verdict::MayBeDone => {
            matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded)
                || std::error::Error::source(status).is_some()
        }
    }
}

/// Converts a status into the refusal that it stands for.
pub(crate) fn refusal(status: &Status) -> Error {
    if let Some(text) = oversized(status) {
        return Error::Refused { code: Code::ResourceExhausted, text };
    }
    EtcdError::from_text(status.message()).map_or_else(
        || Error::Refused { code: status.code(), text: status.message().to_owned() },
        Error::Etcd,
    )
}

/// The error of etcd's client for a response above the client's limit, if that is what tonic reports.
pub(crate) fn oversized(status: &Status) -> Option<String> {
    let sizes = status.message().strip_prefix("Error, decoded message length too large: found ")?;
    let (bytes, bytes_max) = sizes.strip_suffix(" bytes")?.split_once(" bytes, the limit is: ")?;
    Some(format!("grpc: received message larger than max ({bytes} vs. {bytes_max})"))
}

/// Converts the status of a broken stream. A broken stream can be opened elsewhere; a refusal would be repeated.
pub(crate) fn stream_error(status: &Status) -> Error {
    if judge(status) == Verdict::Refused {
        return refusal(status);
    }
    EtcdError::from_text(status.message())
        .map_or_else(|| Error::Unavailable { last: describe(status) }, Error::Etcd)
}

/// A status as one sentence, with its first cause: "…: connection refused (os error 111)".
pub(crate) fn describe(status: &Status) -> String {
    let message = status.message();
    let told = status.metadata().get(kvd_proto::unready::CAUSE).and_then(|it| it.to_str().ok());
    if let Some(cause) = told {
        return format!("{message}: {cause}");
    }
    let text = match causes(status).last().map(ToString::to_string) {
        Some(cause) if !message.contains(&cause) => format!("{message}: {cause}"),
        _ => message.to_owned(),
    };
    // Scripts look for these words as etcdctl prints them.
    text.replace("Connection refused", "connection refused")
}

/// The causes of a status, the nearest first.
fn causes(status: &Status) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(std::error::Error::source(status), |error| error.source())
}

/// Whether no packet came back from the host, not even a refusal.
pub(crate) fn is_unreachable(status: &Status) -> bool {
    let mut failures = causes(status).filter_map(|error| error.downcast_ref::<io::Error>());
    failures.any(|error| {
        use io::ErrorKind::{HostUnreachable, NetworkUnreachable, TimedOut};
        matches!(error.kind(), HostUnreachable | NetworkUnreachable | TimedOut)
    })
}

fn was_not_looked_at(status: &Status) -> bool {
    causes(status).any(|error| {
        error.is::<tonic::ConnectError>()
            // With HTTP/2, hyper cancels only requests that were still in its queue when the connection ended.
            || error.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_canceled)
            || error.downcast_ref::<h2::Error>().is_some_and(is_turned_away)
    })
}

/// Whether the server was closing the connection and did not process this request. In that case, only requests after
/// the last one that the server processes end with this error (RFC 9113, 6.8).
fn is_turned_away(error: &h2::Error) -> bool {
    error.is_go_away() && error.is_remote() && error.reason() == Some(h2::Reason::NO_ERROR)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broken_connection_proves_nothing() {
        let broken = Status::unavailable("error reading a body from connection");
        assert_eq!(judge(&broken), Verdict::MayBeDone);
        assert_eq!(judge(&Status::unknown("transport error")), Verdict::MayBeDone);
    }

    #[test]
    fn a_failed_connection_proves_that_nothing_happened() {
        let refused = tonic::ConnectError("connection refused".into());
        assert_eq!(judge(&Status::from_error(Box::new(refused))), Verdict::NotDone);
    }

    #[test]
    fn a_sick_members_refusal_is_safe_to_repeat_and_names_its_cause() {
        let mut refusal = Status::unavailable(kvd_proto::proxy::NOT_SENT);
        refusal.metadata_mut().insert(kvd_proto::unready::CAUSE, "stalled".parse().unwrap());
        assert_eq!(judge(&refusal), Verdict::NotDone);
        assert_eq!(describe(&refusal), "there is no connection available: stalled");
    }

    #[test]
    fn a_host_that_refuses_is_there() {
        let failed = |kind: io::ErrorKind| {
            let cause = tonic::ConnectError(Box::new(io::Error::from(kind)));
            is_unreachable(&Status::from_error(Box::new(cause)))
        };
        assert!(failed(io::ErrorKind::TimedOut) && failed(io::ErrorKind::HostUnreachable));
        assert!(!failed(io::ErrorKind::ConnectionRefused));
    }

    #[test]
    fn the_servers_words_decide() {
        let verdict = |error: EtcdError| judge(&Status::new(error.code(), error.text()));
        assert_eq!(verdict(EtcdError::RequestTooManyRequests), Verdict::NotDone);
        assert_eq!(verdict(EtcdError::TimeoutDueToLeaderFail), Verdict::MayBeDone);
        assert_eq!(verdict(EtcdError::ContextDeadlineExceeded), Verdict::MayBeDone);
        assert_eq!(verdict(EtcdError::Compacted), Verdict::Refused);
        assert_eq!(verdict(EtcdError::PasswordTooLong), Verdict::Refused);
    }

    #[test]
    fn reads_go_on_unless_the_server_decided() {
        assert!(is_worth_reading_again(&Status::deadline_exceeded("context deadline exceeded")));
        assert!(is_worth_reading_again(&Status::unavailable("etcdserver: leader changed")));
        assert!(!is_worth_reading_again(&Status::unknown("etcdserver: request cancelled")));
        assert!(!is_worth_reading_again(&Status::out_of_range(EtcdError::Compacted.text())));
    }
}
