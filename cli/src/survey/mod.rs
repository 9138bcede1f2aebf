//! The state of all members, from their status and their metrics. `top` shows it, `doctor` judges it, and
//! `cluster rolling-restart` waits for it.

mod figures;
mod reader;
pub(crate) mod view;

#[cfg(test)]
pub(crate) use self::figures::{Leadership, Rates};
pub(crate) use self::reader::Reader;
#[cfg(test)]
pub(crate) use self::view::Alarm;
pub(crate) use self::view::{Row, State, View, name};
