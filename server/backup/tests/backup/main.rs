//! Backups in a directory.

mod scenario;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::SystemTime;

use bytes::Bytes;
use kvd_backup::Repository;

use crate::scenario::{CONTENT_BYTES, keeps_backups};

#[tokio::test]
async fn a_folder_keeps_backups() {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("file://{}/new/folder", folder.path().display());
    keeps_backups(&url, folder.path()).await;
    let mode = fs::metadata(folder.path().join("new/folder")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o700, "others could read every secret");
}

#[tokio::test]
async fn a_snapshot_that_was_not_finished_does_not_appear() {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("file://{}", folder.path().display());
    let place = Repository::open(&url, None).unwrap();
    let mut upload = place.begin(SystemTime::UNIX_EPOCH, 7).unwrap();
    upload.push(Bytes::from(vec![1; CONTENT_BYTES])).await.unwrap();
    upload.abort().await.unwrap();
    assert!(place.chains().await.unwrap().iter().all(|chain| !chain.has_snapshot));
}

#[tokio::test]
async fn backups_are_private_in_a_folder_that_all_can_read() {
    let folder = tempfile::tempdir().unwrap();
    let set_mode =
        |path: &Path, mode| fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    set_mode(folder.path(), 0o755);
    let place = Repository::open(&format!("file://{}", folder.path().display()), None).unwrap();
    let mut upload = place.begin(SystemTime::UNIX_EPOCH, 7).unwrap();
    let own = fs::read_dir(folder.path()).unwrap().next().unwrap().unwrap().path();
    assert_eq!(mode(&own), 0o700, "before the first byte");
    upload.push(Bytes::from_static(b"state")).await.unwrap();
    let mut chain = upload.finish().await.unwrap();
    place.add(&mut chain, SystemTime::UNIX_EPOCH, b"entries").await.unwrap();
    let files: Vec<_> = fs::read_dir(&own).unwrap().map(|file| file.unwrap().path()).collect();
    let modes = || [folder.path(), &own, &files[0], &files[1]].map(mode);
    assert_eq!(modes(), [0o755, 0o700, 0o600, 0o600]);

    // As release a91b04f leaves them.
    set_mode(&own, 0o755);
    files.iter().for_each(|file| set_mode(file, 0o644));
    place.make_private(&place.chains().await.unwrap()).unwrap();
    assert_eq!(modes(), [0o755, 0o700, 0o600, 0o600]);
}
