//! Reads the messages of a call, within the member's budgets. A message that arrives in one piece is not copied.

use std::io::Read as _;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use flate2::read::MultiGzDecoder;
use http::HeaderMap;
use http_body::Body;
use http_body_util::BodyExt as _;
use kvd_core::outcome::Rejection;
use kvd_member::Caller;
use kvd_member::budget::{Arrival, Budgets, Share};
use kvd_member::fair::{Flow, Kind};
use kvd_net::Client;
use kvd_net::listen::limits::STREAM_WINDOW_BYTES_MIN;
use kvd_telemetry::accounts::tally;
use kvd_telemetry::ledger::Step;
use tokio::time::{Instant, timeout};
use tonic::Status;
use tonic::metadata::MetadataValue;

use super::limits::{MESSAGE_COPIES, SMALL_MESSAGE_BYTES, TXN_PART_BYTES};
use super::messages::{self, PREFIX_BYTES};
use super::{status, txn_parts};

/// The time after which a message of more than two windows shows that the line is long.
const LONG_LINE: Duration = Duration::from_millis(20);

/// The limits of the messages of one method.
#[derive(Clone, Debug)]
pub struct Intake {
    /// The member's budgets.
    pub budgets: Arc<Budgets>,
    /// The most bytes of a message, both before and after decompression.
    pub bytes_max: usize,
    /// The most comparisons and operations, if the messages are transactions.
    pub txn_parts_max: Option<usize>,
}

impl Intake {
    /// The memory that a message takes until it is answered.
    fn cost(&self, message: &[u8]) -> Result<u64, Status> {
        let parts = self.txn_parts_max.map_or(Some(0), |max| txn_parts::count(message, max));
        let parts = parts.ok_or_else(|| status::rejected(Rejection::TooManyOperations))?;
        Ok(cost(message.len(), parts))
    }
}

/// The bytes that a client's connection may hold of a message which is not read.
pub(crate) fn buffered(client: Option<&Client>, length: usize) -> u64 {
    let window = client.map_or(0, |client| client.connection.window.bytes());
    (length as u64).min(window.max(STREAM_WINDOW_BYTES_MIN).into())
}

fn cost(bytes: usize, txn_parts: usize) -> u64 {
    MESSAGE_COPIES.saturating_mul(bytes as u64).saturating_add(TXN_PART_BYTES * txn_parts as u64)
}

/// The messages of a call, whose bytes may be cut anywhere.
pub struct Incoming<B> {
    intake: Intake,
    client: Option<Arc<Client>>,
    flow: Flow,
    /// How much longer the present message may wait in this member. The time in which its client sends does not count.
    patience: Duration,
    may_be_gzip: bool,
    body: B,
    /// The rest of the last piece.
    unread: Bytes,
}

impl<B: Body<Data = Bytes, Error = axum::Error> + Unpin> Incoming<B> {
    /// Refuses a compression that is not supported.
    pub fn new(
        intake: Intake,
        caller: &Caller,
        headers: &HeaderMap,
        body: B,
    ) -> Result<Self, Status> {
        let may_be_gzip = names_gzip(headers)?;
        let client = caller.client.clone();
        let left = |due: Instant| due.saturating_duration_since(Instant::now());
        let patience = caller.due.map_or(intake.budgets.patience, left);
        Ok(Self {
            intake,
            client,
            flow: caller.flow(),
            patience,
            may_be_gzip,
            body,
            unread: Bytes::new(),
        })
    }

    /// The message of a call that has only one, once the client has ended its request; and the call's deadline.
    pub async fn only(mut self) -> Result<(Bytes, Share, Instant), Status> {
        let _step = tally::during(Step::Receiving);
        let missing = || Status::internal("Missing request message.");
        let (is_packed, message, mut received) = self.receive().await?.ok_or_else(missing)?;
        // A stream that is answered before its end would be reset.
        while self.piece().await?.is_some() {}
        received.wait_for(None);
        let deadline = Instant::now() + self.patience;
        let (message, share) = self.admit(is_packed, message, deadline).await?;
        Ok((message, share, deadline))
    }

    /// The next message of a stream; `None` at its end.
    pub async fn next(&mut self) -> Result<Option<(Bytes, Share)>, Status> {
        self.patience = self.intake.budgets.patience;
        let Some((is_packed, message, mut received)) = self.receive().await? else {
            return Ok(None);
        };
        received.wait_for(None);
        self.admit(is_packed, message, Instant::now() + self.patience).await.map(Some)
    }

    /// The next message as it was sent, and whether it is compressed.
    async fn receive(&mut self) -> Result<Option<(bool, Bytes, Share)>, Status> {
        let Some(mut prefix) = self.take(PREFIX_BYTES).await? else { return Ok(None) };
        let (flag, length) = (prefix.get_u8(), prefix.get_u32() as usize);
        if flag > u8::from(self.may_be_gzip) {
            let reason =
                format!("grpc: compressed flag {flag} does not fit the call's grpc-encoding");
            return Err(Status::internal(reason));
        }
        if length > self.intake.bytes_max {
            return Err(messages::too_large(length, self.intake.bytes_max));
        }
        if length > SMALL_MESSAGE_BYTES.max(self.unread.len()) {
            let (message, share) = Box::pin(self.receive_large(length)).await?;
            return Ok(Some((flag == 1, message, share)));
        }
        let message = self.take(length).await?.ok_or_else(cut_short)?;
        Ok(Some((flag == 1, message, Share::default())))
    }

    /// Flow control holds the rest of the message back while it waits for its share.
    async fn receive_large(&mut self, length: usize) -> Result<(Bytes, Share), Status> {
        let (budgets, client) = (Arc::clone(&self.intake.budgets), self.client.clone());
        let (buffered, deadline) =
            (buffered(client.as_deref(), length), Instant::now() + self.patience);
        let admitted =
            budgets.receive(Arrival { flow: self.flow, buffered, deadline }, length as u64);
        let mut share = admitted.await.map_err(status::unavailable)?;
        self.patience = deadline.saturating_duration_since(Instant::now());
        share.wait_for(client.as_deref());
        let mut taking = pin!(self.take(length));
        let message = match timeout(LONG_LINE, &mut taking).await {
            Ok(taken) => taken,
            Err(_elapsed) => {
                let wide = budgets.wide_window_bytes().filter(|_| 2 * buffered < length as u64);
                if let Some((client, wide)) = client.zip(wide) {
                    // The library renews a window only after half of it was read.
                    let bytes = wide.min(2 * length as u64);
                    client.connection.window.widen(u32::try_from(bytes).unwrap_or(0));
                }
                taking.await
            }
        };
        Ok((message?.ok_or_else(cut_short)?, share))
    }

    /// Takes the memory for decoding a message, and returns it uncompressed.
    async fn admit(
        &mut self,
        is_packed: bool,
        message: Bytes,
        deadline: Instant,
    ) -> Result<(Bytes, Share), Status> {
        let Intake { budgets, bytes_max, txn_parts_max } = &self.intake;
        let buffered = message.len().min(SMALL_MESSAGE_BYTES) as u64;
        let take = async |flow, bytes| {
            budgets
                .decode(Arrival { flow, buffered, deadline }, bytes)
                .await
                .map_err(status::unavailable)
        };
        let small = match is_packed {
            false => Some(message.clone()),
            true if message.len() > SMALL_MESSAGE_BYTES => None,
            true => decompress(&message, SMALL_MESSAGE_BYTES.min(*bytes_max))?,
        };
        if let Some(message) = small {
            let flow = self.flow.of_kind(kind(&message, txn_parts_max.is_some()));
            let share = take(flow, self.intake.cost(&message)?).await?;
            return Ok((message, share));
        }
        // Nothing tells how large it will be.
        let mut share = take(self.flow, cost(*bytes_max, txn_parts_max.unwrap_or(0))).await?;
        let message =
            Box::pin(budgets.long_step(async { decompress(&message, *bytes_max) })).await?;
        let message = message.ok_or_else(|| messages::too_large_uncompressed(bytes_max))?;
        share.shrink(self.intake.cost(&message)?);
        Ok((message, share))
    }

    /// The next `length` bytes; `None` if the request ends before the first of them.
    async fn take(&mut self, length: usize) -> Result<Option<Bytes>, Status> {
        let mut joined = BytesMut::new();
        while joined.len() + self.unread.len() < length {
            if !self.unread.is_empty() {
                joined.reserve(length - joined.len());
                joined.extend_from_slice(&self.unread);
            }
            // Even an empty slice keeps its piece in memory.
            self.unread = Bytes::new();
            match self.piece().await? {
                Some(piece) => self.unread = piece,
                None if joined.is_empty() => return Ok(None),
                None => return Err(cut_short()),
            }
        }
        let last = self.unread.split_to(length - joined.len());
        if joined.is_empty() {
            return Ok(Some(last));
        }
        joined.extend_from_slice(&last);
        Ok(Some(joined.freeze()))
    }

    /// The next piece; `None` at the end of the request.
    async fn piece(&mut self) -> Result<Option<Bytes>, Status> {
        let frame = self.body.frame().await.transpose();
        let frame = frame.map_err(|error| Status::from_error(error.into_inner()))?;
        Ok(frame.and_then(|frame| frame.into_data().ok()))
    }
}

/// The kind of key that a message of the KV service is about.
fn kind(message: &[u8], is_txn: bool) -> Kind {
    Kind::of(txn_parts::first_key(message, is_txn).unwrap_or_default())
}

fn cut_short() -> Status {
    Status::internal("grpc: the request ends within a message")
}

/// Whether the headers announce compression. Any kind but gzip is refused.
fn names_gzip(headers: &HeaderMap) -> Result<bool, Status> {
    match headers.get("grpc-encoding").map(|name| name.as_bytes()) {
        None | Some(b"identity") => Ok(false),
        Some(b"gzip") => Ok(true),
        Some(other) => {
            let other = String::from_utf8_lossy(other);
            let reason = format!("Content is compressed with `{other}` which isn't supported");
            let mut refused = Status::unimplemented(reason);
            let accepted = MetadataValue::from_static("gzip,identity");
            refused.metadata_mut().insert("grpc-accept-encoding", accepted);
            Err(refused)
        }
    }
}

/// Unpacks all members of a gzip stream; `None` if they have more than `bytes_max` bytes.
fn decompress(compressed: &[u8], bytes_max: usize) -> Result<Option<Bytes>, Status> {
    let mut message = Vec::new();
    let mut limited = MultiGzDecoder::new(compressed).take((bytes_max as u64).saturating_add(1));
    match limited.read_to_end(&mut message) {
        Ok(length) => Ok((length <= bytes_max).then(|| message.into())),
        Err(error) => {
            Err(Status::internal(format!("grpc: failed to decompress the message: {error}")))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use futures_util::stream;
    use kvd_member::memory::Memory;
    use tonic::Code;

    use super::*;

    const BYTES_MAX: usize = 2 * SMALL_MESSAGE_BYTES;

    fn framed(flag: u8, message: &[u8]) -> Bytes {
        [&[flag], &messages::prefix(message.len() as u64)[1..], message].concat().into()
    }

    fn gzip(members: &[&[u8]]) -> Bytes {
        let members = members.iter().flat_map(|member| {
            let mut encoder =
                flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
            encoder.write_all(member).unwrap();
            encoder.finish().unwrap()
        });
        framed(1, &members.collect::<Vec<_>>())
    }

    fn intake() -> Intake {
        let budgets = Arc::new(Budgets::new(Memory::ample(), None, Duration::from_secs(7)));
        Intake { budgets, bytes_max: BYTES_MAX, txn_parts_max: None }
    }

    fn incoming(
        intake: Intake,
        encoding: Option<&str>,
        pieces: Vec<Bytes>,
    ) -> Result<Incoming<axum::body::Body>, Status> {
        let mut headers = HeaderMap::new();
        if let Some(encoding) = encoding {
            headers.insert("grpc-encoding", encoding.parse().unwrap());
        }
        let pieces = stream::iter(pieces.into_iter().map(Ok::<_, axum::Error>));
        Incoming::new(intake, &Caller::OWN, &headers, axum::body::Body::from_stream(pieces))
    }

    async fn read(encoding: Option<&str>, pieces: Vec<Bytes>) -> Result<Bytes, Status> {
        Ok(incoming(intake(), encoding, pieces)?.only().await?.0)
    }

    #[tokio::test]
    async fn messages_are_read_however_they_are_cut() {
        let longest: Vec<u8> = (0..100).collect();
        let messages = [&b""[..], b"a", &longest];
        let bytes = Bytes::from(messages.map(|message| framed(0, message)).concat());
        for size in 1..=bytes.len() {
            let pieces = bytes.chunks(size).flat_map(|it| [bytes.slice_ref(it), Bytes::new()]);
            let mut incoming = incoming(intake(), None, pieces.collect()).unwrap();
            for message in messages {
                assert_eq!(incoming.next().await.unwrap().unwrap().0, message, "{size}");
            }
            assert!(incoming.next().await.unwrap().is_none());
        }
    }

    #[tokio::test]
    async fn a_message_in_one_piece_is_not_copied() {
        let bytes = framed(0, b"message");
        let message = read(None, vec![bytes.clone()]).await.unwrap();
        assert_eq!(message.as_ptr(), bytes[PREFIX_BYTES..].as_ptr());
    }

    #[tokio::test]
    async fn gzip_is_optional_and_may_have_several_members() {
        for whole in [&[7; 100][..], &[7; BYTES_MAX]] {
            let (first, second) = whole.split_at(30);
            for bytes in [gzip(&[whole]), gzip(&[first, second]), framed(0, whole)] {
                assert_eq!(read(Some("gzip"), vec![bytes]).await.unwrap(), whole);
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_message_waits_for_its_share_before_it_is_unpacked() {
        let intake = Intake { bytes_max: 1 << 20, ..intake() };
        let packed =
            || incoming(intake.clone(), Some("gzip"), vec![gzip(&[&[7; BYTES_MAX]])]).unwrap();
        let (_message, share, _deadline) = packed().only().await.unwrap();
        assert_eq!(share.bytes(), MESSAGE_COPIES * BYTES_MAX as u64);
        drop(share);
        let _all = intake.budgets.decoded.take(Flow::default(), u64::MAX).await.unwrap();
        assert_eq!(packed().only().await.unwrap_err().message(), "etcdserver: too many requests");
        let small = incoming(intake.clone(), Some("gzip"), vec![gzip(&[&[7; 5000]])]).unwrap();
        assert!(small.only().await.is_ok(), "small messages do not wait for large ones");
    }

    #[tokio::test(start_paused = true)]
    async fn all_waits_of_a_message_have_one_deadline() {
        let (intake, begun) = (Intake { bytes_max: 1 << 20, ..intake() }, Instant::now());
        let (budgets, message) = (Arc::clone(&intake.budgets), framed(0, &[7; 1 << 20]));
        let arrival = Arrival { flow: Flow::default(), buffered: 0, deadline: begun };
        let mut received = Vec::new();
        while let Ok(share) = budgets.receive(arrival, 1 << 20).await {
            received.push(share);
        }
        let _decoded = budgets.decoded.take(Flow::default(), u64::MAX).await.unwrap();
        let reading = incoming(intake, None, vec![message.slice(..9), message.slice(9..)]).unwrap();
        let (read, ()) = tokio::join!(reading.only(), async {
            tokio::time::advance(Duration::from_secs(5)).await;
            drop(received);
        });
        assert!(read.is_err() && begun.elapsed() == budgets.patience, "{:?}", begun.elapsed());
    }

    #[tokio::test]
    async fn malformed_and_large_messages_are_refused() {
        let large = [7; BYTES_MAX + 1];
        let cases = [
            (None, Bytes::new(), Code::Internal, "Missing"),
            (None, framed(0, b"abc").slice(..3), Code::Internal, "ends within"),
            (None, framed(0, b"abc").slice(..5), Code::Internal, "ends within"),
            (None, framed(0, b"abc").slice(..7), Code::Internal, "ends within"),
            (None, gzip(&[b"abc"]), Code::Internal, "flag 1"),
            (Some("gzip"), framed(2, b"abc"), Code::Internal, "flag 2"),
            (Some("gzip"), framed(1, b"abc"), Code::Internal, "decompress"),
            (Some("zstd"), framed(0, b"abc"), Code::Unimplemented, "`zstd`"),
            // The length alone is enough to refuse it.
            (None, framed(0, &large).slice(..5), Code::ResourceExhausted, "(32769 vs. 32768)"),
            (Some("gzip"), gzip(&[&large]), Code::ResourceExhausted, "larger than max 32768"),
            (Some("gzip"), gzip(&[&large[1..], b"a"]), Code::ResourceExhausted, "larger than max"),
        ];
        for (encoding, bytes, code, text) in cases {
            let refused = read(encoding, vec![bytes]).await.unwrap_err();
            assert!(refused.code() == code && refused.message().contains(text), "{refused:?}");
        }
    }
}
