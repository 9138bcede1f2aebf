//! Bounds of connections, each with its unit, and what happens beyond it.

use std::time::Duration;

/// Bytes and header lines of an HTTP/1.1 request before its body. Each connection may buffer that many bytes, and no
/// budget counts them.
pub(crate) const HEAD_BYTES_MAX: usize = 128 << 10;

/// See [`HEAD_BYTES_MAX`].
pub(crate) const HEADERS_MAX: usize = 1024;

/// Bytes of a call's metadata; no budget counts them either.
pub(crate) const METADATA_BYTES_MAX: u32 = 128 << 10;

/// Calls of one connection that may be cancelled before anything was done for them. A client whose deadline has passed
/// cancels all its calls at once; etcd has no such limit.
pub(crate) const STREAMS_RESET_MAX: usize = 65_536;

/// File descriptors kept for files and peers; an eighth of the limit if that is more, because a large store has many
/// files. Client connections that would need them are refused.
pub(crate) const DESCRIPTOR_RESERVE: u64 = 150;

/// The most client connections if the process may have any number of descriptors.
pub const CONNECTIONS_MAX: usize = 65_536;

/// The fewest bytes that a client may send for one call ahead of what is read; the default of HTTP/2. A request takes its
/// window while it waits for memory. About as many bytes of its answer are queued for a client that does not read.
pub const STREAM_WINDOW_BYTES_MIN: u32 = (64 << 10) - 1;

/// The same where no budget decides: for members, whose snapshots must fill lines with a long delay, and for the gateway.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 1 << 20;

/// The same for a whole connection. It is more than all waiting requests may buffer; otherwise they would keep the rest
/// of admitted requests from arriving, and wait for these in vain.
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;

/// Bytes that an HTTP/2 connection reads before the others have their turn.
pub(crate) const TURN_READ_BYTES: usize = 64 << 10;

/// The same for the bytes that it writes.
pub(crate) const TURN_WRITE_BYTES: usize = 512 << 10;

/// Pause after a failed accept, so that a process without descriptors does not spin.
pub const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Time that a new connection has for its first request once the member stops.
pub(crate) const LAST_REQUEST_DEADLINE: Duration = Duration::from_millis(100);

/// Time that the other side has to close a connection after it was told that the connection ends.
pub(crate) const LINGER_DEADLINE: Duration = Duration::from_secs(1);

/// How long the acknowledgement of a ping that came with a request may wait for an answer.
pub(crate) const PING_PATIENCE: Duration = Duration::from_millis(20);

/// Time that running requests have to finish once the member stops.
pub(crate) const DRAIN_DEADLINE: Duration = Duration::from_secs(5);

/// Time that a client has for the handshake of TLS; as in etcd.
pub(crate) const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(10);

/// Handshakes under way on a kind of port. Beyond that, the oldest one gives way, because a client that means it needs
/// milliseconds.
pub(crate) const HANDSHAKES_MAX: usize = 16_384;

/// A handshake that has lasted this long may give way to a newer one. It is longer than handshakes take when thousands
/// of clients reconnect at once.
pub(crate) const HANDSHAKE_PATIENCE: Duration = Duration::from_secs(1);

/// Refused connections from one address for one cause are logged at most once in this time.
pub(crate) const REFUSAL_INTERVAL: Duration = Duration::from_secs(1);

/// Addresses for which this is remembered.
pub(crate) const REFUSALS_REMEMBERED: usize = 1024;
