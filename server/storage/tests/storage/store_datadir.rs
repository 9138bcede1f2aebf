//! The data directory: created with private permissions, used by one process, and refused with a clear line if it does
//! not belong to this member.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvd_core::ids::{ClusterId, Incarnation, MemberId};
use kvd_storage::datadir::{DataDir, DataDirError, Identity};
use kvd_storage::fs::RealDisk;

fn identity(cluster: u64, incarnation: u64) -> Identity {
    Identity {
        cluster: ClusterId(cluster),
        member: MemberId(2),
        incarnation: Incarnation(incarnation),
    }
}

fn open(root: &Path, identity: Option<Identity>) -> Result<DataDir, DataDirError> {
    DataDir::open_or_create(Arc::new(RealDisk::new(root)), root, identity)
}

fn refusal(root: &Path, identity: Option<Identity>) -> DataDirError {
    let Err(error) = open(root, identity) else { panic!("{} was opened", root.display()) };
    assert!(!error.to_string().contains('\n'), "one line: {error}");
    error
}

#[test]
fn an_identity_is_kept_for_ever() {
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path().join("data");
    assert!(matches!(refusal(&root, None), DataDirError::Empty { .. }));
    let dir = open(&root, Some(identity(1, 11))).unwrap();
    assert_eq!(dir.identity(), Some(identity(1, 11)));
    let mode = root.join("member").metadata().unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o700);
    assert!(dir.state().is_none());
    drop(dir);
    assert_eq!(open(&root, None).unwrap().identity(), Some(identity(1, 11)));
    let again = open(&root, Some(identity(1, 99))).unwrap();
    assert_eq!(again.identity(), Some(identity(1, 11)), "the incarnation is the first one");
}

#[test]
fn a_second_process_is_told_what_to_do() {
    let folder = tempfile::tempdir().unwrap();
    let _first = open(folder.path(), Some(identity(1, 11))).unwrap();
    let error = refusal(folder.path(), Some(identity(1, 11)));
    assert!(matches!(error, DataDirError::Locked { .. }));
    let text = format!(
        "another process holds {}/member/LOCK; stop it or choose another --data-dir",
        folder.path().display()
    );
    assert_eq!(error.to_string(), text);
}

#[test]
fn what_is_not_ours_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("file");
    fs::write(&file, "x").unwrap();
    assert!(matches!(refusal(&file, Some(identity(1, 1))), DataDirError::NotADirectory { .. }));

    let theirs = folder.path().join("etcd");
    fs::create_dir_all(theirs.join("member/snap")).unwrap();
    assert!(matches!(refusal(&theirs, Some(identity(1, 1))), DataDirError::Etcd { .. }));

    let ours = folder.path().join("ours");
    drop(open(&ours, Some(identity(1, 1))).unwrap());
    let error = refusal(&ours, Some(identity(3, 1)));
    assert!(matches!(
        error,
        DataDirError::Foreign { expected: ClusterId(3), found: ClusterId(1), .. }
    ));
}

#[test]
fn only_the_loss_of_both_copies_of_format_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let (root, path) = (folder.path(), folder.path().join("member/FORMAT"));
    let mut dir = open(root, Some(identity(1, 1))).unwrap();
    dir.switch(1).unwrap();
    let older = fs::read(&path).unwrap();
    dir.require(kvd_core::codec::Format::Second).unwrap();
    drop(dir);
    let text = fs::read(&path).unwrap();
    let mut damaged: Vec<_> = (0..text.len()).map(|len| text[..len].to_vec()).collect();
    damaged.extend([vec![0xff; 30], vec![b'a'; 100_000]]);
    for bytes in damaged.iter().chain([&older]) {
        fs::write(&path, bytes).unwrap();
        assert_eq!(open(root, None).unwrap().identity(), Some(identity(1, 1)));
        assert_eq!(fs::read(&path).unwrap(), text);
    }
    fs::remove_file(root.join("member/FORMAT.copy")).unwrap();
    for bytes in damaged {
        fs::write(&path, bytes).unwrap();
        assert!(matches!(refusal(root, None), DataDirError::Corrupt { .. }));
    }
    fs::remove_file(path).unwrap();
    assert!(matches!(refusal(root, Some(identity(1, 1))), DataDirError::Corrupt { .. }));
}

/// Creates a live state, with or without a checkpoint in it.
fn live_state(dir: &mut DataDir, holds_checkpoint: bool) -> PathBuf {
    let (number, path) = dir.next_state().unwrap();
    fs::create_dir(&path).unwrap();
    if holds_checkpoint {
        fs::write(path.join("COMMITTED"), "").unwrap();
    }
    dir.switch(number).unwrap();
    path
}

#[test]
fn states_are_switched_set_aside_and_cleaned_up() {
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path();
    let mut dir = open(root, Some(identity(1, 1))).unwrap();
    let path = live_state(&mut dir, true);
    assert_eq!(path, root.join("member/state-1"));
    let (second, unfinished) = dir.next_state().unwrap();
    fs::create_dir(&unfinished).unwrap();
    assert_eq!(second, 2);
    drop(dir);

    let mut dir = open(root, None).unwrap();
    assert_eq!(dir.state(), Some(path.clone()));
    assert_eq!(dir.remove_stale().unwrap(), [2], "an unfinished state is deleted");
    assert!(path.exists());
    let aside = dir.set_aside().unwrap().unwrap();
    assert!(aside.exists());
    assert!(!path.exists());
    assert_eq!(dir.state(), None);
    assert_eq!(dir.next_state().unwrap().0, 2, "numbers are not used again");
    drop(dir);
    let mut dir = open(root, None).unwrap();
    assert_eq!((dir.state(), dir.remove_stale().unwrap()), (None, vec![]));
    assert!(aside.exists(), "what was set aside is kept");

    live_state(&mut dir, false);
    assert_eq!(dir.set_aside().unwrap(), None, "there is nothing to keep");
    assert_eq!((dir.state(), dir.remove_stale().unwrap()), (None, vec![2]));
    assert!(aside.exists(), "nothing took its place");

    live_state(&mut dir, true);
    let next = dir.set_aside().unwrap().unwrap();
    dir.remove_stale().unwrap();
    assert!(next.exists() && !aside.exists(), "until another one is");
}

/// If the process dies at any moment in between, the state must still exist and be found again.
#[test]
fn a_state_that_was_never_read_is_taken_back() {
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path();
    let mut dir = open(root, Some(identity(1, 1))).unwrap();
    let path = live_state(&mut dir, true);
    dir.set_aside().unwrap().unwrap();
    assert_eq!(
        dir.take_back().unwrap(),
        None,
        "this one could be opened, so it differed from the majority's"
    );
    dir.switch(1).unwrap();
    fs::rename(root.join("member/state-1.broken-1"), &path).unwrap();
    fs::write(path.join("OPENING"), "5\n").unwrap();
    dir.set_aside().unwrap().unwrap();
    live_state(&mut dir, false);
    // The process died after CURRENT was written.
    let (number, _missing) = dir.next_state().unwrap();
    dir.switch(number).unwrap();
    drop(dir);

    let mut dir = open(root, None).unwrap();
    dir.remove_stale().unwrap();
    let back = dir.take_back().unwrap().unwrap();
    assert_eq!(dir.state().as_ref(), Some(&back));
    assert!(back.join("COMMITTED").exists() && !back.join("OPENING").exists());
    assert_eq!(dir.take_back().unwrap(), None);
}
