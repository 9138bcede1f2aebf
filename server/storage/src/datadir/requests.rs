//! The requests of `kvctl cluster recover` to a running member. They are files in its data directory, because a login needs
//! a quorum, and a user who can write there already controls the member's data.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use kvd_core::ids::{ClusterId, Index, MemberId};
use kvd_core::limits::{COUNTER_MAX, REVISIONS_SKIPPED};

use super::markers::{FORCED, path};

/// A request to a member without a leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rescue {
    /// Restart as the only member. It acts on no other member, and in no later outage.
    GoAlone {
        /// The member.
        member: MemberId,
        /// The last entry of its log.
        last: Index,
        /// The number to add to the revision; zero keeps the revision and the history.
        skipped: u64,
    },
    /// Reach members of this cluster at new peer URLs, and store those.
    Move(ClusterId, BTreeMap<MemberId, Vec<String>>),
}

impl Rescue {
    /// An older request does not count: its operator has gone, and the others may have had a quorum since.
    pub const LIFE: Duration = Duration::from_secs(10);

    /// The time for which a member tries to carry out [`Self::Move`], and kvctl waits for it.
    pub const MOVE_TIMEOUT: Duration = Duration::from_secs(60);

    /// The most revisions that a request skips. The rest is for the cluster's writes and later recoveries.
    pub const SKIPPED_MAX: u64 = COUNTER_MAX / 1000;

    /// Its file in a data directory.
    #[must_use]
    pub fn file(&self, root: &Path) -> PathBuf {
        root.join(path(&match self {
            Self::GoAlone { member, last, .. } => format!("RECOVER-{member}-{last}"),
            Self::Move(cluster, _) => format!("MOVE-{cluster}"),
        }))
    }

    /// The content of that file. The usual one is empty, as from the kvctl of 0.3.0, and fits on a full disk.
    #[must_use]
    pub fn text(&self) -> String {
        match self {
            Self::GoAlone { skipped, .. } if *skipped == u64::from(REVISIONS_SKIPPED) => {
                String::new()
            }
            Self::GoAlone { skipped, .. } => skipped.to_string(),
            Self::Move(_, moved) => {
                moved.iter().map(|(id, urls)| format!("{id} {}\n", urls.join(","))).collect()
            }
        }
    }

    /// Takes a request to this member, if there is one.
    pub fn take(
        root: &Path,
        cluster: ClusterId,
        member: MemberId,
        last: Index,
    ) -> io::Result<Option<Self>> {
        if let Some(text) = take_text(&Self::GoAlone { member, last, skipped: 0 }.file(root))? {
            let skipped = if text.is_empty() { Ok(REVISIONS_SKIPPED.into()) } else { text.parse() };
            let skipped = skipped.ok().filter(|it| *it <= Self::SKIPPED_MAX);
            let skipped = skipped.ok_or(io::ErrorKind::InvalidData)?;
            // So that `--force-new-cluster` acts at the next start even if it did at this one.
            if_found(fs::remove_file(root.join(path(FORCED))))?;
            return Ok(Some(Self::GoAlone { member, last, skipped }));
        }
        let line = |line: &str| {
            let (id, urls) = line.split_once(' ')?;
            let urls = urls.split(',').map(str::to_owned).collect();
            Some((MemberId(u64::from_str_radix(id, 16).ok()?), urls))
        };
        let text = take_text(&Self::Move(cluster, BTreeMap::new()).file(root))?;
        Ok(text.map(|text| Self::Move(cluster, text.lines().filter_map(line).collect())))
    }
}

/// The process that removes the file decides: the member takes the request, or kvctl takes it back.
fn take_text(file: &Path) -> io::Result<Option<String>> {
    let Some(found) = if_found(file.metadata())? else { return Ok(None) };
    let Ok(age) = found.modified()?.elapsed() else { return Ok(None) };
    let text = if found.len() == 0 { String::new() } else { fs::read_to_string(file)? };
    Ok(if_found(fs::remove_file(file))?.filter(|()| age < Rescue::LIFE).map(|()| text))
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_acts_once_and_only_while_it_is_new() {
        let (root, member, last) = (tempfile::tempdir().unwrap(), MemberId(7), Index(9));
        fs::create_dir(root.path().join("member")).unwrap();
        let take =
            |cluster, last| Rescue::take(root.path(), ClusterId(cluster), member, last).unwrap();
        let alone = |skipped| Rescue::GoAlone { member, last, skipped };
        let moved = Rescue::Move(ClusterId(1), [(member, vec!["a".into(), "b".into()])].into());
        for request in [alone(0), alone(REVISIONS_SKIPPED.into()), moved] {
            let file = request.file(root.path());
            fs::write(&file, request.text()).unwrap();
            let taken = [take(2, last.next()), take(1, last), take(1, last)];
            assert_eq!(taken, [None, Some(request), None]);
            let old = fs::File::create(&file).unwrap();
            old.set_modified(old.metadata().unwrap().modified().unwrap() - Rescue::LIFE).unwrap();
            assert!(take(1, last).is_none() && !file.exists());
        }
    }
}
