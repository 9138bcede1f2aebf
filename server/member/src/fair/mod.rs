//! Fair queueing: if requests must wait, clients take turns by the cost of their requests, however many each has sent.
//!
//! ```text
//!   flow        whose request it is: user, connection, kind of key
//!   queue       the order of turns                                    pure
//!   semaphore   permits in that order, for memory and for the rest
//!   window      how much may be in flight, judged by the latency      pure
//!   census      who asks for how much, and each member's part of that pure
//!   modesty     whether some client asks for much less than the rest  pure
//!   throttle    a semaphore of that size
//!   trickle     a few small writes, while a checkpoint is overdue
//! ```
//!
//! Behind a throttle, requests are served in the order of their arrival: in the log, by the runtime, on the disk. So the
//! window keeps those queues short, and the backlog waits where it can be overtaken.
//!
//! Writes wait at the member of their client, where they can still be refused or cancelled. The leader has the window for
//! all of them, and tells each member its part with every reply.

mod census;
mod flow;
mod modesty;
mod queue;
mod semaphore;
mod throttle;
mod trickle;
mod window;

pub(crate) use self::flow::Demand;
pub use self::flow::{Flow, Kind};
pub(crate) use self::queue::{Queue, Ticket};
pub(crate) use self::semaphore::{Permit, Semaphore};
pub(crate) use self::throttle::{Throttle, Turn};
pub(crate) use self::trickle::Trickle;
