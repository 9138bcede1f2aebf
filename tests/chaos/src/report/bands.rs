//! Keeps a bounded number of intervals in which faults were active.

use std::collections::BTreeMap;

use super::text;

/// Beyond this number, neighbouring bands of the same fault merge.
const MAX_BANDS: usize = 800;
/// Further names of faults share one lane.
const MAX_NAMES: usize = 48;

/// One injection of a fault, or several neighbouring injections.
#[derive(Debug)]
pub(super) struct Band {
    pub(super) from: u64,
    pub(super) to: u64,
    pub(super) times: u64,
    /// The sum of the injections' durations.
    pub(super) active: u64,
    /// It is empty after a merge.
    pub(super) detail: String,
}

/// The bands of each fault, in the order in which they began.
#[derive(Debug, Default)]
pub(super) struct Bands(pub(super) BTreeMap<String, Vec<Band>>);

impl Bands {
    pub(super) fn add(&mut self, fault: &str, detail: &str, from: u64, to: u64) {
        let mut name = text::shorten(fault, 60);
        if self.0.len() >= MAX_NAMES && !self.0.contains_key(&name) {
            name = "other faults".to_owned();
        }
        let band =
            Band { from, to, times: 1, active: to - from, detail: text::shorten(detail, 120) };
        let lane = self.0.entry(name).or_default();
        lane.insert(lane.partition_point(|it| it.from <= from), band);
        if self.0.values().map(Vec::len).sum::<usize>() > MAX_BANDS {
            self.merge_shortest_pair();
        }
    }

    /// Merging the pair with the shortest result keeps the resolution even over the whole run.
    fn merge_shortest_pair(&mut self) {
        let candidates = self.0.values_mut().filter_map(|lane| {
            let lengths = lane.windows(2).map(|it| it[0].to.max(it[1].to) - it[0].from);
            Some((lengths.zip(0..).min()?, lane))
        });
        let Some(((_, index), lane)) = candidates.min_by_key(|it| it.0) else { return };
        let second = lane.remove(index + 1);
        let first = &mut lane[index];
        first.to = first.to.max(second.to);
        first.times += second.times;
        first.active = first.active.saturating_add(second.active);
        first.detail = String::new();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merging_keeps_counts_and_durations() {
        let mut bands = Bands::default();
        for n in 0..3_000 {
            bands.add(&format!("fault {}", n % 70), "m1", n * 10, n * 10 + 4);
        }
        let all = || bands.0.values().flatten();
        assert_eq!((bands.0.len(), all().count()), (MAX_NAMES + 1, MAX_BANDS));
        assert_eq!(all().map(|it| it.times).sum::<u64>(), 3_000);
        assert_eq!(all().map(|it| it.active).sum::<u64>(), 12_000);
    }
}
