//! The rights of one user, the tenant, and a judge of what the tenant saw and did.
//!
//! Each right is to the keys below [`area`], is given once and taken back once. Both happen at a known revision of the
//! store, so no clock is needed: an answer or an event from outside of this span is a violation, whichever member sent
//! it, and however late.

use std::sync::Arc;

use parking_lot::Mutex;

/// The rights so far; clones refer to the same.
#[derive(Clone, Default)]
pub struct Rights {
    shared: Arc<Mutex<Shared>>,
}

#[derive(Default)]
struct Shared {
    rights: Vec<Right>,
    uses: Vec<Use>,
    denied: Option<String>,
}

/// A right, with the revisions that the answers to its changes stated.
#[derive(Default)]
struct Right {
    given: Option<i64>,
    is_leaving: bool,
    taken: Option<i64>,
}

/// Something that the tenant was told or allowed to do, which needs a right.
struct Use {
    right: usize,
    revision: i64,
    what: String,
}

/// The keys that a right is to: all that begin with this.
#[must_use]
pub fn area(right: usize) -> String {
    format!("own/{right}/")
}

/// The right that a key needs; `None` if it needs one that the tenant never gets.
fn right_to(key: &[u8]) -> Option<usize> {
    std::str::from_utf8(key).ok()?.strip_prefix("own/")?.split('/').next()?.parse().ok()
}

impl Rights {
    /// The number of the next right. It counts as given from the revision of [`Rights::give`] on.
    #[must_use]
    pub fn offer(&self) -> usize {
        let mut shared = self.shared.lock();
        shared.rights.push(Right::default());
        shared.rights.len() - 1
    }

    /// The tenant got a right at this revision.
    pub fn give(&self, right: usize, revision: i64) {
        self.shared.lock().rights[right].given = Some(revision);
    }

    /// A right is about to be taken back.
    pub fn leaves(&self, right: usize) {
        self.shared.lock().rights[right].is_leaving = true;
    }

    /// The tenant lost a right at this revision.
    pub fn take(&self, right: usize, revision: i64) {
        self.shared.lock().rights[right].taken = Some(revision);
    }

    /// How many rights there were.
    #[must_use]
    pub fn count(&self) -> usize {
        self.shared.lock().rights.len()
    }

    /// Whether the tenant surely has all these rights at this moment.
    #[must_use]
    pub fn are_held(&self, rights: &[usize]) -> bool {
        let shared = self.shared.lock();
        let is_held = |right: &Right| right.given.is_some() && !right.is_leaving;
        rights.iter().all(|right| shared.rights.get(*right).is_some_and(is_held))
    }

    /// The tenant was allowed something at this revision that needs this right.
    pub fn used(&self, right: usize, revision: i64, what: impl FnOnce() -> String) {
        self.shared.lock().uses.push(Use { right, revision, what: what() });
    }

    /// The tenant was sent a change of this key, by a member whose store was at this revision.
    pub fn saw(&self, key: &[u8], revision: i64) {
        let what = || format!("saw {}", key.escape_ascii());
        self.used(right_to(key).unwrap_or(usize::MAX), revision, what);
    }

    /// The tenant was denied something that was surely allowed.
    pub fn denied(&self, what: String) {
        self.shared.lock().denied.get_or_insert(what);
    }

    /// Judges everything, once all changes are known.
    ///
    /// # Errors
    /// The first violation.
    pub fn judge(&self) -> Result<(), String> {
        let shared = self.shared.lock();
        if let Some(what) = &shared.denied {
            return Err(format!("the tenant was denied what it had a right to: {what}"));
        }
        let is_wrong = |one: &&Use| match shared.rights.get(one.right) {
            Some(right) => {
                right.given.is_some_and(|given| one.revision < given)
                    || right.taken.is_some_and(|taken| one.revision > taken)
            }
            None => true,
        };
        match shared.uses.iter().find(is_wrong) {
            Some(Use { revision, what, .. }) => {
                Err(format!("the tenant {what} at revision {revision}, without a right to it"))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judged(uses: &[(&str, i64)]) -> Result<(), String> {
        let rights = Rights::default();
        let (past, present) = (rights.offer(), rights.offer());
        rights.give(past, 10);
        rights.leaves(past);
        rights.take(past, 20);
        rights.give(present, 30);
        assert!(!rights.are_held(&[past]) && rights.are_held(&[present]));
        for (key, revision) in uses {
            rights.saw(key.as_bytes(), *revision);
        }
        rights.judge()
    }

    #[test]
    fn a_right_counts_between_its_revisions() {
        assert_eq!(judged(&[("own/0/a", 10), ("own/0/a", 20), ("own/1/a", 99)]), Ok(()));
        for wrong in
            [("own/0/a", 21), ("own/0/a", 9), ("own/1/a", 20), ("own/2/a", 50), ("k/1", 50)]
        {
            assert!(judged(&[wrong]).is_err(), "{wrong:?}");
        }
    }
}
