//! Messages on a connection of their own, each with its length in front.
//!
//! Calls of HTTP/2 cost more than the entries in them: each message passes through several tasks at both ends. Here the
//! task that has a message writes it, and the task that waits for one reads it.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use kvd_net::transport::BoxIo;
use kvd_telemetry::metrics::Traffic;
use prost::Message;
use sync_wrapper::SyncWrapper;
use tokio::io::{AsyncReadExt as _, AsyncWrite as _};
use tonic::Status;

use crate::limits::PEER_MESSAGE_BYTES_MAX;

/// Bytes of a length.
const LENGTH_BYTES: usize = 4;

/// The code in front of a message. A refusal has its own code in front, and then its text.
const MESSAGE: u8 = 0;

/// Size of a buffer: room for several messages with a few entries each. Entries stay in memory as parts of it, so a new
/// buffer begins only when the old one is nearly full.
const BUFFER_BYTES: usize = 32 << 10;

/// Bytes that are reserved for a message before they arrive. The buffer of a longer message grows as it fills, so that a
/// length alone takes little memory.
const RESERVED_BYTES_MAX: usize = 4 << 20;

/// Room below which a buffer counts as full.
const ROOM_MIN: usize = 1 << 10;

/// Unsent bytes beyond which the other end does not read its answers as fast as it asks.
const UNSENT_MAX: usize = 4 << 20;

/// Both directions of a connection.
pub struct Frames {
    io: SyncWrapper<BoxIo>,
    read: BytesMut,
    unsent: BytesMut,
    /// Whether the connection may hold back some of what was written.
    is_unflushed: bool,
    traffic: Option<Traffic>,
}

impl Frames {
    /// Uses a connection on which `read` has already arrived.
    pub fn new(io: BoxIo, read: Bytes) -> Self {
        Self {
            io: SyncWrapper::new(io),
            read: read.into(),
            unsent: BytesMut::new(),
            is_unflushed: false,
            traffic: None,
        }
    }

    /// Counts the bytes of all frames from now on.
    #[must_use]
    pub fn counted(self, traffic: Traffic) -> Self {
        Self { traffic: Some(traffic), ..self }
    }

    /// Has a message sent by the next call of [`Self::next`] or [`Self::flush`].
    pub fn put(&mut self, message: &impl Message) {
        self.begin(MESSAGE, message.encoded_len());
        message.encode_raw(&mut self.unsent);
    }

    /// The same for a refusal, which takes the place of an answer.
    pub fn refuse(&mut self, status: &Status) {
        // No code but that of success is zero.
        let code = u8::try_from(i32::from(status.code())).unwrap_or_default();
        self.begin(code.max(1), status.message().len());
        self.unsent.put_slice(status.message().as_bytes());
    }

    fn begin(&mut self, code: u8, bytes: usize) {
        if let Some(traffic) = &self.traffic {
            traffic.sent.inc_by((LENGTH_BYTES + 1 + bytes) as u64);
        }
        self.unsent.reserve(LENGTH_BYTES + 1 + bytes);
        self.unsent.put_u32(u32::try_from(1 + bytes).unwrap_or(u32::MAX));
        self.unsent.put_u8(code);
    }

    /// The next message or refusal; `None` if the other end has closed the connection. Meanwhile, sends what waits to be
    /// sent.
    ///
    /// Nothing is lost if the future is dropped.
    pub async fn next<M: Message + Default>(&mut self) -> Result<Option<M>, Status> {
        let frame = poll_fn(|context| {
            let sent = self.poll_flush(context);
            match (self.poll_frame(context), sent) {
                // The other end may have said why it closed the connection, so what it sent comes first.
                (Poll::Pending, Poll::Ready(Err(error))) => Poll::Ready(Err(error)),
                (frame, _) => frame,
            }
        });
        let Some(mut frame) = frame.await.map_err(|error| broken(&error))? else { return Ok(None) };
        if let Some(traffic) = &self.traffic {
            traffic.received.inc_by((LENGTH_BYTES + frame.len()) as u64);
        }
        match frame.try_get_u8() {
            Ok(MESSAGE) => M::decode(frame).map(Some).map_err(|error| broken(&error)),
            Ok(code) => Err(Status::new(
                i32::from(code).into(),
                String::from_utf8_lossy(&frame).into_owned(),
            )),
            Err(empty) => Err(broken(&empty)),
        }
    }

    /// Whether so much waits to be sent that no more questions should be read.
    #[must_use]
    pub fn is_overfull(&self) -> bool {
        self.unsent.len() > UNSENT_MAX
    }

    /// Sends what waits to be sent. Nothing is lost if the future is dropped.
    pub async fn flush(&mut self) -> Result<(), Status> {
        poll_fn(|context| self.poll_flush(context)).await.map_err(|error| broken(&error))
    }

    fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            let written = ready!(Pin::new(self.io.get_mut()).poll_write(context, &self.unsent))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.unsent.advance(written);
            self.is_unflushed = true;
        }
        if self.is_unflushed {
            ready!(Pin::new(self.io.get_mut()).poll_flush(context))?;
            self.is_unflushed = false;
        }
        Poll::Ready(Ok(()))
    }

    fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Option<Bytes>>> {
        loop {
            let missing = match self.read.get(..LENGTH_BYTES) {
                None => LENGTH_BYTES - self.read.len(),
                Some(mut length) => {
                    let length = usize::try_from(length.get_u32()).unwrap_or(usize::MAX);
                    if length > PEER_MESSAGE_BYTES_MAX {
                        let reason = format!("a message of {length} bytes");
                        return Poll::Ready(Err(invalid(reason)));
                    }
                    match (LENGTH_BYTES + length).checked_sub(self.read.len()) {
                        None | Some(0) => {
                            self.read.advance(LENGTH_BYTES);
                            return Poll::Ready(Ok(Some(self.read.split_to(length).freeze())));
                        }
                        Some(missing) => missing.min(RESERVED_BYTES_MAX),
                    }
                }
            };
            if self.read.capacity() - self.read.len() < missing.max(ROOM_MIN) {
                self.read.reserve(missing.max(BUFFER_BYTES));
            }
            if ready!(pin!(self.io.get_mut().read_buf(&mut self.read)).poll(context))? == 0 {
                return Poll::Ready(if self.read.is_empty() {
                    Ok(None)
                } else {
                    Err(io::ErrorKind::UnexpectedEof.into())
                });
            }
        }
    }
}

/// The other end may have received what was sent, or not.
fn broken(error: &dyn std::fmt::Display) -> Status {
    Status::unavailable(format!("the connection broke: {error}"))
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use kvd_proto::peer::{LogEntry, ReadIndexReply};
    use tokio::io::{AsyncWriteExt as _, duplex};

    use super::*;

    fn pair(room: usize) -> (Frames, Frames) {
        let (one, other) = duplex(room);
        (Frames::new(Box::new(one), Bytes::new()), Frames::new(Box::new(other), Bytes::new()))
    }

    #[tokio::test]
    async fn messages_arrive_in_order_however_little_fits() {
        for room in [1, 7, 1 << 20] {
            let (mut one, mut other) = pair(room);
            let sent: Vec<LogEntry> = [0, 3, 100_000, 1]
                .map(|bytes| LogEntry { payload: vec![7; bytes].into(), ..Default::default() })
                .into();
            sent.iter().for_each(|entry| one.put(entry));
            let received = async {
                let mut received = Vec::new();
                while let Some(entry) = other.next::<LogEntry>().await.unwrap() {
                    received.push(entry);
                }
                received
            };
            let sending = async move { one.flush().await.unwrap() };
            let ((), received) = tokio::join!(sending, received);
            assert_eq!(received, sent, "{room}");
        }
    }

    #[tokio::test]
    async fn waiting_for_an_answer_sends_the_question() {
        let (mut one, mut other) = pair(64);
        one.put(&ReadIndexReply { index: 1 });
        let answering = async {
            let asked: ReadIndexReply = other.next().await.unwrap().unwrap();
            other.put(&ReadIndexReply { index: asked.index + 1 });
            other.flush().await.unwrap();
        };
        let (answer, ()) = tokio::join!(one.next::<ReadIndexReply>(), answering);
        assert_eq!(answer.unwrap().unwrap().index, 2);
    }

    /// A log entry stays in memory as a part of its buffer. With a buffer for each entry, small ones would take a hundred
    /// times their size.
    #[tokio::test]
    async fn entries_that_arrive_one_by_one_share_a_buffer() {
        let (mut one, mut other) = pair(1 << 10);
        let mut entries: Vec<LogEntry> = Vec::new();
        for _ in 0..100 {
            one.put(&LogEntry { payload: vec![7; 100].into(), ..Default::default() });
            one.flush().await.unwrap();
            entries.push(other.next().await.unwrap().unwrap());
        }
        let places: Vec<usize> =
            entries.iter().map(|entry| entry.payload.as_ptr().addr()).collect();
        let near = places.windows(2).filter(|pair| pair[0].abs_diff(pair[1]) < 200).count();
        assert!(near > 90, "{near} of 99 entries follow the one before");
    }

    #[tokio::test]
    async fn the_buffer_of_a_long_message_grows_as_it_fills() {
        let (mut one, mut other) = pair(1 << 20);
        let long =
            LogEntry { payload: vec![7; 3 * RESERVED_BYTES_MAX].into(), ..Default::default() };
        one.put(&long);
        assert!(one.flush().now_or_never().is_none());
        assert!(other.next::<LogEntry>().now_or_never().is_none());
        let (arrived, reserved) = (other.read.len(), other.read.capacity());
        assert!(arrived > 0 && reserved <= long.payload.len() * 3 / 4, "{arrived} of {reserved}");
        let (sent, received) = tokio::join!(one.flush(), other.next::<LogEntry>());
        assert!(sent.is_ok() && received.unwrap() == Some(long));
    }

    #[tokio::test]
    async fn a_refusal_takes_the_place_of_a_message() {
        let (mut one, mut other) = pair(64);
        one.refuse(&Status::failed_precondition("no"));
        one.put(&ReadIndexReply { index: 1 });
        one.flush().await.unwrap();
        let refused = other.next::<ReadIndexReply>().await.unwrap_err();
        assert_eq!((refused.code(), refused.message()), (tonic::Code::FailedPrecondition, "no"));
        assert_eq!(other.next::<ReadIndexReply>().await.unwrap().unwrap().index, 1);
    }

    #[tokio::test]
    async fn what_is_cut_off_or_too_long_is_an_error() {
        for bytes in
            [&[0, 0, 0, 9, 1][..], &[0, 0], &[255, 0, 0, 0], &[0, 0, 0, 2, 0, 255], &[0; 4]]
        {
            let (mut one, other) = duplex(64);
            one.write_all(bytes).await.unwrap();
            drop(one);
            let mut other = Frames::new(Box::new(other), Bytes::new());
            assert!(other.next::<LogEntry>().await.is_err(), "{bytes:?}");
        }
    }
}
