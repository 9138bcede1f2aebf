//! Backups in a directory.

mod scenario;

use std::os::unix::fs::PermissionsExt as _;
use std::time::SystemTime;

use bytes::Bytes;
use kvd_backup::Repository;

use crate::scenario::{CONTENT_BYTES, keeps_backups};

#[tokio::test]
async fn a_folder_keeps_backups() {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("file://{}/new/folder", folder.path().display());
    keeps_backups(&url, folder.path()).await;
    let mode = std::fs::metadata(folder.path().join("new/folder")).unwrap().permissions().mode();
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
