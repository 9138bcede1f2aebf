//! The proposer's decisions: which values are compressed, with which dictionary, and which should become one.
//!
//! A value should become a dictionary if a recent value is much more similar to it than any dictionary is. So the second
//! pod of a workload becomes one, and a value that resembles no other never does.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::sketch::{BINS, Sketch};
use super::{Dictionaries, compress};
use crate::command::{Command, Compressed, Put};
use crate::limits::{COMPRESSED_BYTES_MAX, LARGE_VALUE_BYTES};

/// The similarity from which a dictionary is used. Below it, the value would mostly keep the dictionary from being
/// removed.
const USEFUL: u8 = BINS / 8;

/// How much more similar than all dictionaries a value must be to become one: four standard deviations of a sketch.
const BETTER: u8 = BINS / 4;

/// A value that shrinks by this factor needs no better dictionary.
const GOOD_RATIO: usize = 16;

/// Values without a good dictionary that are remembered. With more workloads in turn, dictionaries come more slowly.
const RECENT_MAX: usize = 1024;

/// Values that wait to become dictionaries. Further ones are left out, and a later value takes their place.
const WISHES_MAX: usize = 64;

/// After so many values in a row that looked random and did not shrink, only one in [`RANDOM_TRIED_EVERY`] is tried.
/// Encrypted values never shrink, but copies of one archive do, once they have a dictionary.
const RANDOM_MISSES_MAX: u64 = 256;
const RANDOM_TRIED_EVERY: u64 = 61;

/// Compresses values for one member.
#[derive(Debug, Default)]
pub struct Compressor {
    memory: Mutex<Memory>,
    /// Values that looked random since the last such value that shrank.
    random_misses: AtomicU64,
}

#[derive(Debug, Default)]
struct Memory {
    /// Sketches, with the checksums of their values.
    recent: VecDeque<(Sketch, u32)>,
    wishes: Vec<Wish>,
}

/// A value that should become a dictionary.
#[derive(Debug)]
pub struct Wish {
    /// The value.
    pub value: Bytes,
    sketch: Sketch,
    /// Its similarity to a recent value.
    similarity: u8,
}

impl Wish {
    /// Whether the values like this one would gain from it, if they already have a dictionary with that similarity.
    fn is_better_than(&self, similarity: u8) -> bool {
        self.similarity >= similarity + BETTER
    }
}

impl Compressor {
    /// Bytes of the command's values that are large enough to be compressed.
    pub fn work(command: &Command) -> usize {
        let large = |put: &Put| if is_large(&put.value) { put.value.len() } else { 0 };
        command.sum_over_puts(large)
    }

    /// Adds the compressed form to each put that gains from it, and returns whether there is one.
    pub fn compress_puts(&self, command: &mut Command, dictionaries: &Dictionaries) -> bool {
        let mut left = COMPRESSED_BYTES_MAX;
        command.change_puts(&mut |put| {
            if !put.ignore_value
                && put.value.len() <= left
                && let Some(compressed) = self.compress(&put.value, dictionaries)
            {
                left -= put.value.len();
                put.compressed = Some(Box::new(compressed));
            }
        });
        left < COMPRESSED_BYTES_MAX
    }

    /// Compresses a value, if that is worth it.
    pub fn compress(&self, value: &[u8], dictionaries: &Dictionaries) -> Option<Compressed> {
        if !is_large(value) {
            return None;
        }
        if !looks_random(value) {
            return self.attempt(value, dictionaries);
        }
        let misses = self.random_misses.fetch_add(1, Ordering::Relaxed);
        if misses >= RANDOM_MISSES_MAX && !misses.is_multiple_of(RANDOM_TRIED_EVERY) {
            return None;
        }
        self.attempt(value, dictionaries)
            .inspect(|_| self.random_misses.store(0, Ordering::Relaxed))
    }

    fn attempt(&self, value: &[u8], dictionaries: &Dictionaries) -> Option<Compressed> {
        let sketch = Sketch::of(value);
        let nearest = dictionaries.nearest(&sketch).filter(|(similarity, _)| *similarity >= USEFUL);
        let compressed = compress(value, nearest.map(|(_, dictionary)| &**dictionary));
        let is_good =
            compressed.as_ref().is_some_and(|it| it.frame.len() * GOOD_RATIO <= value.len());
        if !is_good && dictionaries.has_room(value.len()) {
            self.memory().note(value, sketch, nearest.map_or(0, |(similarity, _)| similarity));
        }
        compressed
    }

    /// Whether [`Self::take_wishes`] may return something.
    pub fn has_wishes(&self) -> bool {
        !self.memory().wishes.is_empty()
    }

    /// The values that should become dictionaries, without those whose kind has got one meanwhile.
    pub fn take_wishes(&self, dictionaries: &Dictionaries) -> Vec<Wish> {
        let mut wishes = std::mem::take(&mut self.memory().wishes);
        wishes.retain(|wish| {
            let nearest = dictionaries.nearest(&wish.sketch);
            wish.is_better_than(nearest.map_or(0, |(similarity, _)| similarity))
        });
        wishes
    }

    fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock()
    }
}

impl Memory {
    /// Notes a value whose best dictionary has this similarity.
    fn note(&mut self, value: &[u8], sketch: Sketch, nearest: u8) {
        // The scrub brings the same value again, which is no sign that there are more of its kind.
        let checksum = crc32c::crc32c(value);
        let others = self.recent.iter().filter(|(_, other)| *other != checksum);
        let similarity = others.map(|(it, _)| it.similarity(&sketch)).max().unwrap_or(0);
        let wished = self.wishes.iter().map(|it| it.sketch.similarity(&sketch));
        let wish = Wish { value: Bytes::new(), sketch, similarity };
        if wish.is_better_than(wished.fold(nearest.max(USEFUL), u8::max)) {
            if self.wishes.len() < WISHES_MAX {
                self.wishes.push(Wish { value: Bytes::copy_from_slice(value), ..wish });
            }
            return;
        }
        if self.recent.len() == RECENT_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back((sketch, checksum));
    }
}

fn is_large(value: &[u8]) -> bool {
    (LARGE_VALUE_BYTES..=COMPRESSED_BYTES_MAX).contains(&value.len())
}

/// Judges a large value by 256 of its bytes. Random ones have about 162 different values, and text has fewer than 100.
fn looks_random(value: &[u8]) -> bool {
    let mut seen = [false; 256];
    for part in value.chunks_exact(value.len() / 8) {
        part.iter().rev().take(32).for_each(|byte| seen[usize::from(*byte)] = true);
    }
    seen.iter().filter(|is_seen| **is_seen).count() > 140
}

#[cfg(test)]
mod tests {
    use xxhash_rust::xxh3::xxh3_64_with_seed;

    use super::*;
    use crate::ids::Index;

    fn noise(seed: u64) -> Vec<u8> {
        (0..512_u64)
            .flat_map(|at| xxh3_64_with_seed(&at.to_be_bytes(), seed).to_be_bytes())
            .collect()
    }

    #[test]
    fn few_random_values_are_tried_until_one_shrinks() {
        let (compressor, mut dictionaries) = (Compressor::default(), Dictionaries::default());
        dictionaries.add(Index(1), &noise(0));
        let shrinks = |value: &[u8]| compressor.compress(value, &dictionaries).is_some();
        assert!(!(1..1000).any(|seed| shrinks(&noise(seed))));
        assert!(compressor.memory().recent.len() < 300, "each attempt leaves a sketch");
        assert!(shrinks("text ".repeat(999).as_bytes()));
        assert!((0..RANDOM_TRIED_EVERY).any(|_| shrinks(&noise(0))));
        assert!(shrinks(&noise(0)));
    }
}
