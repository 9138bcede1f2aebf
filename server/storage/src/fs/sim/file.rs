//! The content of one file: what reads return, what is on the medium, and how the two can differ.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng as _};

use super::BadSector;

/// A disk writes this many bytes completely or not at all.
const SECTOR: usize = 512;
/// The same number, as an offset.
const SECTOR_BYTES: u64 = SECTOR as u64;

type Sector = [u8; SECTOR];

/// A file's content: the readable data, and the previous durable content of each unsynced sector. Zero sectors take no
/// memory.
#[derive(Clone, Default)]
pub(super) struct File {
    /// Bytes.
    pub(super) len: u64,
    len_durable: u64,
    sectors: BTreeMap<u64, Sector>,
    /// The durable content of sectors written since the last sync.
    dirty: BTreeMap<u64, Sector>,
    /// The content on the medium of sectors that wrongly look clean, because a sync failed or was silently incomplete.
    stranded: BTreeMap<u64, Sector>,
    /// The number of the last sync that had something to write, and the sectors it wrote.
    newest: (u64, Vec<u64>),
    unreadable: BTreeSet<u64>,
}

impl File {
    pub(super) fn read(&self, buffer: &mut [u8], offset: u64) -> usize {
        let available = usize::try_from(self.len.saturating_sub(offset)).unwrap_or(usize::MAX);
        let length = buffer.len().min(available);
        let mut filled = 0;
        while filled < length {
            let at = offset + filled as u64;
            let within = usize::try_from(at % SECTOR_BYTES).unwrap_or(0);
            let piece = (SECTOR - within).min(length - filled);
            let into = &mut buffer[filled..filled + piece];
            match self.sectors.get(&(at / SECTOR_BYTES)) {
                Some(sector) => into.copy_from_slice(&sector[within..within + piece]),
                None => into.fill(0),
            }
            filled += piece;
        }
        length
    }

    pub(super) fn write(&mut self, mut bytes: &[u8], offset: u64) {
        let mut at = offset;
        while !bytes.is_empty() {
            let within = usize::try_from(at % SECTOR_BYTES).unwrap_or(0);
            let (piece, rest) = bytes.split_at(bytes.len().min(SECTOR - within));
            let mut sector = self.touch(at / SECTOR_BYTES);
            sector[within..within + piece.len()].copy_from_slice(piece);
            self.put(at / SECTOR_BYTES, sector);
            at += piece.len() as u64;
            bytes = rest;
        }
        self.len = self.len.max(at);
    }

    /// Returns the present content of a sector that is about to change, and remembers the durable one.
    fn touch(&mut self, at: u64) -> Sector {
        let now = self.sectors.get(&at).copied().unwrap_or([0; SECTOR]);
        let durable = self.stranded.remove(&at).unwrap_or(now);
        self.dirty.entry(at).or_insert(durable);
        self.unreadable.remove(&at);
        now
    }

    fn put(&mut self, at: u64, sector: Sector) {
        if sector == [0; SECTOR] {
            self.sectors.remove(&at);
        } else {
            self.sectors.insert(at, sector);
        }
    }

    pub(super) fn set_len(&mut self, len: u64) {
        let first_gone = len.div_ceil(SECTOR_BYTES);
        let gone: Vec<u64> = self.sectors.range(first_gone..).map(|(at, _)| *at).collect();
        for at in gone {
            self.touch(at);
            self.sectors.remove(&at);
        }
        let within = usize::try_from(len % SECTOR_BYTES).unwrap_or(0);
        if within > 0 && len < self.len {
            let mut sector = self.touch(len / SECTOR_BYTES);
            sector[within..].fill(0);
            self.put(len / SECTOR_BYTES, sector);
        }
        self.len = len;
    }

    /// `number` is the sequence number of this sync.
    pub(super) fn sync(&mut self, number: u64) {
        // Zeros that prepare a file for later writes are no news.
        if self.dirty.keys().any(|at| self.sectors.contains_key(at)) {
            self.newest = (number, self.dirty.keys().copied().collect());
        }
        self.dirty.clear();
        self.len_durable = self.len;
    }

    /// Non-zero sectors whose content on the medium is the readable one.
    pub(super) fn at_rest(&self) -> impl Iterator<Item = u64> {
        let dirty = |at: &u64| self.dirty.contains_key(at) || self.stranded.contains_key(at);
        self.sectors.keys().copied().filter(move |at| !dirty(at) && at * SECTOR_BYTES < self.len)
    }

    /// The number of the last sync that wrote here, and its sectors that are still on the medium.
    pub(super) fn newest(&self) -> (u64, impl Iterator<Item = u64>) {
        let (number, sectors) = &self.newest;
        (*number, self.at_rest().filter(|at| sectors.contains(at)))
    }

    /// A random bit of a sector, counted from the beginning of the file.
    pub(super) fn draw_bit(&self, sector: u64, rng: &mut StdRng) -> u64 {
        let start = sector * SECTOR_BYTES;
        8 * start + rng.random_range(0..8 * SECTOR_BYTES.min(self.len - start))
    }

    pub(super) fn spoil(&mut self, number: u64, kind: BadSector) {
        let (parts, mut rng) =
            ((crate::fs::SECTOR_BYTES / SECTOR) as u64, StdRng::seed_from_u64(number));
        for at in parts * number..(parts * (number + 1)).min(self.len.div_ceil(SECTOR_BYTES)) {
            self.put(at, if kind == BadSector::Noise { rng.random() } else { [0; SECTOR] });
            self.unreadable.extend((kind == BadSector::Unreadable).then_some(at));
        }
    }

    pub(super) fn is_readable(&self, offset: u64, len: usize) -> bool {
        let sectors = offset / SECTOR_BYTES..(offset + len as u64).div_ceil(SECTOR_BYTES);
        self.unreadable.range(sectors).next().is_none()
    }

    /// Flips one bit, on the medium and for reads.
    pub(super) fn flip(&mut self, bit: u64) {
        let at = bit / 8 / SECTOR_BYTES;
        let within = usize::try_from(bit / 8 % SECTOR_BYTES).unwrap_or(0);
        let mut sector = self.sectors.get(&at).copied().unwrap_or([0; SECTOR]);
        sector[within] ^= 1 << (bit % 8);
        self.put(at, sector);
        for medium in [self.dirty.get_mut(&at), self.stranded.get_mut(&at)].into_iter().flatten() {
            medium[within] ^= 1 << (bit % 8);
        }
    }

    /// Whether there is unsynced data.
    pub(super) fn is_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }

    /// Makes the next sync skip one sector. Returns that sector.
    pub(super) fn lose_write(&mut self, rng: &mut StdRng) -> Option<u64> {
        let at = draw(self.dirty.keys().copied(), rng)?;
        let durable = self.dirty.remove(&at)?;
        self.stranded.insert(at, durable);
        Some(at)
    }

    /// Makes the next sync write one sector over another one that is at rest, if there is one.
    pub(super) fn misdirect_write(&mut self, rng: &mut StdRng) {
        let Some(lost) = self.lose_write(rng) else { return };
        let content = self.sectors.get(&lost).copied().unwrap_or([0; SECTOR]);
        if let Some(victim) = draw(self.at_rest(), rng) {
            self.stranded.insert(victim, content);
        }
    }

    /// Marks the sectors as clean although the medium keeps the old content.
    pub(super) fn fail_sync(&mut self) {
        self.stranded.append(&mut self.dirty);
    }

    /// The file after a power cut.
    pub(super) fn crash(&self, rng: &mut StdRng) -> Self {
        let mut survivor = self.clone();
        let longer = self.len > self.len_durable;
        let keep_len = self.len == self.len_durable || rng.random_bool(0.5);
        for (at, durable) in &self.stranded {
            survivor.put(*at, *durable);
        }
        for (at, durable) in &self.dirty {
            if rng.random_bool(0.5) {
                survivor.put(*at, *durable);
            }
        }
        if !keep_len {
            survivor.set_len(self.len_durable);
        } else if !longer {
            survivor.set_len(self.len);
        }
        survivor.dirty.clear();
        survivor.stranded.clear();
        survivor.len_durable = survivor.len;
        survivor
    }
}

/// A random candidate, if there is one.
fn draw(candidates: impl Iterator<Item = u64>, rng: &mut StdRng) -> Option<u64> {
    let candidates: Vec<u64> = candidates.collect();
    let drawn = rng.random_range(0..candidates.len().max(1));
    candidates.get(drawn).copied()
}
