//! Bounds the memory of calls that last as long as their clients like: streams, their watches, and calls that wait for
//! a lock. An address never retains more than it leaves free, so it cannot keep other addresses out.

use std::collections::HashMap;
use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use kvd_member::error::Unavailable;
use rustix::process::{Resource, getrlimit};
use tonic::Status;

use super::status;

/// The memory that is assumed if the system states none.
const MEMORY_BYTES_ASSUMED: u64 = 8 << 30;

/// Growth in bytes after which the limit is read again.
const LOOK_BYTES: usize = 16 << 20;

/// The bytes that all lasting calls of a member retain.
pub(crate) struct Retained {
    /// Tells the most bytes. A container's limit can change while the member runs.
    limit: fn() -> usize,
    counts: Mutex<Counts>,
}

#[derive(Default)]
struct Counts {
    total: usize,
    bytes_max: usize,
    /// The total from which the limit is read again.
    next_look: usize,
    by_address: HashMap<Option<IpAddr>, usize>,
}

/// The bytes of one call. They are free again when it is dropped.
pub(crate) struct Claim {
    retained: Arc<Retained>,
    address: Option<IpAddr>,
    /// Bytes of the call itself, without what its requests add.
    base: usize,
    /// Changes only while the counts are locked.
    bytes: AtomicUsize,
}

impl Retained {
    /// Allows half of the memory that this process may use. A fixed number would be too large for a small container, or
    /// too small for a member with a million watches.
    pub(crate) fn of_process() -> Arc<Self> {
        Self::new(|| usize::try_from(memory_bytes() / 2).unwrap_or(usize::MAX))
    }

    fn new(limit: fn() -> usize) -> Arc<Self> {
        Arc::new(Self { limit, counts: Mutex::default() })
    }

    /// Counts a new call.
    pub(super) fn claim(
        self: &Arc<Self>,
        address: Option<IpAddr>,
        base: usize,
    ) -> Result<Arc<Claim>, Status> {
        let claim = Claim { retained: Arc::clone(self), address, base, bytes: AtomicUsize::new(0) };
        claim.keep(0)?;
        Ok(Arc::new(claim))
    }
}

impl Claim {
    /// A further claim of the same address.
    pub(super) fn another(&self, bytes: usize) -> Result<Arc<Self>, Status> {
        self.retained.claim(self.address, bytes)
    }

    /// Sets how many bytes the call keeps for its requests. Fewer than before are never refused.
    pub(crate) fn keep(&self, bytes: usize) -> Result<(), Status> {
        match self.resize(self.base.saturating_add(bytes)) {
            true => Ok(()),
            false => Err(status::status(Unavailable::TooManyRequests.into())),
        }
    }

    fn resize(&self, bytes: usize) -> bool {
        let mut counts = self.retained.counts.lock().unwrap_or_else(PoisonError::into_inner);
        let before = self.bytes.load(Ordering::Relaxed);
        let own = counts.by_address.get(&self.address).copied().unwrap_or(0);
        let (own, total) = (own - before + bytes, counts.total - before + bytes);
        if total >= counts.next_look {
            (counts.bytes_max, counts.next_look) = ((self.retained.limit)(), usize::MAX);
        }
        counts.next_look = counts.next_look.min(total.saturating_add(LOOK_BYTES));
        if bytes > before && own > counts.bytes_max.saturating_sub(total) {
            return false;
        }
        self.bytes.store(bytes, Ordering::Relaxed);
        counts.total = total;
        match own {
            0 => counts.by_address.remove(&self.address),
            _ => counts.by_address.insert(self.address, own),
        };
        true
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// The least of the machine's memory, the limits of the process, and those of its control groups.
fn memory_bytes() -> u64 {
    let machine = fs::read_to_string("/proc/meminfo").ok().and_then(|text| {
        let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
        line.trim().strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1024)
    });
    let process = [Resource::Data, Resource::As].map(|resource| getrlimit(resource).current);
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let groups = group_bytes(Path::new("/sys/fs/cgroup"), &groups);
    let limits = process.into_iter().chain([groups]).flatten();
    limits.fold(machine.unwrap_or(MEMORY_BYTES_ASSUMED), u64::min)
}

/// The lowest limit of the control groups that `/proc/self/cgroup` lists, and of their parents.
fn group_bytes(root: &Path, groups: &str) -> Option<u64> {
    let lowest = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let file = match controllers {
            "" => "memory.max",
            "memory" => "memory.limit_in_bytes",
            _ => return None,
        };
        let files =
            Path::new(group).ancestors().map(|it| root.join(controllers).join(it).join(file));
        files.filter_map(|file| fs::read_to_string(file).ok()?.trim().parse::<u64>().ok()).min()
    };
    groups.lines().filter_map(lowest).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_leaves_as_much_as_it_takes() {
        let retained = Retained::new(|| 1000);
        let claim = |last: u8, base| retained.claim(Some(IpAddr::from([10, 0, 0, last])), base);
        let first = claim(1, 100).unwrap();
        assert!(first.keep(401).is_err() && first.keep(400).is_ok());
        assert!(claim(1, 1).is_err() && claim(2, 251).is_err());
        let second = claim(2, 250).unwrap();
        assert!(first.keep(399).is_ok(), "it is above its limit now, but gives memory back");
        drop((first, second));
        assert!(retained.counts.lock().unwrap().by_address.is_empty());
        assert!(claim(1, 500).is_ok());
    }

    #[test]
    fn the_lowest_limit_of_a_group_and_its_parents_counts() {
        let root = tempfile::tempdir().unwrap();
        for (file, limit) in [
            ("a/memory.max", "700\n"),
            ("a/b/memory.max", "max\n"),
            ("memory/memory.limit_in_bytes", "900\n"),
        ] {
            let file = root.path().join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, limit).unwrap();
        }
        assert_eq!(group_bytes(root.path(), "0::/a/b\n"), Some(700));
        assert_eq!(group_bytes(root.path(), "5:cpu:/a\n4:memory:/not/mounted\n"), Some(900));
        assert_eq!(group_bytes(root.path(), "0::/\n"), None);
    }
}
