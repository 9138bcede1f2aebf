//! Fair queueing: if requests must wait, clients take turns by the cost of their requests, however many each has sent.
//!
//! ```text
//!   flow        whose request it is: user, connection, kind of key
//!   queue       the order of turns                                    pure
//!   semaphore   permits in that order, for memory and for the rest
//!   window      how much may be in flight, judged by the latency      pure
//!   lightest    whether a client asks for much less than the others   pure
//!   throttle    a semaphore of that size
//! ```
//!
//! Behind a throttle, requests are served in the order of their arrival: in the log, by the runtime, on the disk. So the
//! window keeps those queues short, and the backlog waits where it can be overtaken.
//!
//! Writes wait at the member of their client, where they can still be refused or cancelled. Each member has its own
//! window. All see the latency of the same log, so together they keep its queue short. Their reports say only which member
//! has a light client, and which has a backlog.
//!
//! These places order their requests by the fair queue:
//!
//! ```text
//!   requests wait for       in                    cost
//!   memory                  each pool of budget   their bytes
//!   the log; a read index   a throttle each       bytes and keys; the same for each read
//!   a thread that reads     threads/readers       the time that the read took
//!   a scan of history       watch/lagging         the same for each turn
//! ```
//!
//! Other places do not. Admitted proposals (`quorum/forward.rs`) and snapshots (`request/backup_queue.rs`) wait in the
//! order of their arrival, and logins take turns by address (`credentials/queue.rs` in the server).
//!
//! If writes waited at the leader instead, the response for a light client would wait behind the others of its member.
//! Short queues mean small batches, which cost throughput, so the window is tight only while any member has a light
//! client. An overdue checkpoint narrows it too.

mod flow;
mod lightest;
mod queue;
mod semaphore;
mod throttle;
mod window;

pub(crate) use self::flow::Demand;
pub use self::flow::{Flow, Kind};
pub(crate) use self::queue::{Queue, Ticket};
pub(crate) use self::semaphore::{Capacity, Permit, Semaphore};
pub(crate) use self::throttle::{Throttle, Turn};
