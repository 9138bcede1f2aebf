//! etcd's write-ahead log, which after a crash has writes that the database lacks.
//!
//! ```text
//!   log      bytes -> records; tells a torn end from damage
//!   tail     which entries count: the log also has entries that a new leader replaced
//!   replay   request -> our command -> State::apply; release says which permissions etcd checked
//!   members  changes of the members
//!   v2       names the data of the v2 store, which stays behind
//! ```

mod log;
mod members;
mod release;
mod replay;
mod request;
mod tail;
mod v2;

pub use self::log::{Damage, Entry, Log, Record};
pub(crate) use self::members::MemberChange;
pub use self::release::Release;
pub use self::replay::Replay;
pub use self::tail::Tail;
pub(crate) use self::v2::V2Store;

/// A message by the numbers of its fields, so that tests do not depend on the definitions that they check.
#[cfg(test)]
#[derive(Default)]
struct Message(Vec<u8>);

#[cfg(test)]
impl Message {
    fn number(mut self, field: u32, value: u64) -> Self {
        prost::encoding::uint64::encode(field, &value, &mut self.0);
        self
    }

    fn bytes(mut self, field: u32, value: &[u8]) -> Self {
        prost::encoding::bytes::encode(field, &value.to_vec(), &mut self.0);
        self
    }
}
