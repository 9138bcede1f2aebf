//! Sends the checker's requests with the client library, and tells the checker what a failure means.

use kvd_check::{Outcome, Refusal, Reply, Request, Response};
use kvd_client::proto::etcdserverpb as pb;
use kvd_client::{Client, Error, EtcdError, WatchAnswer};

use crate::convert;

/// The client guarantees that nothing happened, unless its error says that the outcome is unknown.
#[must_use]
pub fn classify(error: &Error) -> Outcome {
    Outcome::Refused(match error {
        Error::Unknown { .. } | Error::AnswerLost { .. } => return Outcome::Unknown,
        Error::Etcd(EtcdError::Compacted) => Refusal::Compacted,
        Error::Etcd(EtcdError::FutureRev) => Refusal::FutureRevision,
        Error::Etcd(EtcdError::LeaseNotFound) => Refusal::LeaseNotFound,
        Error::Etcd(EtcdError::LeaseExist) => Refusal::LeaseExists,
        _ => Refusal::NotProposed,
    })
}

/// Sends a request, and returns its answer.
pub async fn send(client: &Client, request: &Request) -> Result<Outcome, Error> {
    let (header, reply) = match request {
        Request::Range(request) => {
            let answer = client.range(convert::range(request)).await?;
            let reply = Reply::Range(convert::range_reply(&answer));
            (answer.header, reply)
        }
        Request::Put(request) => {
            let answer = client.put_request(convert::put(request)).await?;
            let reply = convert::put_reply(&answer);
            (answer.header, reply)
        }
        Request::DeleteRange(request) => {
            let answer = client.delete_range(convert::delete(request)).await?;
            let reply = convert::delete_reply(&answer);
            (answer.header, reply)
        }
        Request::Txn(request) => {
            let answer = client.txn(convert::txn(request)).await?;
            let reply = convert::txn_reply(&answer);
            let reply = reply.unwrap_or(Reply::Txn { succeeded: false, replies: Vec::new() });
            (answer.header, reply)
        }
        Request::Compact { revision } => {
            let request = pb::CompactionRequest { revision: *revision, physical: true };
            (client.compact(request).await?.header, Reply::Compact)
        }
        Request::LeaseGrant { id, ttl_seconds } => {
            let answer = client.lease_grant(*ttl_seconds, *id).await?;
            (answer.header, Reply::LeaseGrant { ttl_seconds: answer.ttl })
        }
        Request::LeaseRevoke { id } => (client.lease_revoke(*id).await?.header, Reply::LeaseRevoke),
        Request::LeaseKeepAlive { id } => {
            let answer = client.lease_keep_alive_once(*id).await?;
            (answer.header, Reply::LeaseKeepAlive { ttl_seconds: answer.ttl })
        }
    };
    Ok(Outcome::Answered { revision: header.unwrap_or_default().revision, reply })
}

/// A response of a watch, and whether it is the last one. A watch that is cancelled for lack of a leader says nothing
/// about history, so there is no response then.
#[must_use]
pub fn watch_response(answer: WatchAnswer) -> (Option<Response>, bool) {
    let (WatchAnswer::Created(response)
    | WatchAnswer::Events(response)
    | WatchAnswer::Progress(response)
    | WatchAnswer::Ended { response, .. }) = answer;
    let is_told = !response.canceled || response.compact_revision > 0;
    (is_told.then(|| convert::watch_response(0, &response)), response.canceled)
}
