//! The room in one folder of a member.
//!
//! `statfs` shows neither a quota group of btrfs nor the quota of a user. So after a failed write, a trial file finds out
//! how much can really be allocated. That limit holds until a later trial finds another one.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::plan::{AMPLE_BYTES, Plan, Volume};
use crate::fs::{Disk, OpenMode, Shortage, is_full};

const TRIAL: &str = "space.tmp";

/// Measurements between two trials while a limit is near. A trial takes all free bytes for a moment.
const TRIAL_EVERY: u32 = 20;

/// See the module.
pub(super) struct Device {
    disk: Arc<dyn Disk>,
    grain: u64,
    /// At the last count of the member's files.
    pub(super) volume: Volume,
    /// The most bytes of the member's files, if that is less than `statfs` says.
    limit_bytes: Option<u64>,
    since_trial: u32,
}

impl Device {
    pub(super) fn new(disk: Arc<dyn Disk>, grain: u64) -> Self {
        let volume = Volume { free_bytes: u64::MAX, ..Volume::default() };
        Self { disk, grain, volume, limit_bytes: None, since_trial: 0 }
    }

    /// Counts the member's files only if they may have changed enough to matter, because there may be thousands.
    pub(super) fn measure(&mut self) -> io::Result<Volume> {
        let (stated, shortage) = (self.disk.free_bytes()?, self.disk.shortage());
        let step = if stated < AMPLE_BYTES { self.grain } else { 256 * self.grain };
        let is_due = self.limit_bytes.is_some() || stated.abs_diff(self.volume.free_bytes) >= step;
        if is_due && shortage != Some(Shortage::Descriptors) {
            self.volume.own_bytes = self.disk.used_bytes(Path::new(""))?;
            self.volume.free_bytes = stated;
        }
        let left = self.limit_bytes.map(|limit| limit.saturating_sub(self.volume.own_bytes));
        let left = left.filter(|left| *left < stated);
        let shortage = shortage.or(left.map(|_| Shortage::Quota));
        Ok(Volume { free_bytes: left.unwrap_or(stated), shortage, ..self.volume })
    }

    /// Runs a trial after a failed write, and now and then while a known limit is near.
    pub(super) fn check(&mut self, has_failed: bool, is_short: bool) -> io::Result<()> {
        self.since_trial += u32::from(is_short && self.limit_bytes.is_some());
        if !has_failed && self.since_trial < TRIAL_EVERY {
            return Ok(());
        }
        self.since_trial = 0;
        let expected =
            self.limit_bytes.map_or(Ok(0), |_| self.measure().map(|it| it.free_bytes))?;
        self.try_allocating(2 * (expected + Plan::new(self.grain, u64::MAX).value_file_bytes()))
    }

    /// Sets the limit if fewer bytes than these can be allocated, and otherwise forgets it.
    fn try_allocating(&mut self, bytes: u64) -> io::Result<()> {
        // Other programs keep half of what the volume states, and its last bytes prove nothing.
        let (wanted, path) = (bytes.min(self.disk.free_bytes()? / 2), Path::new(TRIAL));
        if wanted < Plan::new(self.grain, 0).critical_bytes() || self.disk.shortage().is_some() {
            return Ok(());
        }
        let _usually_absent = self.disk.remove_file(path);
        self.disk.settle();
        let (own_bytes, mut allocated) = (self.disk.used_bytes(Path::new(""))?, 0);
        let tried = self.disk.open(path, OpenMode::Create).and_then(|file| {
            while allocated < wanted {
                let step = self.grain.max(allocated / 16);
                file.reserve(allocated, step)?;
                allocated += step;
            }
            Ok(())
        });
        let _maybe_absent = self.disk.remove_file(path);
        self.disk.settle();
        self.limit_bytes =
            tried.is_err_and(|error| is_full(&error)).then_some(own_bytes + allocated);
        Ok(())
    }
}
