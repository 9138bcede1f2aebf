//! Values that are calculated from users and roles when a request first needs them, so that a change does not pay for
//! them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;

use super::rights::Rights;

/// Bytes of all [`Unions`] together. Beyond it, the earlier ones are dropped, and calculated again when needed.
const UNIONS_BYTES_MAX: usize = 16 << 20;

/// A cache that is no part of its owner's value. A copy of the owner is made to be changed, so it starts without.
#[derive(Default)]
pub(super) struct Derived<T>(pub(super) T);

impl<T: Default> Clone for Derived<T> {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl<T> PartialEq for Derived<T> {
    fn eq(&self, _other: &Self) -> bool {
        true
    }
}

impl<T> Eq for Derived<T> {}

impl<T> fmt::Debug for Derived<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

/// For users with many roles: the ranges that all their roles permit together.
#[derive(Default)]
pub(super) struct Unions(Mutex<Kept>);

#[derive(Default)]
struct Kept {
    by_user: BTreeMap<String, Arc<Rights>>,
    bytes: usize,
}

impl Unions {
    /// The union of this user. `calculate` runs without the lock, so other users do not wait for it.
    pub(super) fn of(&self, user: &str, calculate: impl FnOnce() -> Rights) -> Arc<Rights> {
        let lock = || self.0.lock();
        if let Some(rights) = lock().by_user.get(user) {
            return Arc::clone(rights);
        }
        let rights = Arc::new(calculate());
        let bytes = user.len() + rights.bytes();
        let mut kept = lock();
        if kept.bytes + bytes > UNIONS_BYTES_MAX {
            *kept = Kept::default();
        }
        kept.bytes += bytes;
        kept.by_user.insert(user.to_owned(), Arc::clone(&rights));
        rights
    }
}
