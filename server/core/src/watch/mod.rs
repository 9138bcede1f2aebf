//! The pure part of Watch: matching keys with watches, and encoding events. Queues, streams and time are handled
//! outside this crate.

mod matcher;
mod wire;

pub use self::matcher::Matcher;
pub use self::wire::{encode_event, event_len};
