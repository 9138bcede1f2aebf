//! Every limit that the replicated state depends on, with its unit, etcd's value, and what happens at the limit.

/// Bytes of a tombstone besides its key: the key's tag and length, its revision, and its heads in block and outline.
pub(crate) const TOMBSTONE_BYTES: u64 = 28;

/// Maximum number of records in one block of history. sled packs best at about this number: measured with 16 revisions
/// in a record, it loads 700 k/s and leaves no blob file.
pub const BLOCK_RECORDS_MAX: usize = 16;

/// Maximum bytes of records in one block, unless a single record is larger. sled moves large items to blob files that
/// it never syncs, so items stay far below that size.
pub const BLOCK_BYTES_MAX: usize = 6 * 1024;

/// Bytes from which a value is compressed, and stored apart from its key. It then has a block of its own, which would cost
/// a smaller value more time and memory than it saves.
pub const LARGE_VALUE_BYTES: usize = 2 << 10;

/// Plain bytes of all compressed values of one entry. Further values stay plain, and an entry that claims more is refused
/// with `NotDecompressed`.
pub const COMPRESSED_BYTES_MAX: usize = 8 << 20;

/// Bytes of a value that may become a dictionary.
pub const DICTIONARY_BYTES_MAX: usize = 256 << 10;

/// Bytes of all dictionaries, which members keep in memory and the quota does not count: one for each of 2,000 workloads
/// of Kubernetes. Beyond it, none is added, and new kinds of values are compressed with the most similar one.
pub const DICTIONARIES_BYTES_MAX: usize = 32 << 20;

/// Number of dictionaries, with the same effect. Each large value is compared with all of them.
pub const DICTIONARIES_MAX: usize = 4096;

/// Largest time to live of a lease, in seconds; etcd's `MaxLeaseTTL`. A larger one is refused with `LeaseTtlTooLarge`.
pub const LEASE_TTL_SECONDS_MAX: i64 = 9_000_000_000;

/// Largest revision, index, term or version in a snapshot or journal; a file with a larger one is refused. The key index
/// has 60 bits for a revision, and a restored cluster goes on counting.
pub const COUNTER_MAX: u64 = 1_000_000_000_000_000_000;

/// Revisions that a restore and a recovery skip: more than a cluster gives out between its last copy and its loss.
pub const REVISIONS_SKIPPED: u32 = 1_000_000_000;

/// Bytes that a lease without keys counts against the quota: about the memory that it takes (`tests/core/lease_memory.rs`).
pub const LEASE_BYTES: u64 = 200;

/// Bytes of the name of a user, a role or a member. Earlier releases cannot store a user or role with a longer one. A
/// request beyond this limit or one of the next ones is refused before it reaches the log ([`crate::excess`]).
pub const NAME_BYTES_MAX: usize = 1023;

/// Bytes of a password's hash; those of bcrypt have 60.
pub const PASSWORD_HASH_BYTES_MAX: usize = 1024;

/// Bytes of a permission's key, and of its range end.
pub const PERMISSION_KEY_BYTES_MAX: usize = 64 << 10;

/// Bytes of one user with its roles, or of one role with its permissions: about 25,000 short ones. Each change writes
/// the whole user or role.
pub const AUTH_ITEM_BYTES_MAX: usize = 4 << 20;

/// Bytes of all users and roles, which the quota does not count: more than 100,000 users with a role each.
pub const AUTH_BYTES_MAX: usize = 128 << 20;

/// Bytes that a user or role counts against these two limits besides its texts, for the memory around them.
pub const AUTH_ITEM_BYTES: usize = 256;

/// The same for each role of a user, and each permission of a role.
pub const AUTH_GRANT_BYTES: usize = 128;

/// Quotas of prefixes and users together. Each has series in the metrics, and a change copies the settings of all. One
/// more is refused with `TooManyQuotas`, so all members must have the same value.
pub const QUOTAS_MAX: u16 = 4096;

/// Bytes of a quota's prefix, which is a label in the metrics. A longer one is refused before it reaches the log.
pub const QUOTA_PREFIX_BYTES_MAX: usize = 1024;

/// Members of a cluster, including learners. Each change of the membership is an entry with all their peer URLs.
pub const MEMBERS_MAX: usize = 128;

/// Peer URLs of a member, and client URLs.
pub const MEMBER_URLS_MAX: usize = 64;

/// Bytes of one such URL; a host name has at most 253.
pub const MEMBER_URL_BYTES_MAX: usize = 512;

/// Raised alarms, beyond which only the ids of members get further ones. etcd accepts any id, and each write and each
/// status looks at all alarms.
pub const ALARMS_MAX: usize = 1024;

/// Keys read from the index while its lock is held once. A range can have millions of keys, and other users of the
/// index wait for the lock.
pub const INDEX_PAGE_KEYS: usize = 256;

/// Keys that a read looks at before it checks whether to go on. A read from memory stops there, because it runs on a
/// thread that serves other requests too. Up to this limit it takes less than a millisecond.
pub const READ_KEYS_AHEAD: usize = 16 * INDEX_PAGE_KEYS;

/// Bytes that a read from memory copies before it stops, for the same reason.
pub const ANSWER_BYTES_AHEAD: u64 = 1 << 20;

/// Maximum bytes of records in one answer: etcd's gRPC messages can have 2 GiB, including a header.
pub const ANSWER_BYTES_MAX: u64 = (1 << 31) - (1 << 10);

/// Bytes of one piece of an answer that is larger than [`ANSWER_BYTES_AHEAD`], plus at most one record.
pub const ANSWER_PIECE_BYTES: usize = 256 << 10;

/// Bytes of memory that a key of a decoded answer takes, besides two copies of its record.
pub const ANSWER_KEY_BYTES: u64 = 256;

/// Bytes of memory that an operation takes in the answer of a transaction.
pub const ANSWER_OP_BYTES: u64 = 128;

/// The work of visiting one key, in the unit of [`TXN_WORK_MAX`]. Results of entries depend on it.
pub const KEY_WORK: u64 = 16;

/// The work of one transaction, in bytes of values that it compares, sorts or keeps with `ignore_value`; or four million
/// keys. Nothing else is applied during that fraction of a second. Beyond it, the transaction is refused with
/// `TooMuchWork`. Proposers write the limit into the entry, so another release may choose another one.
pub const TXN_WORK_MAX: u64 = 64 << 20;

/// Keys that a transaction may look at on the member that answers it, including deleted ones.
pub const TXN_KEYS_MAX: u64 = 2 * TXN_WORK_MAX / KEY_WORK;

/// Passes over the whole store that a transaction which only reads may make besides.
pub(crate) const READ_TXN_PASSES: u64 = 4;

/// Changes of one entry that are listed as events. Beyond this or [`EVENT_BYTES_MAX`], none is listed, and watchers
/// read the revision from history: a list of a million events would take more memory than the changes themselves.
pub const EVENTS_MAX: u64 = 8192;

/// Bytes of the records of one entry's events, with those that they replace.
pub const EVENT_BYTES_MAX: u64 = 4 << 20;

/// Keys of one compaction step. Entries are applied between the steps, so compaction doesn't hold up writes.
pub const COMPACT_STEP_KEYS: usize = 64;

/// Approximate number of blocks that compaction marks between two checkpoints. Each marked block costs the next
/// checkpoint a fraction of a microsecond during which no entry is applied. A block that keeps some of its records also
/// costs the checkpointer, which pauses between its writes, tens of microseconds.
pub const COMPACT_BLOCKS_MAX: usize = 65_536;

/// Maximum number of blocks that one step of packing sparse blocks looks at. No entry is applied during a step, which
/// takes about a microsecond for each block or moved record.
pub const MERGE_BLOCKS_MAX: usize = 256;

/// Maximum number of records that one such step moves; see [`MERGE_BLOCKS_MAX`].
pub const MERGE_RECORDS_MAX: u32 = 128;

/// Transactions nested deeper than this are refused as having too many operations. etcd counts at least one operation
/// per level, so with its default limit it refuses them too. Requests of clients are less deep: prost reads 100 nested
/// messages, which are about 50 transactions.
pub const TXN_DEPTH_MAX: usize = 128;

/// Requests of one session that can be open at once. Request numbers that are further above the last settled one are
/// refused. This limit and the three below are part of the replicated state: all members must have the same values.
pub const REQUEST_WINDOW: u32 = 128;

/// Maximum number of remembered sessions, about 250 bytes of memory each. Beyond it, the least recently used session is
/// forgotten.
pub const REQUEST_SESSIONS_MAX: usize = 4096;

/// Maximum number of remembered answers of all sessions together: 64 MiB if all have the maximum size, about 10 MiB if
/// they are answers to puts. Beyond it, whole sessions are forgotten, the least recently used first.
pub const REQUEST_ANSWERS_MAX: usize = 65_536;

/// Maximum bytes of one remembered answer. Of a larger answer only the revision is kept.
pub const REQUEST_ANSWER_BYTES_MAX: usize = 1024;

/// Bytes of memory beyond which an answer is certainly too large to be remembered, so that members stop building it. An
/// encoded key has at least 7 bytes and takes less than 64 times that in memory; an operation has at least 3.
pub const REQUEST_ANSWER_MEMORY_MAX: u64 = 64 * REQUEST_ANSWER_BYTES_MAX as u64;

const _: () = assert!(ANSWER_KEY_BYTES <= 48 * 7 && ANSWER_OP_BYTES <= 48 * 3, "see above");
const _: () = assert!(REQUEST_WINDOW as usize <= REQUEST_ANSWERS_MAX, "one session must fit");
const _: () =
    assert!(BLOCK_BYTES_MAX * 19 < 512 * 1024 / 4 - 20, "19 items of a sled leaf must not spill");
