//! Sends watch responses: a head, and events that were encoded once for all watchers.
//!
//! The generated service would encode every event for every watcher, and keep a buffer of the size of the largest one
//! for each stream. So this method is written by hand, with the same path and messages.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::{Future, ready};
use std::ops::Range;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::stream::{self, Empty};
use futures_util::{FutureExt as _, Stream as _};
use http::{HeaderMap, Request};
use http_body::Frame;
use kvd_member::budget::holding;
use kvd_member::watch::Batch;
use kvd_proto::{Codec, etcdserverpb as pb};
use prost::Message as _;
use tonic::body::Body;
use tonic::server::{Grpc, NamedService, StreamingService};
use tonic::{Response, Status, Streaming};
use tower::Service;

use super::messages::prefix;
use crate::service::watch::{WatchResponses, WatchService};

/// Responses that are ready are sent together up to this size, unless one is larger.
const BYTES_TOGETHER: usize = 32 << 10;

/// An event of at least this size is sent without copying it.
const SHARED_BYTES_MIN: usize = 8 << 10;

/// One message to the client.
#[derive(Debug)]
pub(crate) struct Outgoing {
    /// The response without its events.
    pub(crate) head: pb::WatchResponse,
    /// The batch of events, and which of them the message contains.
    pub(crate) events: Option<(Arc<Batch>, Range<usize>)>,
}

/// The service `etcdserverpb.Watch`.
#[derive(Clone)]
pub(crate) struct WatchServer {
    service: Arc<WatchService>,
    received_bytes_max: usize,
}

impl WatchServer {
    pub(crate) fn new(service: WatchService, received_bytes_max: usize) -> Self {
        Self { service: Arc::new(service), received_bytes_max }
    }
}

impl NamedService for WatchServer {
    const NAME: &'static str = "etcdserverpb.Watch";
}

type Answer<T> = Pin<Box<dyn Future<Output = T> + Send>>;

impl Service<Request<Body>> for WatchServer {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Answer<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    /// The service has only one method, and `layers` has already refused unknown ones.
    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let method = Method(Arc::clone(&self.service));
        let mut grpc = Grpc::new(Codec::<(), pb::WatchRequest>::default())
            .apply_max_message_size_config(Some(self.received_bytes_max), None);
        let answer = async move {
            let mut response = grpc.streaming(method, request).await;
            let opened = response.extensions_mut().remove::<Opened>();
            let responses = opened
                .and_then(|Opened(one)| one.lock().unwrap_or_else(PoisonError::into_inner).take());
            match responses {
                Some(responses) => response.map(|_empty| Body::new(WatchBody::new(responses))),
                None => response,
            }
        };
        answer.map(Ok).boxed()
    }
}

/// The responses of a stream that was opened. They are in the extensions of tonic's answer, because tonic would copy them.
#[derive(Clone)]
struct Opened(Arc<Mutex<Option<WatchResponses>>>);

struct Method(Arc<WatchService>);

impl StreamingService<pb::WatchRequest> for Method {
    type Response = ();
    type ResponseStream = Empty<Result<(), Status>>;
    type Future = std::future::Ready<Result<Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: tonic::Request<Streaming<pb::WatchRequest>>) -> Self::Future {
        ready(self.0.open(request).map(|responses| {
            let mut response = Response::new(stream::empty());
            response.extensions_mut().insert(Opened(Arc::new(Mutex::new(Some(responses)))));
            response
        }))
    }
}

/// The body of the answer.
struct WatchBody {
    responses: WatchResponses,
    frames: Frames,
    /// The status of the call, once there are no more responses.
    end: Option<HeaderMap>,
    ended: bool,
}

impl WatchBody {
    fn new(responses: WatchResponses) -> Self {
        Self { responses, frames: Frames::default(), end: None, ended: false }
    }

    /// Encodes the responses that are ready, until there are enough bytes to send.
    fn encode_next(&mut self, context: &mut Context<'_>) {
        while self.frames.copy_events() && !self.ended {
            let status = match Pin::new(&mut self.responses).poll_next(context) {
                Poll::Pending => break,
                Poll::Ready(Some(Ok(response))) => {
                    self.frames.put(&response);
                    continue;
                }
                Poll::Ready(Some(Err(status))) => status,
                Poll::Ready(None) => Status::ok(""),
            };
            let mut trailers = HeaderMap::new();
            // Only a status with invalid metadata fails, and ours have none.
            let _valid = status.add_header(&mut trailers);
            (self.end, self.ended) = (Some(trailers), true);
        }
        self.frames.close();
    }
}

impl http_body::Body for WatchBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let this = self.get_mut();
        if this.frames.ready.is_empty() {
            this.encode_next(context);
        }
        if let Some(data) = this.frames.next() {
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        match this.end.take() {
            Some(trailers) => Poll::Ready(Some(Ok(Frame::trailers(trailers)))),
            None if this.ended => Poll::Ready(None),
            None => Poll::Pending,
        }
    }
}

/// Encoded responses. Small events are copied together; all streams share the bytes of a large one.
#[derive(Default)]
struct Frames {
    ready: VecDeque<Bytes>,
    /// The end of the last response, to which the next ones are added.
    open: Vec<u8>,
    /// Bytes of both.
    bytes: usize,
    /// The events of the last response that are in neither. One revision can have all keys of the store.
    rest: Option<(Arc<Batch>, Range<usize>)>,
}

impl Frames {
    fn put(&mut self, response: &Outgoing) {
        let events = response.events.as_ref();
        let events = events.map_or(&[][..], |(batch, part)| &batch.events[part.clone()]);
        let length = response.head.encoded_len() + events.iter().map(Bytes::len).sum::<usize>();
        let before = self.open.len();
        self.open.extend_from_slice(&prefix(length as u64));
        response.head.encode_raw(&mut self.open);
        self.bytes += self.open.len() - before;
        self.rest.clone_from(&response.events);
    }

    /// Goes on with the events of the last response. Returns whether there is room for another response.
    fn copy_events(&mut self) -> bool {
        while self.bytes < BYTES_TOGETHER {
            let Some((batch, part)) = &mut self.rest else { return true };
            let Some(event) = part.next().map(|at| &batch.events[at]) else {
                self.rest = None;
                return true;
            };
            self.bytes += event.len();
            if event.len() < SHARED_BYTES_MIN {
                self.open.extend_from_slice(event);
            } else {
                let event = holding(event.clone(), Arc::clone(batch));
                self.close();
                self.ready.push_back(event);
            }
        }
        false
    }

    fn close(&mut self) {
        if !self.open.is_empty() {
            self.ready.push_back(std::mem::take(&mut self.open).into());
        }
    }

    fn next(&mut self) -> Option<Bytes> {
        let next = self.ready.pop_front()?;
        self.bytes -= next.len();
        Some(next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_events_are_not_copied() {
        let event = |length: usize| {
            let event = kvd_proto::mvccpb::Event {
                kv: Some(kvd_proto::mvccpb::KeyValue {
                    value: vec![7; length].into(),
                    ..Default::default()
                }),
                ..Default::default()
            };
            let response = pb::WatchResponse { events: vec![event], ..Default::default() };
            Bytes::from(response.encode_to_vec())
        };
        let batch = Batch::new(vec![event(3), event(SHARED_BYTES_MIN), event(5)]);
        let head = pb::WatchResponse { watch_id: 4, ..Default::default() };
        let mut frames = Frames::default();
        frames.put(&Outgoing { head: head.clone(), events: Some((Arc::clone(&batch), 0..3)) });
        assert!(frames.copy_events());
        frames.put(&Outgoing { head: head.clone(), events: None });
        frames.close();
        let sent: Vec<Bytes> = std::iter::from_fn(|| frames.next()).collect();
        assert_eq!((sent.len(), frames.bytes), (3, 0));
        assert_eq!(sent[1].as_ptr(), batch.events[1].as_ptr());
        let mut bytes = Bytes::from(sent.concat());
        for events in [3, 0] {
            let prefix = bytes.split_to(5);
            let length = u32::from_be_bytes(prefix[1..].try_into().unwrap()) as usize;
            let response = pb::WatchResponse::decode(bytes.split_to(length)).unwrap();
            assert_eq!((response.watch_id, response.events.len()), (4, events));
        }
        assert!(bytes.is_empty());
    }
}
