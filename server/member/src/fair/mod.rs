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
