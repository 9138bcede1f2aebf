//! Watches: raw streams, and watches that survive the failure of a member.

mod follow;
mod resumed;
mod stream;
mod task;

pub use self::resumed::Watch;
pub use self::stream::{WatchAnswer, WatchStream};
