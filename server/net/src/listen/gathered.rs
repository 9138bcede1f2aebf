//! Combines all writes of a connection in one poll into one system call.
//!
//! The HTTP/2 library writes and flushes each answer of more than 256 bytes separately. The system call costs more than
//! the rest of a small read. So writes are buffered here, and written after the connection was polled.
//!
//! etcd's client for Go sends a ping with almost every request, to measure the connection. If its acknowledgement were
//! sent at once, each request would cost two packets, and the client would wake up twice. So it waits for the answer.
//!
//! A poll moves a limited number of bytes. The library would go on as long as the socket lets it, and other connections
//! would wait for thousands of requests or megabytes of answers.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

use crate::listen::limits::{LINGER_DEADLINE, PING_PATIENCE, TURN_READ_BYTES, TURN_WRITE_BYTES};

/// Size of an HTTP/2 data frame with its header, unless the client allows larger ones.
const FRAME_BYTES: usize = (16 << 10) + 9;

/// Maximum size of the buffer. Larger writes are passed on without a copy.
const GATHERED_MAX: usize = 4 * FRAME_BYTES;

/// The start of the HTTP/2 frame that acknowledges a ping: its length, its type, the flag and no stream.
const PING_ACKNOWLEDGED: [u8; 9] = [0, 0, 8, 6, 1, 0, 0, 0, 0];

/// Length of that frame.
const PING_BYTES: usize = PING_ACKNOWLEDGED.len() + 8;

/// A poll that read no more than this read no request: it has room for a ping and two updates of windows.
const WITHOUT_REQUEST_BYTES: usize = PING_BYTES + 2 * 13;

/// The side that the connection uses. Writes are buffered until the end of the poll.
pub(super) struct Gathered<T>(Shared<T>);

type Shared<T> = Arc<Mutex<Buffered<T>>>;

struct Buffered<T> {
    io: T,
    /// Bytes to write. Empty and without memory between polls, because most connections are idle.
    waiting: Vec<u8>,
    /// Number of bytes of `waiting` that are already written.
    written: usize,
    /// Number of bytes that were read in this poll.
    read: usize,
    /// Number of bytes that the connection handed over in this poll.
    handed: usize,
    /// When the last bytes were read.
    heard: Instant,
}

impl<T: Send + 'static> Gathered<T> {
    /// Tells when the last bytes were read.
    pub(super) fn heard(&self) -> impl Fn() -> Instant + Send + use<T> {
        let shared = Arc::clone(&self.0);
        move || lock(&shared).heard
    }
}

/// Runs a connection over `io`. `serve` creates its future from the buffered side.
///
/// After the connection has ended, the client gets time to close first. If the server closed the socket while the
/// client still sends, the client would receive a reset and could miss the GOAWAY frame, which says which requests were
/// not processed and can be sent to another member.
pub(super) async fn gathering<T, F>(io: T, serve: impl FnOnce(Gathered<T>) -> F) -> F::Output
where
    T: AsyncRead + AsyncWrite + Unpin,
    F: Future,
{
    let buffered =
        Buffered { io, waiting: Vec::new(), written: 0, read: 0, handed: 0, heard: Instant::now() };
    let shared = Arc::new(Mutex::new(buffered));
    let mut connection = pin!(serve(Gathered(Arc::clone(&shared))));
    let mut patience = pin!(tokio::time::sleep(PING_PATIENCE));
    let mut holding_back = false;
    let ended = std::future::poll_fn(|context| {
        let ended = connection.as_mut().poll(context);
        let mut buffered = lock(&shared);
        let read = std::mem::take(&mut buffered.read);
        buffered.handed = 0;
        if ended.is_pending() && buffered.only_acknowledges_ping() {
            if !holding_back && read > WITHOUT_REQUEST_BYTES {
                patience.as_mut().reset(Instant::now() + PING_PATIENCE);
                holding_back = true;
            }
            if holding_back && patience.as_mut().poll(context).is_pending() {
                return ended;
            }
        }
        holding_back = false;
        // If this fails, the connection gets the error at its next write. If it is pending, the socket wakes this task.
        let _pending_or_broken = buffered.write_out(context);
        ended
    })
    .await;
    let closed = std::future::poll_fn(|context| lock(&shared).read_to_end(context));
    let _closed_or_not = tokio::time::timeout(LINGER_DEADLINE, closed).await;
    ended
}

/// Has the connection polled again after the runtime has looked at the other sockets.
fn next_turn<T>(context: &mut Context<'_>) -> Poll<T> {
    let _pending = pin!(tokio::task::yield_now()).poll(context);
    Poll::Pending
}

/// Only the connection's own task takes this lock, so it never waits.
fn lock<T>(shared: &Shared<T>) -> MutexGuard<'_, Buffered<T>> {
    shared.lock()
}

impl<T: AsyncWrite + Unpin> Buffered<T> {
    fn only_acknowledges_ping(&self) -> bool {
        self.waiting.len() == PING_BYTES && self.waiting.starts_with(&PING_ACKNOWLEDGED)
    }

    fn write_out(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.written < self.waiting.len() {
            let left = &self.waiting[self.written..];
            match ready!(Pin::new(&mut self.io).poll_write(context, left))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.written += written,
            }
        }
        (self.waiting, self.written) = (Vec::new(), 0);
        // An encrypted connection may hold back bytes that the socket did not take.
        Pin::new(&mut self.io).poll_flush(context)
    }
}

impl<T: AsyncRead + Unpin> Buffered<T> {
    /// Reads and discards bytes until the client closes.
    fn read_to_end(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let mut unwanted = [0; 1024];
        loop {
            let mut buffer = ReadBuf::new(&mut unwanted);
            let read = ready!(Pin::new(&mut self.io).poll_read(context, &mut buffer));
            if read.is_err() || buffer.filled().is_empty() {
                return Poll::Ready(());
            }
        }
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Gathered<T> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut buffered = lock(&self.0);
        if buffered.handed >= TURN_WRITE_BYTES {
            return next_turn(context);
        }
        let bytes = slices.iter().map(|slice| slice.len()).sum();
        if buffered.waiting.len() + bytes > GATHERED_MAX {
            ready!(buffered.write_out(context))?;
        }
        buffered.handed += bytes;
        if bytes > GATHERED_MAX {
            return Pin::new(&mut buffered.io).poll_write_vectored(context, slices);
        }
        if bytes >= FRAME_BYTES {
            // Usually more frames follow.
            let room = GATHERED_MAX - buffered.waiting.len();
            buffered.waiting.reserve(room);
        }
        for slice in slices {
            buffered.waiting.extend_from_slice(slice);
        }
        Poll::Ready(Ok(bytes))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Does nothing: the buffer is written at the end of the poll.
    fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut buffered = lock(&self.0);
        ready!(buffered.write_out(context))?;
        Pin::new(&mut buffered.io).poll_shutdown(context)
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Gathered<T> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut buffered = lock(&self.0);
        if buffered.read >= TURN_READ_BYTES {
            return next_turn(context);
        }
        let before = into.filled().len();
        let read = Pin::new(&mut buffered.io).poll_read(context, into);
        if into.filled().len() > before {
            buffered.read += into.filled().len() - before;
            buffered.heard = Instant::now();
        }
        read
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::time::sleep;

    use super::*;

    const ANSWER: &[u8] = b"answer";

    /// Serves a connection that reads this many bytes, acknowledges a ping, and answers later. Returns the length of
    /// the first packet that the client gets, and when.
    async fn first_packet(request_bytes: usize, answer_after: Duration) -> (usize, Duration) {
        let (mut client, server) = tokio::io::duplex(1024);
        tokio::spawn(gathering(server, async move |mut io| {
            io.read_exact(&mut vec![0; request_bytes]).await.unwrap();
            io.write_all(&[&PING_ACKNOWLEDGED[..], &[0; 8]].concat()).await.unwrap();
            sleep(answer_after).await;
            io.write_all(ANSWER).await.unwrap();
        }));
        let begun = Instant::now();
        client.write_all(&vec![0; request_bytes]).await.unwrap();
        let length = client.read(&mut [0; 1024]).await.unwrap();
        (length, begun.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn a_ping_that_came_with_a_request_is_acknowledged_with_the_answer() {
        let soon = PING_PATIENCE / 2;
        assert_eq!(first_packet(300, soon).await, (PING_BYTES + ANSWER.len(), soon));
    }

    #[tokio::test(start_paused = true)]
    async fn an_acknowledgement_does_not_wait_long_for_an_answer() {
        let (length, after) = first_packet(300, Duration::from_secs(1)).await;
        assert_eq!(length, PING_BYTES);
        assert!((PING_PATIENCE..PING_PATIENCE * 2).contains(&after), "{after:?}");
    }

    #[tokio::test]
    async fn a_busy_connection_lets_other_tasks_run_and_loses_nothing() {
        let sent = vec![7; 8 * TURN_WRITE_BYTES];
        let (mut client, server) = tokio::io::duplex(sent.len());
        client.write_all(&sent).await.unwrap();
        client.shutdown().await.unwrap();
        let mut echo = Box::pin(gathering(server, async |io| {
            let (mut from, mut to) = tokio::io::split(io);
            tokio::io::copy(&mut from, &mut to).await.unwrap();
        }));
        let mut echoed = vec![0; sent.len()];
        assert!((&mut echo).now_or_never().is_none());
        assert!(client.read(&mut echoed).await.unwrap() <= TURN_READ_BYTES);
        echo.await;
        let mut rest = Vec::new();
        assert_eq!(client.read_to_end(&mut rest).await.ok(), Some(sent.len() - TURN_READ_BYTES));
    }

    /// It asks whether the server lives.
    #[tokio::test(start_paused = true)]
    async fn a_lone_ping_is_acknowledged_at_once() {
        assert_eq!(first_packet(PING_BYTES, PING_PATIENCE / 2).await, (PING_BYTES, Duration::ZERO));
    }
}
