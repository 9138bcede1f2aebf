//! A limit on the memory of a process: a control group, whose out-of-memory killer ends a process that
//! exceeds it.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

/// The files of a version of control groups.
struct Version {
    root: &'static str,
    limit: &'static str,
    kills: &'static str,
}

const V1: Version = Version {
    root: "/sys/fs/cgroup/memory",
    limit: "memory.limit_in_bytes",
    kills: "memory.oom_control",
};
const V2: Version = Version { root: "/sys/fs/cgroup", limit: "memory.max", kills: "memory.events" };

/// A memory limit for processes.
pub(crate) struct MemoryLimit {
    group: PathBuf,
    version: Version,
}

impl MemoryLimit {
    /// A new limit.
    pub(crate) fn new(bytes: u64) -> anyhow::Result<Self> {
        let version = if Path::new(V1.root).join(V1.limit).exists() { V1 } else { V2 };
        let group = Path::new(version.root).join(format!("kvd-test-{}", std::process::id()));
        fs::create_dir(&group).with_context(|| format!("making {}", group.display()))?;
        let limit = Self { group, version };
        limit.write(limit.version.limit, &bytes.to_string())?;
        Ok(limit)
    }

    /// Applies it to a process. Memory that the process already has does not count.
    pub(crate) fn hold(&self, pid: u32) -> anyhow::Result<()> {
        self.write("cgroup.procs", &pid.to_string())
    }

    /// How often the limit has killed a process.
    pub(crate) fn kills(&self) -> anyhow::Result<u64> {
        let text = fs::read_to_string(self.group.join(self.version.kills))?;
        let count = text.lines().find_map(|line| line.strip_prefix("oom_kill "));
        count.context("the kernel counts kills")?.trim().parse().context("a number of kills")
    }

    fn write(&self, name: &str, text: &str) -> anyhow::Result<()> {
        let path = self.group.join(name);
        fs::write(&path, text).with_context(|| format!("writing {text} to {}", path.display()))
    }
}

impl Drop for MemoryLimit {
    fn drop(&mut self) {
        // Fails while a process is left in the group, for example after a failed test.
        let _left = fs::remove_dir(&self.group);
    }
}
