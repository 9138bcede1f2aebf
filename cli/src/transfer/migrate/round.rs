//! A round: changes that are sent to the new cluster together, so that they share its syncs.
//!
//! A change that overtakes the one before it fails, and so do all later ones. So a round copies its first changes, and
//! the next round begins with the rest.

use kvd_client::proto::etcdserverpb::{ResponseHeader, TxnRequest, TxnResponse};
use kvd_client::{Client, Code, Error, EtcdError};
use tokio::task::JoinSet;

use super::change::Change;
use super::side::revision_of;

/// Maximum number of transactions in a round; a session of kvd allows so many open requests.
pub(super) const CHANGES_MAX: usize = 128;
/// Maximum number of changes in one import; a member passes so many to its leader together.
pub(super) const IMPORTED_MAX: usize = 1024;
/// The smallest window. etcd executes about the first 40 % of a round in order, and a round waits for two syncs, so a small
/// window would be slower than single requests.
pub(super) const WINDOW_MIN: usize = 16;
/// Bytes after which a round takes no further change.
const BYTES_MAX: usize = 1 << 20;
/// Bytes of a frame of HTTP/2. The frames of all requests take turns, so a request with fewer frames arrives first.
const FRAME_BYTES: usize = 16 << 10;

/// Bytes that a server may add to a request before it compares its size with the limit.
const HEADER_BYTES: usize = 4 << 10;

/// The fate of one change.
#[derive(Debug)]
pub(super) enum Fate {
    /// It was made, and got this revision.
    Made(i64),
    /// It came too early or too late, or the keys are not as expected.
    Misplaced,
    /// The new cluster lacks one of its leases.
    LacksLease,
    /// It may have been made.
    Unknown,
    /// The new cluster will not take it.
    Refused(Error),
}

impl Fate {
    pub(super) fn of_transaction(answer: Result<TxnResponse, Error>) -> Self {
        match answer {
            Ok(answer) if !answer.succeeded => Self::Misplaced,
            answer => Self::of(answer.map(|answer| answer.header)),
        }
    }

    /// Takes the header of the response.
    pub(super) fn of(answer: Result<Option<ResponseHeader>, Error>) -> Self {
        match answer {
            Ok(header) => Self::Made(revision_of(header.as_ref())),
            Err(Error::Etcd(EtcdError::FutureRev | EtcdError::Compacted)) => Self::Misplaced,
            Err(Error::Etcd(EtcdError::LeaseNotFound)) => Self::LacksLease,
            Err(
                Error::Unavailable { .. }
                | Error::Unknown { .. }
                | Error::AnswerLost { .. }
                | Error::Etcd(EtcdError::RequestTooManyRequests),
            ) => Self::Unknown,
            Err(error) => Self::Refused(error),
        }
    }
}

/// The limit on the bytes of a message, if this error says that one was larger.
pub(super) fn message_limit(error: &Error) -> Option<usize> {
    let Error::Refused { code: Code::ResourceExhausted, text } = error else { return None };
    text.rsplit_once(" vs. ")?.1.strip_suffix(')')?.parse().ok()
}

pub(super) fn is_too_large(error: &Error) -> bool {
    error.etcd() == Some(EtcdError::RequestTooLarge) || message_limit(error).is_some()
}

/// The remedy after the new cluster has refused a request of so many bytes.
pub(super) fn remedy(error: &Error, bytes: usize) -> String {
    match error.etcd() {
        _ if is_too_large(error) => {
            let needed = (bytes + HEADER_BYTES).next_multiple_of(1 << 20);
            format!("restart the new members with --max-request-bytes={needed}")
        }
        Some(EtcdError::TooManyOps) => {
            "restart the new members with twice the --max-txn-ops of the old ones".to_owned()
        }
        Some(EtcdError::NoSpace) => {
            "raise --quota-backend-bytes of the new members or give them more disk space, run `kvctl alarm disarm` there"
                .to_owned()
        }
        _ => "remove that cause".to_owned(),
    }
}

/// Number of these changes that make the next round, up to `window`. One that is not plain is alone, because its steps
/// depend on the keys before it. Unless they are `imported`, each is a request of its own.
pub(super) fn length(waiting: &[Change], window: usize, imported: bool) -> usize {
    let (mut bytes, mut frames_before) = (0, 0);
    for (at, change) in waiting.iter().enumerate() {
        let frames = if imported { 0 } else { change.bytes() / FRAME_BYTES };
        if !change.is_plain() {
            return at.max(1);
        }
        if at >= window || bytes > BYTES_MAX || frames < frames_before {
            return at;
        }
        (bytes, frames_before) = (bytes + change.bytes(), frames);
    }
    waiting.len()
}

/// The window after a round in which so many changes were sent and made.
pub(super) fn next_window(window: usize, sent: usize, made: usize) -> usize {
    let next = if made == sent { window.max(2 * made) } else { window.midpoint(2 * made) };
    next.clamp(WINDOW_MIN, CHANGES_MAX)
}

/// Sends transactions in order, and returns their fates.
pub(super) async fn send(client: &Client, requests: Vec<TxnRequest>) -> Vec<Fate> {
    // The tasks of this thread begin in order, so the requests leave in order.
    let mut answers = JoinSet::new();
    for (at, request) in requests.into_iter().enumerate() {
        let client = client.clone();
        answers.spawn(async move { (at, Fate::of_transaction(client.txn(request).await)) });
    }
    let mut fates = answers.join_all().await;
    fates.sort_by_key(|(at, _)| *at);
    fates.into_iter().map(|(_, fate)| fate).collect()
}

#[cfg(test)]
mod tests {
    use kvd_client::proto::mvccpb::{Event, KeyValue};

    use super::*;

    fn puts(sizes: &[usize]) -> Vec<Change> {
        let events = sizes.iter().zip(2..).map(|(size, mod_revision)| {
            let kv = KeyValue { value: vec![0; *size].into(), mod_revision, ..Default::default() };
            Event { kv: Some(kv), ..Default::default() }
        });
        Change::split(events.collect())
    }

    #[test]
    fn a_round_ends_at_its_limits_and_before_a_change_that_would_overtake() {
        assert_eq!(length(&puts(&[1; 9]), 4, false), 4);
        assert_eq!(length(&puts(&[1; 3]), 4, false), 3);
        let mixed = puts(&[9, 1, FRAME_BYTES, FRAME_BYTES, 1]);
        assert_eq!([false, true].map(|imported| length(&mixed, 9, imported)), [4, 5]);
        assert_eq!(length(&puts(&[BYTES_MAX; 2]), 9, true), 1);
    }

    #[test]
    fn the_window_follows_the_changes_that_stay_in_order() {
        assert_eq!(next_window(32, 32, 32), 64);
        assert_eq!(next_window(32, 1, 1), 32, "only one change was waiting");
        assert_eq!(next_window(CHANGES_MAX, CHANGES_MAX, CHANGES_MAX), CHANGES_MAX);
        assert!(next_window(64, 64, 2) < 64);
        assert_eq!(next_window(WINDOW_MIN, WINDOW_MIN, 0), WINDOW_MIN);
    }
}
