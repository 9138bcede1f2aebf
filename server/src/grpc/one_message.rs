//! The body of an answer that is one message. A message is sent from the buffer in which it was put together, or in pieces
//! as they are read.

use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::Body;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http::{HeaderMap, HeaderValue};
use http_body::Frame;
use http_body_util::StreamBody;
use kvd_member::budget::Share;
use kvd_member::error::RequestError;
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::messages::{PREFIX_BYTES, prefix};

/// A message, followed by the status OK.
pub(crate) struct OneMessage {
    /// `None` after it was sent.
    message: Option<Bytes>,
    ended: bool,
}

impl OneMessage {
    /// Sends a message that has its prefix.
    pub(super) fn new(message: Bytes) -> Self {
        Self { message: Some(message), ended: false }
    }

    /// Keeps the share until the message is sent.
    pub(crate) fn counted(self, share: Share) -> Self {
        Self { message: self.message.map(|message| share.attach(message)), ..self }
    }

    /// Puts a message together. `middle` has `room` free bytes, followed by encoded fields; `before` and `behind` are
    /// the fields around these. The message must be smaller than 4 GiB.
    pub(crate) fn around(
        mut middle: Vec<u8>,
        room: usize,
        before: &impl Message,
        behind: &impl Message,
    ) -> Self {
        middle.extend_from_slice(&behind.encode_to_vec());
        let head = head(before, (middle.len() - room) as u64);
        let start = match room.checked_sub(head.len()) {
            Some(start) => {
                middle[start..room].copy_from_slice(&head);
                start
            }
            None => {
                middle.splice(..room, head);
                0
            }
        };
        Self::new(Bytes::from(middle).slice(start..))
    }
}

/// A message with its prefix; `None` if it has 4 GiB or more.
pub(crate) fn encode(message: &impl Message) -> Option<Bytes> {
    let length = message.encoded_len();
    let prefix = prefix(u32::try_from(length).ok()?.into());
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + length);
    bytes.extend_from_slice(&prefix);
    message.encode_raw(&mut bytes);
    Some(bytes.into())
}

/// A message of so many bytes, which arrives in pieces. After an error, the stream ends without a status.
pub(crate) fn in_pieces(pieces: mpsc::Receiver<Result<Bytes, RequestError>>, bytes: u64) -> Body {
    let head = stream::iter([Ok(Frame::data(Bytes::copy_from_slice(&prefix(bytes))))]);
    let middle = ReceiverStream::new(pieces).map(|piece| piece.map(Frame::data));
    let end = stream::iter([Ok(Frame::trailers(ok()))]);
    Body::new(StreamBody::new(head.chain(middle).chain(end)))
}

/// The beginning of a message, up to its middle. `rest` is the number of bytes that follow.
fn head(before: &impl Message, rest: u64) -> Vec<u8> {
    let before = before.encode_to_vec();
    [&prefix(before.len() as u64 + rest)[..], &before].concat()
}

/// The trailers of a call that succeeded.
fn ok() -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    trailers
}

impl http_body::Body for OneMessage {
    type Data = Bytes;
    type Error = std::convert::Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        if let Some(message) = self.message.take() {
            return Poll::Ready(Some(Ok(Frame::data(message))));
        }
        if std::mem::replace(&mut self.ended, true) {
            return Poll::Ready(None);
        }
        Poll::Ready(Some(Ok(Frame::trailers(ok()))))
    }

    fn is_end_stream(&self) -> bool {
        self.ended
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;
    use kvd_member::error::Unavailable;
    use kvd_proto::etcdserverpb::{RangeResponse, ResponseHeader};

    use super::*;

    #[tokio::test]
    async fn it_is_the_same_message_whether_its_head_has_room_or_not() {
        let header = Some(ResponseHeader { revision: 7, ..ResponseHeader::default() });
        let before = RangeResponse { header, ..RangeResponse::default() };
        let behind = RangeResponse { more: true, count: 9, ..RangeResponse::default() };
        let kv = kvd_proto::mvccpb::KeyValue { key: "k".into(), ..Default::default() };
        for kvs in [vec![], vec![kv.clone(), kv]] {
            for room in [0, 3, 9, 64] {
                let mut middle = vec![0; room];
                RangeResponse { kvs: kvs.clone(), ..Default::default() }
                    .encode(&mut middle)
                    .unwrap();
                let body = OneMessage::around(middle, room, &before, &behind);
                let sent = body.collect().await.unwrap();
                assert_eq!(sent.trailers().unwrap()["grpc-status"], "0");
                let bytes = sent.to_bytes();
                let length = u32::from_be_bytes(bytes[1..5].try_into().unwrap());
                assert_eq!((bytes[0], length as usize), (0, bytes.len() - 5));
                let whole =
                    RangeResponse { kvs: kvs.clone(), more: true, count: 9, ..before.clone() };
                assert_eq!(RangeResponse::decode(bytes.slice(5..)).unwrap(), whole);
                let (pieces, receiver) = mpsc::channel(2);
                let middle = Bytes::from(whole.encode_to_vec());
                let cut = middle.len() / 3;
                pieces.try_send(Ok(middle.slice(..cut))).unwrap();
                pieces.try_send(Ok(middle.slice(cut..))).unwrap();
                drop(pieces);
                let body = in_pieces(receiver, middle.len() as u64);
                assert_eq!(body.collect().await.unwrap().to_bytes(), bytes);
            }
        }
    }

    #[test]
    fn a_message_whose_length_does_not_fit_its_prefix_is_refused() {
        let kv =
            kvd_proto::mvccpb::KeyValue { value: vec![0; 1 << 20].into(), ..Default::default() };
        let of =
            |keys| encode(&RangeResponse { kvs: vec![kv.clone(); keys], ..Default::default() });
        assert!(of(1).is_some() && of(4096).is_none());
    }

    #[tokio::test]
    async fn a_message_that_cannot_be_read_to_its_end_has_no_status() {
        let (pieces, receiver) = mpsc::channel(2);
        pieces.try_send(Ok(Bytes::from_static(b"abc"))).unwrap();
        pieces.try_send(Err(RequestError::Unavailable(Unavailable::Stopped))).unwrap();
        drop(pieces);
        assert!(in_pieces(receiver, 9).collect().await.is_err());
    }
}
