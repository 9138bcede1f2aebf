//! Limits for calls. Each comment has the unit, and says what happens beyond the limit.

use std::time::Duration;

/// Bytes by which a gRPC message may exceed the largest write: etcd's `grpcOverheadBytes`. A larger message is refused
/// before it is read.
pub(crate) const GRPC_OVERHEAD_BYTES: usize = 512 * 1024;

/// Time that a health check may wait for its read; etcd's request timeout.
pub(crate) const HEALTH_READ_DEADLINE: Duration = Duration::from_secs(7);

/// Keys in the first piece of a streamed range, as in etcd; later pieces adapt to their size in bytes.
pub(crate) const STREAM_KEYS_FIRST: u64 = 10;

/// Maximum number of keys in one piece of a streamed range, even if the keys are small.
pub(crate) const STREAM_KEYS_MAX: u64 = 65_536;

/// Maximum number of renewals of one stream that are in progress at once. Further ones are not read yet.
pub(crate) const LEASE_RENEWALS_PER_STREAM: usize = 256;

/// Bytes that a stream, or a call that waits for a lock, counts besides its metadata; an idle watch stream takes that
/// much. See `retained` for the limit.
pub(crate) const LASTING_CALL_BYTES: usize = 24 << 10;

/// Bytes up to which a message is received, or unpacked, before it has a share of the budget: one frame of HTTP/2.
pub(crate) const SMALL_MESSAGE_BYTES: usize = 16 << 10;

/// Copies of a request that are in memory until it is answered: as received, as proposal, and on the way to the leader.
pub(crate) const MESSAGE_COPIES: u64 = 3;

/// Bytes of memory for one comparison or operation of a transaction, as message, as command, in the checks and in the
/// answer.
pub(crate) const TXN_PART_BYTES: u64 = 1024;

/// Comparisons and operations of a transaction at all depths together, unless `--max-txn-ops` allows more at one level.
/// etcd limits each level alone. Beyond it, the transaction has too many operations.
const TXN_PARTS_MAX: usize = 32_768;

/// See [`TXN_PARTS_MAX`].
pub(crate) fn txn_parts_max(txn_ops_max: usize) -> usize {
    TXN_PARTS_MAX.max(txn_ops_max.saturating_mul(3))
}
