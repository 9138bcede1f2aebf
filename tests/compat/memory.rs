//! Data directories in memory, for tests that need one leader throughout, or that use short leases or tokens. On a
//! shared disk, one sync can take longer than an election timeout.

use kvd_tests::cluster::process::{Cluster, Program};
use rustix::fs::statvfs;
use tempfile::TempDir;

/// A folder in memory, if 4 GiB are free there.
pub(crate) fn folder() -> std::io::Result<TempDir> {
    let has_room = statvfs("/dev/shm").is_ok_and(|it| it.f_bavail * it.f_frsize >= (4 << 30));
    if has_room { TempDir::new_in("/dev/shm") } else { TempDir::new() }
}

/// Starts a cluster in such a folder. The caller keeps the folder until the members have ended.
pub(crate) fn cluster(
    program: &Program,
    count: usize,
    flags: &[String],
) -> anyhow::Result<(TempDir, Cluster)> {
    let folder = folder()?;
    let folders = vec![folder.path().to_owned(); count];
    let cluster = Cluster::start_in(program, &folders, flags)?;
    Ok((folder, cluster))
}
