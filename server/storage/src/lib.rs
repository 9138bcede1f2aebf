//! Everything that survives a power cut: the write-ahead log, checkpoints on sled, the data directory. Blocking; no
//! async code.
//!
//! ```text
//! member/
//!   LOCK  FORMAT  CURRENT     datadir: one process, one owner, which state is live
//!   wal/<seq>.seg             log: entries, vote, committed; one frame a group commit
//!   state-<n>/                sled_store: immutable rows, then their meta
//!   state-<n>/mirror          sled_store/mirror: the second copy of what sled has
//!   state-<n>/values/         split_store: immutable files of blocks, which rows name
//!   ballast                   space: room for a start or a checkpoint on a full disk
//! ```
//! Guarantees: a callback or a return reports "durable" only after a sync that reaches the device. After a power cut, a
//! state is exactly the last committed checkpoint, and the durable part of the log covers it. Damage is detected and
//! refused, never ignored. A failed sync is never retried.
//!
//! The content of entries, blocks and rows is not interpreted here.

pub mod checkpointer;
pub mod datadir;
pub mod fs;
pub mod log;
pub mod receive;
pub mod sled_store;
pub mod space;
pub mod split_store;
