//! The newest View, and the callers that wait for a later one.

use std::collections::BTreeMap;
use std::sync::Arc;

use kvd_core::ids::{Index, LogId, MemberId};
use kvd_core::mutants::{Mutant, active};
use kvd_core::view::View;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// The applied state that readers may see; clones share it.
#[derive(Clone)]
pub(crate) struct Published {
    inner: Arc<Mutex<ViewAndWaiters>>,
}

struct ViewAndWaiters {
    view: View,
    /// Callers that wait for an index to become visible.
    waiting: BTreeMap<Index, Vec<oneshot::Sender<()>>>,
    /// Once so many indexes are waited for, callers that gave up are removed.
    sweep_at: usize,
}

/// Up to so many indexes, callers that gave up are not looked for.
const SWEEP_LEAST: usize = 1024;

impl ViewAndWaiters {
    /// Waits for an index. This also removes callers that gave up: if nothing is applied for long, they would stay for
    /// ever.
    fn wait(&mut self, index: Index) -> oneshot::Receiver<()> {
        if self.waiting.len() >= self.sweep_at {
            self.waiting.retain(|_, waiting| {
                waiting.retain(|waiter| !waiter.is_closed());
                !waiting.is_empty()
            });
            self.sweep_at = SWEEP_LEAST.max(2 * self.waiting.len());
        }
        let (sender, receiver) = oneshot::channel();
        self.waiting.entry(index).or_default().push(sender);
        receiver
    }
}

impl Published {
    pub(crate) fn new(view: View) -> Self {
        Self {
            inner: Arc::new(Mutex::new(ViewAndWaiters {
                view,
                waiting: BTreeMap::new(),
                sweep_at: SWEEP_LEAST,
            })),
        }
    }

    /// A member's name; empty until the member has published it.
    pub(crate) fn name_of(&self, member: MemberId) -> String {
        let view = self.view();
        view.members().present.get(&member).map(|member| member.name.clone()).unwrap_or_default()
    }

    /// The newest View.
    pub(crate) fn view(&self) -> View {
        self.inner.lock().view.clone()
    }

    /// The entry that the newest View ends with.
    pub(crate) fn at(&self) -> LogId {
        self.inner.lock().view.at()
    }

    /// Index of the newest View.
    pub(crate) fn applied(&self) -> Index {
        self.inner.lock().view.at().index
    }

    /// Returns a View at this index or later, once there is one.
    pub(crate) async fn at_least(&self, index: Index) -> View {
        loop {
            let visible = {
                let mut inner = self.inner.lock();
                if inner.view.at().index >= index {
                    return inner.view.clone();
                }
                inner.wait(index)
            };
            // A closed channel can only mean that the waiters were cleared: look again.
            let _woken = visible.await;
        }
    }

    /// Returns once the entry at this index can be read here: no write is answered before that.
    pub(crate) async fn visible(&self, index: Index) {
        if !active(Mutant::AnswerBeforeVisible) {
            self.at_least(index).await;
        }
    }

    pub(super) fn publish(&self, view: View) {
        let mut inner = self.inner.lock();
        let index = view.at().index;
        let is_in_order = index >= inner.view.at().index || active(Mutant::EventBeforeApply);
        assert!(is_in_order, "the View at {index} follows the one at {}", inner.view.at());
        let before = std::mem::replace(&mut inner.view, view);
        let still_waiting = inner.waiting.split_off(&index.next());
        let woken = std::mem::replace(&mut inner.waiting, still_waiting);
        drop(inner);
        // It may be the last View of a replaced state, which takes long to free, so the lock is released before.
        drop(before);
        for waiter in woken.into_values().flatten() {
            let _gone = waiter.send(());
        }
    }
}
