//! Estimates how similar two values are, from 64 bytes for each (MinHash with one hash function and 8 bits for a bin).
//!
//! Keys would be a worse guide: a pod that waits and one that runs differ, and many programs use random keys. Sketches
//! are never stored or sent, so this may change with any release.

/// The number of bins, and so the similarity of equal values.
pub(super) const BINS: u8 = 64;

/// An odd number whose multiples differ in their highest bits: 2^64 divided by the golden ratio.
const SPREAD: u64 = 0x9E37_79B9_7F4A_7C15;

/// For each bin, some bits of the lowest hash among those sequences of eight bytes that fall into the bin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Sketch([u8; BINS as usize]);

impl Sketch {
    pub(super) fn of(value: &[u8]) -> Self {
        let mut lowest = [u64::MAX; BINS as usize];
        let mut window = 0_u64;
        for byte in value {
            window = window << 8 | u64::from(*byte);
            let hash = window.wrapping_mul(SPREAD);
            let bin = &mut lowest[usize::from(hash.to_be_bytes()[0] / 4)];
            if hash < *bin {
                *bin = hash;
            }
        }
        Self(lowest.map(|hash| hash.to_be_bytes()[3]))
    }

    /// About the share of their sequences that both values have, in parts of [`BINS`].
    pub(super) fn similarity(&self, other: &Self) -> u8 {
        self.0.iter().zip(&other.0).fold(0, |sum, (a, b)| sum.wrapping_add(u8::from(a == b)))
    }
}
