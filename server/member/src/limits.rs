//! Limits of the member: queues, entries, checkpoints, leases, watches. Each states its unit and what happens beyond it.
//! `timing.rs` has the time limits between members, and `memory.rs` the limits that follow from the memory.

use std::time::Duration;

/// Bytes of log entries in one request to a peer. One entry is always sent, however large, or the peer would never get
/// it.
pub const APPEND_BYTES_MAX: usize = 1 << 20;

/// Append requests that may wait for one follower's answer. Beyond that, entries gather and are sent together.
pub const APPENDS_UNDER_WAY_MAX: usize = 8;

/// Calls with proposals that a leader serves at once for one follower. Beyond that, the follower's proposals gather.
pub const PROPOSALS_UNDER_WAY_MAX: usize = 64;

/// Bytes of proposals after which one call to the leader takes no more.
pub(crate) const FORWARD_BYTES_MAX: usize = 1 << 20;

/// Proposals in one call to the leader, and proposals that wait for the next call. Beyond that, callers wait.
pub(crate) const FORWARD_PROPOSALS_MAX: usize = 1024;

/// The newest entries of the log whose tickets a member remembers. If a leader fails, the outcome of a forwarded write
/// that lies further back is unknown.
pub(crate) const TICKETS_REMEMBERED: usize = 16_384;

/// Processes of other members whose last call a leader remembers, to recognize a repeated one. Beyond that, it forgets
/// the process that it heard first, which has ended long ago.
pub(crate) const SENDERS_REMEMBERED: usize = 1024;

/// Bytes of one message between members. No flag changes this: a member with a lower limit would refuse its leader's
/// entries for ever.
pub const PEER_MESSAGE_BYTES_MAX: usize = 512 << 20;

/// Bytes per millisecond that even a slow line between members carries: a request may take that much longer.
pub(crate) const SLOW_LINE_BYTES_PER_MS: u64 = 256;

/// The usual duration of a sync from which a disk may count as slow; etcd's recommendation. Below it, differences are
/// noise.
pub(crate) const SLOW_SYNC_MIN: Duration = Duration::from_millis(10);

/// A disk counts as slow or stalled only if it takes this many times as long as another voter's.
pub(crate) const SLOWER_FACTOR: u32 = 10;

/// Syncs of which the median is a disk's usual time. Older ones are forgotten.
pub(crate) const SYNC_SAMPLES: usize = 9;

/// Bytes of a frame up to which its sync is such a sample. Larger ones measure the load, not the disk.
pub(crate) const SYNC_SAMPLE_BYTES_MAX: u64 = 256 << 10;

/// Entries applied between two published Views: publishing each entry by itself would cost too much.
pub const APPLY_SLICE_ENTRIES: usize = 64;

/// The most entries that the thread of consensus applies by itself. For more, waking the applier's thread is worth its
/// cost, and consensus goes on meanwhile.
pub(crate) const APPLY_AT_ONCE_ENTRIES_MAX: usize = 32;

/// Bytes of changes in no durable checkpoint, in quarters of the bytes of one checkpoint, from which this member's clients
/// get only a narrow window, until the checkpoint in flight is durable.
pub(crate) const UNSEALED_NARROW: u64 = 8;

/// The same at which applying waits for that checkpoint, so that a disk that is slower than the clients of other members
/// does not fill the memory. Then all clients of this member wait.
pub(crate) const UNSEALED_MAX: u64 = 24;

/// The same at which applying waits even within a batch: a few small entries can delete or copy much.
pub(crate) const UNSEALED_WITHIN_BATCH_MAX: u64 = 32;

/// The same from which the checkpoint in flight makes no more pauses. Its pauses keep writes quick, but beyond
/// [`UNSEALED_NARROW`] they would hold them up.
pub(crate) const UNSEALED_URGENT: u64 = 5;

/// Bytes that a lone entry takes in the log: one sector.
pub(crate) const ENTRY_BYTES_MIN: u64 = 512;

/// Bytes that sled may write to delete the row of a lease: its mark, and their leaves.
pub(crate) const MARK_BYTES: u64 = 256;

/// A changed state is checkpointed at least this often, so that a start has little to replay.
pub const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(30);

/// The number of leaders that a member remembers.
pub const LEADERS_REMEMBERED: usize = 64;

// Fair queueing and accounting use the same measure.
pub(crate) use kvd_telemetry::ledger::{CALL_COST, KEY_COST};

/// The cost of all members' writes that may be in flight whatever their latency, and of a member's reads that wait for a read index.
/// With less, their batches would be too small.
pub(crate) const WINDOW_MIN: u64 = 64 * CALL_COST;

/// The cost of the writes in flight while a checkpoint is overdue. The applier could wait for the checkpoint instead, but
/// then a modest client would wait as long as the greedy one.
pub(crate) const NARROW_WINDOW: u64 = 8 * CALL_COST;

/// How long requests may queue behind a throttle. Further ones wait in front of it, in a fair order.
pub(crate) const FAIR_SLACK: Duration = Duration::from_millis(50);

/// The same while a client asks for much less than the others. It is not the rule, because smaller batches cost
/// throughput. A batch of expired leases may delay a write by as much.
pub(crate) const FAIR_SLACK_FOR_LIGHT: Duration = Duration::from_millis(4);

/// Percentage of the quota above which the log warns once; a metric stays set as long as it lasts.
pub(crate) const QUOTA_WARNING_PERCENT: u64 = 80;

/// Percentage of the quota below which its alarm is taken back. It is below 100 so that the alarm does not come and go.
pub(crate) const QUOTA_CLEAR_PERCENT: u64 = 90;

/// How often a member checks whether its state takes more disk space than it needs.
pub(crate) const RECLAIM_LOOK: Duration = Duration::from_secs(2);

/// Pause after a failed attempt to free disk space, unless a client asks for another attempt.
pub(crate) const RECLAIM_RETRY: Duration = Duration::from_secs(30);

/// sled's file is copied if it takes more than this percentage of its live data, or of the space that its data
/// took when it was last rewritten.
pub(crate) const RECLAIM_RATIO_PERCENT: u64 = 200;

/// The same after a compaction, so that freeing a byte copies at most three. It is not the rule, because sled may take
/// this much for small records without any garbage.
pub(crate) const RECLAIM_COMPACTED_PERCENT: u64 = 133;

/// Pause after a step of rewriting a state, in multiples of that step's length, so that the log gets the disk in
/// between.
pub(crate) const RECLAIM_PAUSE: u32 = 1;

/// A file of blocks is copied if one in so many of its bytes is dead, so freeing a byte copies at most four.
pub(crate) const RECLAIM_DEAD_ONE_IN: u64 = 5;

/// The same while space is short, or if a client asks.
pub(crate) const RECLAIM_THOROUGH_ONE_IN: u64 = 32;

/// Size in bytes from which it matters whether the system keeps a state's rarely read history in memory.
pub(crate) const HISTORY_BYTES: u64 = 256 << 20;

/// Revisions per key from which a state is mostly history.
pub(crate) const HISTORY_REVISIONS_PER_KEY: u64 = 4;

/// Bytes of values that a write compresses on the thread that serves clients, in less than a millisecond. More are
/// compressed by a reader's thread.
pub(crate) const COMPRESS_AT_ONCE_BYTES_MAX: usize = 64 << 10;

/// How often a member checks whether a scrub is due and whether dictionaries are unused.
pub const COMPRESSION_POLL: Duration = Duration::from_secs(10);

/// Time from the end of a scrub until the next one.
pub(crate) const SCRUB_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// The most plain bytes that a scrub reads in a microsecond, which is megabytes in a second.
pub(crate) const SCRUB_BYTES_PER_MICRO: u64 = 32;

/// The shortest pause after a step of a scrub, in multiples of that step's length.
pub(crate) const SCRUB_PAUSE: u32 = 3;

/// Clients that may wait until disk space is freed; further clients wait to be queued.
pub(crate) const RECLAIM_ASKED_MAX: usize = 16;

/// Bytes of log kept below the last checkpoint although this member does not need them, so that a peer that was away
/// for a while catches up from the log instead of a snapshot.
pub const LOG_RETAINED_BYTES: u64 = 64 << 20;

/// Percentage of the state's size: no more log than that is kept for such a peer, because sending the missing part of
/// the state costs less.
pub(crate) const LOG_RETAINED_PERCENT: u64 = 8;

/// Bytes of log kept for such a peer however small the state is.
pub(crate) const LOG_RETAINED_BYTES_MIN: u64 = 16 << 20;

/// Entries between two samples of the state's hashes, by which members find out that their states differ. It must be
/// the same on all members, or they have few indexes to compare at.
pub const STATE_SAMPLE_ENTRIES: u64 = 1024;

/// Samples that a member keeps: a peer may be that many samples behind and can still be compared.
pub(crate) const STATE_SAMPLES_KEPT: usize = 64;

/// How often members compare their samples.
pub const STATE_COMPARE_INTERVAL: Duration = Duration::from_secs(1);

/// Rebuilds of a diverged state in a row. Beyond that the machine is at fault, and an operator must look at it.
pub(crate) const STATE_REBUILDS_MAX: u32 = 3;

/// How long a rebuilt member must agree with the others before its rebuilds are forgotten.
pub(crate) const STATE_REBUILDS_FORGOTTEN_AFTER: Duration = Duration::from_secs(600);

/// How long physical compaction waits for a reader before the log warns: until that reader ends, no disk space is
/// freed.
pub(crate) const COMPACTION_BLOCKED_TOLD_AFTER: Duration = Duration::from_secs(60);

/// The most bytes of log kept because the journal of the backup lacks them.
pub(crate) const LOG_RETAINED_FOR_BACKUP_BYTES: u64 = 256 << 20;

/// The most leases that one entry renews: a few kilobytes, applied in well under a millisecond.
pub const LEASE_RENEWALS_PER_ENTRY_MAX: usize = 1000;

/// Renewals that may wait for an entry on the leader; more wait to be let in.
pub(crate) const LEASE_RENEWALS_WAITING_MAX: usize = 65_536;

/// Expired leases in the first and smallest batch. Further ones wait for the next batch.
pub(crate) const LEASE_BATCH_MIN: usize = 4;

/// Expired leases in the largest batch.
pub(crate) const LEASE_BATCH_MAX: usize = 2048;

/// Bytes that the keys of expired leases in flight take in memory: some thousand keys. Further leases wait, but a single
/// lease ends whatever its size.
pub(crate) const LEASE_BATCH_KEY_BYTES: u64 = 1 << 20;

/// The most leases whose remaining time one entry notes. There is at most one such entry per
/// [`LEASE_REMAINING_INTERVAL`]: a million leases take a quarter of an hour, and leave the log to the clients.
pub(crate) const LEASE_REMAINING_PER_ENTRY_MAX: usize = 1000;

/// See [`LEASE_REMAINING_PER_ENTRY_MAX`].
pub(crate) const LEASE_REMAINING_INTERVAL: Duration = Duration::from_secs(1);

/// Leases checked per interval for whether their remaining time must be noted.
pub(crate) const LEASE_REMAINING_LOOKED_AT_MAX: usize = 20_000;

/// Leases read under one hold of the clock's lock: the applier may have to wait that long.
pub(crate) const LEASE_PAGE: usize = 2000;

/// Snapshots that clients may take at a time: each keeps compaction from freeing anything. Further clients wait.
pub(crate) const BACKUPS_MAX: usize = 2;

/// Clients that may wait for a snapshot: installers ask one member from all hosts at once. Further ones are refused.
pub(crate) const BACKUPS_WAITING_MAX: usize = 64;

/// How long a client may take no part of its snapshot while others wait for its turn. Beyond it, the transfer is aborted.
pub(crate) const BACKUP_STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Bytes per second below which a client that takes a large answer is cut off once [`TAKING_GRACE`] is over, because
/// compaction frees nothing meanwhile. A snapshot is only cut off if the member needs that space.
pub(crate) const TAKEN_BYTES_PER_SECOND_MIN: u64 = 4 << 20;

/// See [`TAKEN_BYTES_PER_SECOND_MIN`].
pub(crate) const TAKING_GRACE: Duration = Duration::from_secs(60);

/// The time in which a receiver must take that many bytes, because compaction frees nothing meanwhile.
pub(crate) fn taking_time(bytes: u64) -> Duration {
    TAKING_GRACE + Duration::from_secs(bytes / TAKEN_BYTES_PER_SECOND_MIN)
}

/// Bytes of one piece of a snapshot's stream.
pub const SNAPSHOT_PIECE_BYTES: usize = 1 << 20;

/// Bytes of a request or an answer that no budget counts: its call takes more than that anyway.
pub(crate) const UNCOUNTED_BYTES: u64 = 4 << 10;

/// Bytes up to which a share of a budget is small; those up to a quarter of it have a pool of their own. Up to 1 MiB a
/// share is medium, and beyond that large.
pub(crate) const SMALL_SHARE_BYTES: u64 = 64 << 10;

/// Bytes that a call takes besides its message.
pub const CALL_BYTES: u64 = 8 << 10;

/// Time after which a client that neither sends its request nor takes its answer loses its connection, if other requests
/// wait for that memory.
pub(crate) const STALL_GRACE: Duration = Duration::from_secs(3);

/// Bytes per second, over at least [`STALL_GRACE`], below which a connection stalls.
pub(crate) const STALL_BYTES_PER_SECOND: u64 = 32 << 10;

/// The work up to which a request is brief: it runs without waiting for long ones.
pub(crate) const BRIEF_WORK: u64 = 256 << 10;

/// Bytes of memory up to which an answer is built before it has its share of the budget, and up to which the applier builds
/// one.
pub(crate) const BRIEF_ANSWER_BYTES: u64 = 4 << 20;

/// Lists of all leases that are built at a time. Further ones wait.
pub(crate) const LEASE_LISTS_MAX: usize = 2;

/// Writes that all users without a role together may make at once on one member. Further ones get
/// `etcdserver: too many requests`.
pub(crate) const ROLELESS_WRITES_AT_ONCE: u32 = 100;

/// Time after which they may make one more.
pub(crate) const ROLELESS_WRITE_INTERVAL: Duration = Duration::from_secs(10);

/// Bytes of responses that wait in one watch stream; beyond that, its watchers read from history later, at the pace of
/// their client.
pub(crate) const WATCH_STREAM_BYTES_MAX: usize = 1 << 20;

/// Bytes up to which revisions that wait for the same watch become one response: a frame of HTTP/2, which a stream
/// copies anyway.
pub(crate) const WATCH_RESPONSE_JOINED_BYTES_MAX: usize = 16 << 10;

/// Bytes that may wait in a watch stream however much waits in the others.
pub(crate) const WATCH_STREAM_BYTES_MIN: usize = 16 << 10;

/// Answers to a watch stream's requests that may wait for its client; beyond that, the next request waits too.
pub(crate) const WATCH_ANSWERS_MAX: usize = 128;

/// Watchers that one scan of history serves, so that history is not read once per watcher.
pub(crate) const CATCH_UP_WATCHERS: usize = 512;

/// Revisions in one response to a watcher that catches up.
pub(crate) const CATCH_UP_REVISIONS: usize = 1000;

/// Changes that one scan of history visits before it lets others read.
pub(crate) const CATCH_UP_CHANGES: usize = 8192;

/// Bytes of events that one scan of history gathers, unless one revision has more.
pub(crate) const CATCH_UP_BYTES: usize = 1 << 20;

/// Bytes of memory for the events of one revision. Those of a larger one are read while they are sent.
pub(crate) const REVISION_BYTES_MAX: usize = 4 * CATCH_UP_BYTES;

/// Bytes of events that one watcher is offered at once, unless one revision has more: they fit beside what may still
/// wait when its stream reports room.
pub(crate) const CATCH_UP_OFFER_BYTES: usize = WATCH_STREAM_BYTES_MAX / 2 - (1 << 10);

/// Revisions that a watcher may lack to be brought up to date under the lock of the watch hub, while other watches
/// wait.
pub(crate) const CATCH_UP_NEAR: i64 = 256;

/// Bytes of events after which the hub gives other tasks their turn, before it has filled the queue of a stream.
pub(crate) const HUB_TURN_BYTES: usize = WATCH_STREAM_BYTES_MAX / 4;

/// A delivery to a watcher counts as so many of those bytes. It is much cheaper than the stream's write, so a short
/// turn would only make streams write more often.
pub(crate) const DELIVERY_BYTES: usize = 16;
