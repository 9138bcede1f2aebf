//! Large values. A repeated byte would take no space in the log, in the store or between members.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

/// Bytes of an [`object`].
pub const OBJECT_BYTES: usize = 12_000;

/// A value that cannot be compressed, and that resembles no other.
pub fn noise(bytes: usize) -> Vec<u8> {
    let mut value = vec![0; bytes];
    rand::make_rng::<StdRng>().fill(&mut value[..]);
    value
}

/// A value that differs in a few bytes from every fifth other one, as the pods of five workloads do.
pub fn object(number: u64) -> Vec<u8> {
    let mut workload = StdRng::seed_from_u64(number % 5);
    let mut value: Vec<u8> =
        (0..OBJECT_BYTES).map(|_| workload.random_range(b'a'..=b'z')).collect();
    value[100..120].copy_from_slice(format!("{number:020}").as_bytes());
    value
}
