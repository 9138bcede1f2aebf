//! Reads the memory limit of the process, and follows its changes.

use std::fs;
use std::path::Path;
use std::time::Duration;

use kvd_config::Config;
use kvd_member::memory::Memory;
use rustix::process::{Resource, getrlimit};

/// The memory that is assumed if the system states none.
const MEMORY_BYTES_ASSUMED: u64 = 8 << 30;

/// The limit from which the allocator may keep the memory that was freed in the last second. Large requests free hundreds of
/// megabytes in that time.
const ROOMY_BYTES: u64 = 2 << 30;

/// Interval between reads of the system's limit. Kubernetes can resize a running container.
const POLL: Duration = Duration::from_secs(2);

/// The flag's limit, or else the system's, which a task of the current runtime follows.
pub(super) fn limit(config: &Config) -> Memory {
    let limit_bytes = config.memory_limit_bytes.unwrap_or_else(memory_bytes);
    kvd_allocator::return_memory_at_once(limit_bytes < ROOMY_BYTES);
    let memory = Memory::new(limit_bytes);
    if config.memory_limit_bytes.is_some() {
        return memory;
    }
    let followed = memory.clone();
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(POLL).await;
            let limit_bytes = memory_bytes();
            if followed.set(limit_bytes) != limit_bytes {
                kvd_allocator::return_memory_at_once(limit_bytes < ROOMY_BYTES);
                tracing::info!(limit_bytes, "the memory limit has changed");
            }
        }
    });
    memory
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
