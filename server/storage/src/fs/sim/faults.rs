//! The pending faults of a simulated disk: operations that fail with an error, and silent ones.

use std::io;
use std::ops::Range;
use std::path::Path;

use rand::SeedableRng;
use rand::rngs::StdRng;

/// Operations that can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Opening or creating a file.
    Open,
    /// Reading.
    Read,
    /// Writing, allocating and changing the length; nothing is changed.
    Write,
    /// Syncing a file. Its unsynced data looks clean from then on and is never written by a later sync.
    Sync,
    /// Renaming; selected by the old name.
    Rename,
    /// Removing a file or folder.
    Remove,
    /// Syncing a folder; it stays open whether its name changes survive a power cut.
    SyncDir,
}

/// Silent faults: the disk reports success.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lie {
    /// One bit of the returned data is flipped, in this read only.
    ReadsOther,
    /// A sync skips one of its sectors. The sector reads correctly until the power fails.
    LosesWrite,
    /// A sync writes one of its sectors over another sector of the file. Both read correctly until the power fails.
    MisdirectsWrite,
}

/// A kind of damage to a sector of 4 KiB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BadSector {
    /// Zeros.
    Zeros,
    /// Other bytes.
    Noise,
    /// Each read of it fails with `EIO`, until it is written.
    Unreadable,
}

impl BadSector {
    /// All kinds.
    pub const ALL: [Self; 3] = [Self::Zeros, Self::Noise, Self::Unreadable];
}

/// All pending faults.
#[derive(Default)]
pub(super) struct Faults {
    failing: Vec<Failing>,
    lying: Vec<Lying>,
    /// Whether every read fails with `EIO`.
    pub(super) is_detached: bool,
}

struct Failing {
    operations: Vec<Operation>,
    part: String,
    left: u64,
    kind: io::ErrorKind,
}

struct Lying {
    lie: Lie,
    part: String,
    /// Which of the next opportunities are used.
    chances: Range<u64>,
    rng: StdRng,
}

impl Faults {
    /// Makes the next of these operations fail.
    pub(super) fn fail(
        &mut self,
        operations: &[Operation],
        part: &str,
        count: u64,
        kind: io::ErrorKind,
    ) {
        let (operations, part) = (operations.to_vec(), part.to_owned());
        self.failing.push(Failing { operations, part, left: count, kind });
    }

    /// Uses these of the next opportunities for this fault.
    pub(super) fn lie(&mut self, lie: Lie, part: &str, chances: Range<u64>, seed: u64) {
        let (part, rng) = (part.to_owned(), StdRng::seed_from_u64(seed));
        self.lying.push(Lying { lie, part, chances, rng });
    }

    /// Whether no fault is pending.
    pub(super) fn is_empty(&self) -> bool {
        self.failing.is_empty() && self.lying.is_empty()
    }

    /// Whether a fault is still pending.
    pub(super) fn are_to_come(&self) -> bool {
        self.failing.iter().any(|failing| failing.left > 0)
            || self.lying.iter().any(|lying| lying.chances.end > 0)
    }

    /// Fails if a fault is pending for this operation.
    pub(super) fn check(&mut self, operation: Operation, path: &Path) -> io::Result<()> {
        self.failing.retain(|failing| failing.left > 0);
        let mut failing = self.failing.iter_mut();
        let found = failing.find(|failing| {
            failing.operations.contains(&operation) && concerns(&failing.part, path)
        });
        match found {
            None => Ok(()),
            Some(failing) => {
                failing.left -= 1;
                Err(failing.kind.into())
            }
        }
    }

    /// The random source for this fault if it is due now.
    pub(super) fn told(&mut self, lie: Lie, path: &Path) -> Option<&mut StdRng> {
        self.lying.retain(|lying| lying.chances.end > 0);
        let mut lying = self.lying.iter_mut();
        let lying = lying.find(|lying| lying.lie == lie && concerns(&lying.part, path))?;
        let now = lying.chances.contains(&0);
        lying.chances = lying.chances.start.saturating_sub(1)..lying.chances.end.saturating_sub(1);
        now.then_some(&mut lying.rng)
    }
}

/// Whether the path, as text, contains `part`.
pub(super) fn concerns(part: &str, path: &Path) -> bool {
    path.to_string_lossy().contains(part)
}
