//! Groups live watchers by their interest. So an event is matched, and a batch of events is built, once for all
//! watchers with the same interest.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, Hasher as _, RandomState};

use kvd_core::watch::Matcher;

use super::hub::WatcherKey;
use super::request::Interest;

/// Identifies a class.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ClassKey(u64);

/// Watchers with the same interest.
#[derive(Debug)]
pub(crate) struct Class {
    pub(crate) interest: Interest,
    /// Watchers that are sent events as they happen.
    pub(crate) live: Vec<WatcherKey>,
    /// The number of all its watchers, lagging ones included.
    members: usize,
    /// The matching events of the revision that is being delivered, by their position in the slice.
    pub(crate) matched: Vec<usize>,
}

/// All classes of a member.
#[derive(Debug)]
pub(crate) struct Classes {
    by_key: HashMap<ClassKey, Class>,
    by_interest: HashMap<Interest, ClassKey>,
    matcher: Matcher<Vec<ClassKey>>,
    last: u64,
    with_prev: usize,
}

impl Classes {
    pub(crate) fn new() -> Self {
        // The seed is random and secret, because clients choose the ranges. It does not change which classes a key
        // matches, nor their order.
        let seed = RandomState::new().build_hasher().finish();
        Self {
            by_key: HashMap::new(),
            by_interest: HashMap::new(),
            matcher: Matcher::new(seed),
            last: 0,
            with_prev: 0,
        }
    }

    /// Adds a watcher to the class of its interest, which is created if needed.
    pub(crate) fn join(&mut self, interest: &Interest) -> ClassKey {
        if let Some(key) = self.by_interest.get(interest) {
            if let Some(class) = self.by_key.get_mut(key) {
                class.members += 1;
            }
            return *key;
        }
        self.last += 1;
        let key = ClassKey(self.last);
        let class =
            Class { interest: interest.clone(), live: Vec::new(), members: 1, matched: Vec::new() };
        self.by_key.insert(key, class);
        self.by_interest.insert(interest.clone(), key);
        self.with_prev += usize::from(interest.prev_kv);
        let mut same_range = self.matcher.remove(&interest.range).unwrap_or_default();
        same_range.push(key);
        self.matcher.insert(&interest.range, same_range);
        key
    }

    /// Removes a watcher from a class. The watcher must not be live.
    pub(crate) fn leave(&mut self, key: ClassKey) {
        let Some(class) = self.by_key.get_mut(&key) else { return };
        class.members -= 1;
        if class.members > 0 {
            return;
        }
        let Some(class) = self.by_key.remove(&key) else { return };
        self.by_interest.remove(&class.interest);
        self.with_prev -= usize::from(class.interest.prev_kv);
        let range = &class.interest.range;
        let mut same_range = self.matcher.remove(range).unwrap_or_default();
        same_range.retain(|other| *other != key);
        if !same_range.is_empty() {
            self.matcher.insert(range, same_range);
        }
    }

    /// A class.
    pub(crate) fn get(&self, key: ClassKey) -> Option<&Class> {
        self.by_key.get(&key)
    }

    /// A class, mutable.
    pub(crate) fn get_mut(&mut self, key: ClassKey) -> Option<&mut Class> {
        self.by_key.get_mut(&key)
    }

    /// Whether any class wants previous values.
    pub(crate) fn wants_prev(&self) -> bool {
        self.with_prev > 0
    }

    /// Visits the classes whose range contains a key.
    pub(crate) fn visit(&self, key: &[u8], visit: &mut dyn FnMut(ClassKey, &Class)) {
        self.matcher.visit(key, &mut |classes| {
            for key in classes {
                if let Some(class) = self.by_key.get(key) {
                    visit(*key, class);
                }
            }
        });
    }
}
