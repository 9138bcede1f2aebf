//! The steps of traced requests that this member took last, for `kvctl trace`.

use std::collections::VecDeque;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;

/// Steps that are kept; a traced write has at most four on each member. Older ones are forgotten.
const KEPT: usize = 4096;

/// A step that has ended.
#[derive(Clone, Copy, Debug)]
pub struct Step {
    /// The trace that the step belongs to.
    pub trace_id: u128,
    /// The step's name: that of the called method, or `propose`, `append` or `apply`.
    pub name: &'static str,
    /// When it began.
    pub begun: SystemTime,
    /// How long it took.
    pub took: Duration,
}

/// The last steps, the oldest first.
#[derive(Debug, Default)]
pub(super) struct Recent(Mutex<VecDeque<Step>>);

impl Recent {
    pub(super) fn keep(&self, step: Step) {
        let mut steps = self.0.lock();
        if steps.len() == KEPT {
            steps.pop_front();
        }
        steps.push_back(step);
    }

    /// The steps of this trace, in the order in which they ended.
    pub(super) fn of(&self, trace_id: u128) -> Vec<Step> {
        let steps = self.0.lock();
        steps.iter().filter(|step| step.trace_id == trace_id).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_steps_are_kept() {
        let recent = Recent::default();
        let step = |trace_id| Step {
            trace_id,
            name: "apply",
            begun: SystemTime::UNIX_EPOCH,
            took: Duration::ZERO,
        };
        recent.keep(step(1));
        (0..KEPT - 1).for_each(|_| recent.keep(step(2)));
        assert_eq!((recent.of(1).len(), recent.of(2).len()), (1, KEPT - 1));
        recent.keep(step(3));
        assert_eq!((recent.of(1).len(), recent.of(3).len()), (0, 1));
    }
}
