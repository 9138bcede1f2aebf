//! Chooses the requests whose keys are counted.
//!
//! Most keys of a busy member occur once, and a table pays most for a new name. So the more requests a second has had,
//! the fewer of the next ones are counted, each for as many as it stands for. The sums are unbiased.

use super::usage::CALL_COST;

/// So many requests of each second are all counted; of the next so many, every second one, and so on.
const STEP: u64 = 512;

#[derive(Debug, Default)]
pub(super) struct Sampler {
    /// The requests of the running second.
    seen: u64,
    /// A fixed stride would always miss the same one of two alternating keys.
    random: u64,
}

impl Sampler {
    /// The number of requests that one with this cost stands for; `None` if it is not counted.
    #[inline]
    pub(super) fn weight(&mut self, cost: u64) -> Option<u64> {
        let stride = 1 + self.seen / STEP;
        self.seen += 1;
        // A costly request is chosen more often, so that one of them cannot pass for a flood.
        let weight = (stride / (cost / CALL_COST).max(1)).max(1);
        // A linear congruential generator, whose high bits are good.
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (((self.random >> 32) * weight) >> 32 == 0).then_some(weight)
    }

    pub(super) fn end_second(&mut self) {
        self.seen = 0;
    }
}
