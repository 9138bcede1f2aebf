//! Raw watch streams, each with many watches.
//!
//! Every response of the server is delivered once and in order, classified as a creation, events, progress or an end.
//! The end keeps etcd's error. A stream ends with its endpoint. To continue elsewhere, create the watch again at one
//! revision after the last event that was seen; [`Client::watch`] does this by itself.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use kvd_proto::etcdserverpb::watch_client::WatchClient;
use kvd_proto::etcdserverpb::watch_request::RequestUnion;
use kvd_proto::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status, Streaming};

use crate::balance::Endpoint;
use crate::client::{Call, Client, Login, without_deadline};
use crate::error::{Error, stream_error};
use crate::hub::WatchEnd;

/// Maximum number of queued requests; beyond it, callers wait.
const REQUESTS_MAX: usize = 16;

/// Asks the server to end the stream when it has no leader, instead of falling silent.
const REQUIRE_LEADER: &str = "hasleader";

impl Client {
    /// Opens a stream with its first watch. The first response is that watch's creation. The stream uses the API
    /// directly: it stays with one endpoint, and its keys are those of the whole store, even if this client is
    /// restricted to a prefix.
    ///
    /// The first watch is needed because a server sends nothing on a stream without watches, not even that the stream
    /// is open. If the server refuses that watch because of its token, the client logs in again and opens another stream.
    pub async fn watch_stream(&self, first: WatchCreateRequest) -> Result<WatchStream, Error> {
        let send = |channel, first: Request<WatchCreateRequest>| async move {
            let (requests, queue) = mpsc::channel(REQUESTS_MAX);
            // A separate request, because the deadline applies to opening the stream, not to the watches.
            let mut stream = without_deadline(&first, ReceiverStream::new(queue));
            let first = RequestUnion::CreateRequest(first.into_inner());
            let sent = requests.try_send(WatchRequest { request_union: Some(first) });
            sent.map_err(|_| Status::internal("a new queue has room"))?;
            stream.metadata_mut().insert(REQUIRE_LEADER, MetadataValue::from_static("true"));
            let mut service = WatchClient::new(channel)
                .max_decoding_message_size(self.options().response_bytes_max);
            let mut answers = service.watch(stream).await?.into_inner();
            let first = answers.message().await?;
            let first = first.ok_or_else(|| Status::unavailable("the stream has ended"))?;
            match self.login().and_then(|login| token_refusal(login, &first)) {
                Some(status) => Err(status),
                None => Ok(Response::new((requests, answers, first))),
            }
        };
        let opened = self.call_at(Call::reads("watch_stream"), first, send).await?;
        let ((requests, answers, first), endpoint) = opened;
        Ok(WatchStream {
            endpoint,
            requests,
            answers,
            first: Some(first),
            to_release: VecDeque::new(),
            released: BTreeSet::new(),
        })
    }
}

/// An open stream of watches. Dropping it ends them all.
#[derive(Debug)]
pub struct WatchStream {
    endpoint: Arc<Endpoint>,
    requests: mpsc::Sender<WatchRequest>,
    answers: Streaming<WatchResponse>,
    /// The response that was read when the stream was opened, until it is delivered.
    first: Option<WatchResponse>,
    /// Watches that the server cancelled because of compaction. The server keeps their ids in use until the client
    /// cancels them too, and reports no progress before.
    to_release: VecDeque<i64>,
    /// Ids that the client has released; the server's responses about them are ignored.
    released: BTreeSet<i64>,
}

/// A response about the watches of a stream.
#[derive(Clone, Debug, PartialEq)]
pub enum WatchAnswer {
    /// The oldest unanswered watch request has created a watch, with the id in the message.
    Created(WatchResponse),
    /// Events happened.
    Events(WatchResponse),
    /// The watch has received everything up to the revision in the header. If the id in the message is -1, this is true
    /// for all watches of the stream.
    Progress(WatchResponse),
    /// The watch has ended.
    Ended {
        /// The reason.
        reason: WatchEnd,
        /// The original message. If `created` is set, it answers the oldest unanswered watch request, and the watch
        /// never existed.
        response: WatchResponse,
    },
}

impl WatchStream {
    /// Requests another watch on the stream. Creations are answered in the order of the requests.
    pub async fn create(&self, request: WatchCreateRequest) -> Result<(), Error> {
        self.send(RequestUnion::CreateRequest(request)).await
    }

    /// Cancels a watch. If the watch exists, [`WatchAnswer::Ended`] follows.
    pub async fn cancel(&self, watch_id: i64) -> Result<(), Error> {
        self.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id })).await
    }

    /// Asks for the progress of the watches. The server does not answer while one of them is behind.
    pub async fn request_progress(&self) -> Result<(), Error> {
        self.send(RequestUnion::ProgressRequest(WatchProgressRequest {})).await
    }

    /// The next response; `None` when the server has closed the stream. If the future is dropped before it is done, no
    /// response is lost.
    pub async fn next(&mut self) -> Result<Option<WatchAnswer>, Error> {
        loop {
            self.release();
            let message = match self.first.take() {
                None => self.answers.message().await.map_err(|status| stream_error(&status))?,
                first => first,
            };
            let Some(response) = message else { return Ok(None) };
            if let Some(answer) = self.judge(response) {
                return Ok(Some(answer));
            }
        }
    }

    /// The request queue, to send requests while another task waits for responses.
    pub(super) fn requests(&self) -> mpsc::Sender<WatchRequest> {
        self.requests.clone()
    }

    /// The endpoint of the stream.
    pub(super) fn endpoint(&self) -> &Arc<Endpoint> {
        &self.endpoint
    }

    fn judge(&mut self, response: WatchResponse) -> Option<WatchAnswer> {
        let id = response.watch_id;
        if response.canceled && !response.created && self.released.remove(&id) {
            return None;
        }
        let answer = answer(response);
        if matches!(answer, WatchAnswer::Ended { reason: WatchEnd::Compacted { .. }, .. }) {
            self.to_release.push_back(id);
        }
        Some(answer)
    }

    /// Never waits, because the stream would not be read meanwhile. Releases that do not fit into the queue are retried
    /// at the next response.
    fn release(&mut self) {
        while let Some(&watch_id) = self.to_release.front() {
            let cancel = RequestUnion::CancelRequest(WatchCancelRequest { watch_id });
            match self.requests.try_send(WatchRequest { request_union: Some(cancel) }) {
                Ok(()) => drop(self.released.insert(watch_id)),
                Err(TrySendError::Full(_)) => return,
                // The response stream then ends with the reason.
                Err(TrySendError::Closed(_)) => {}
            }
            self.to_release.pop_front();
        }
    }

    async fn send(&self, request: RequestUnion) -> Result<(), Error> {
        let sent = self.requests.send(WatchRequest { request_union: Some(request) }).await;
        sent.map_err(|_| Error::Unavailable { last: "the watch stream has ended".to_owned() })
    }
}

/// The refusal of a watch as the error of a call, if another login may help.
fn token_refusal(login: &Login, response: &WatchResponse) -> Option<Status> {
    let error = WatchEnd::Refused(response.cancel_reason.clone()).etcd()?;
    login.can_cure(Some(error)).then(|| Status::new(error.code(), error.text()))
}

fn answer(response: WatchResponse) -> WatchAnswer {
    if response.canceled {
        let reason = match (response.compact_revision, response.cancel_reason.as_str()) {
            (0, "") => WatchEnd::Cancelled,
            (0, reason) => WatchEnd::Refused(reason.to_owned()),
            (revision, _) => WatchEnd::Compacted { revision },
        };
        return WatchAnswer::Ended { reason, response };
    }
    if response.created {
        return WatchAnswer::Created(response);
    }
    // A fragment without events occurs only by a server's mistake; progress is never a fragment.
    if response.events.is_empty() && !response.fragment {
        return WatchAnswer::Progress(response);
    }
    WatchAnswer::Events(response)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd_error::EtcdError;

    fn ended(response: WatchResponse) -> WatchEnd {
        match answer(WatchResponse { canceled: true, ..response }) {
            WatchAnswer::Ended { reason, .. } => reason,
            other => panic!("{other:?} is no end"),
        }
    }

    #[test]
    fn an_end_keeps_its_identity() {
        let compacted = ended(WatchResponse { compact_revision: 7, ..Default::default() });
        assert_eq!(compacted, WatchEnd::Compacted { revision: 7 });
        assert_eq!(compacted.to_string(), EtcdError::Compacted.text());
        let denied = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
        let denied = ended(WatchResponse { cancel_reason: denied.into(), ..Default::default() });
        assert_eq!(denied.etcd(), Some(EtcdError::PermissionDenied));
        assert_eq!(ended(WatchResponse::default()), WatchEnd::Cancelled);
    }
}
