//! The body of a stream of responses. Each is a head; that of a watch is followed by events that were encoded once for
//! all watchers.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _};
use http::HeaderMap;
use http_body::Frame;
use kvd_member::budget::holding;
use kvd_member::watch::Batch;
use prost::Message;
use tonic::Status;

use super::call;
use super::messages::{PREFIX_BYTES, prefix, trailers};

/// Responses that are ready are sent together up to this size, unless one is larger.
const BYTES_TOGETHER: usize = 32 << 10;

/// One message to the client.
#[derive(Debug)]
pub(crate) struct Outgoing<M> {
    /// The response without its events; `None` for further events of the last response.
    pub(crate) head: Option<M>,
    /// The batch of events, and which of them the message contains.
    pub(crate) events: Option<(Arc<Batch>, Range<usize>)>,
    /// The bytes of the events that follow without a head.
    pub(crate) later_bytes: u64,
}

impl<M> Outgoing<M> {
    /// A whole response.
    pub(crate) fn new(head: M, events: Option<(Arc<Batch>, Range<usize>)>) -> Self {
        Self { head: Some(head), events, later_bytes: 0 }
    }
}

/// A response of messages without events. It ends with the first error.
pub(crate) fn respond<M: Message + 'static>(
    messages: impl Stream<Item = Result<M, Status>> + Send + 'static,
) -> Response {
    let responses = messages.map_ok(|head| Outgoing::new(head, None)).boxed();
    call::respond(HeaderMap::new(), Body::new(ManyMessages::new(responses)))
}

/// Responses, followed by the status with which their stream ends.
pub(crate) struct ManyMessages<S> {
    responses: S,
    frames: Frames,
    /// The status of the call, once there are no more responses.
    end: Option<HeaderMap>,
    ended: bool,
}

impl<M: Message, S: Stream<Item = Result<Outgoing<M>, Status>> + Unpin> ManyMessages<S> {
    pub(crate) fn new(responses: S) -> Self {
        Self { responses, frames: Frames::default(), end: None, ended: false }
    }

    /// Encodes the responses that are ready, until there are enough bytes to send.
    fn encode_next(&mut self, context: &mut Context<'_>) {
        while self.frames.bytes < BYTES_TOGETHER && !self.ended {
            let status = match self.responses.poll_next_unpin(context) {
                Poll::Pending => break,
                Poll::Ready(Some(Ok(response))) => {
                    self.frames.put(&response);
                    continue;
                }
                Poll::Ready(Some(Err(status))) => status,
                Poll::Ready(None) => Status::ok(""),
            };
            self.end = Some(trailers(&status));
            self.ended = true;
        }
        self.frames.close();
    }
}

impl<M: Message, S: Stream<Item = Result<Outgoing<M>, Status>> + Unpin> http_body::Body
    for ManyMessages<S>
{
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

/// Encoded responses. Small batches are copied together; all streams share the bytes of a large one.
#[derive(Default)]
struct Frames {
    ready: VecDeque<Bytes>,
    /// The end of the last response, to which the next ones are added.
    open: Vec<u8>,
    /// Bytes of both.
    bytes: usize,
}

impl Frames {
    fn put(&mut self, response: &Outgoing<impl Message>) {
        let length = |events: &[Bytes]| events.iter().map(Bytes::len).sum::<usize>();
        let bytes =
            response.events.as_ref().map_or(0, |(batch, part)| length(&batch.events[part.clone()]));
        if let Some(head) = &response.head {
            let head_bytes = head.encoded_len();
            self.open.reserve(PREFIX_BYTES + head_bytes);
            self.open
                .extend_from_slice(&prefix((head_bytes + bytes) as u64 + response.later_bytes));
            head.encode_raw(&mut self.open);
            self.bytes += PREFIX_BYTES + head_bytes;
        }
        let Some((batch, part)) = &response.events else { return };
        self.bytes += bytes;
        if let Some(joined) = &batch.joined {
            let start = length(&batch.events[..part.start]);
            self.close();
            self.ready.push_back(holding(joined.slice(start..start + bytes), Arc::clone(batch)));
        } else {
            batch.events[part.clone()].iter().for_each(|event| self.open.extend_from_slice(event));
        }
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
    use kvd_proto::etcdserverpb as pb;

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
        let batch = Batch::new(vec![event(3), event(BYTES_TOGETHER), event(5)]);
        let head = pb::WatchResponse { watch_id: 4, ..Default::default() };
        let mut frames = Frames::default();
        let later_bytes = batch.events[2].len() as u64;
        let begun = Outgoing::new(head.clone(), Some((Arc::clone(&batch), 0..2)));
        frames.put(&Outgoing { later_bytes, ..begun });
        frames.put(&Outgoing { head: None, ..Outgoing::new((), Some((Arc::clone(&batch), 2..3))) });
        frames.put(&Outgoing::new(head, None));
        frames.close();
        let sent: Vec<Bytes> = std::iter::from_fn(|| frames.next()).collect();
        assert_eq!((sent.len(), frames.bytes), (4, 0));
        assert_eq!(sent[1].as_ptr(), batch.events[0].as_ptr());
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
