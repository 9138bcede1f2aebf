//! Backups that a cluster writes by itself: lists them, and fetches the one from which a moment comes back.

use std::fs::{self, File, Permissions};
use std::io::Write as _;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow};
use kvd_backup::{Chain, Key, Repository, choose};
use kvd_offline::{Journal, Moment};
use tempfile::TempDir;

use crate::command::Outcome;
use crate::failure::Failure;
use crate::global::Global;
use crate::print::{OWN_FORMATS, Reply};

/// Whether this names a place with backups, and not a file.
pub(super) fn is_place(file: &Path) -> bool {
    file.to_str().is_some_and(|name| ["file://", "s3://"].iter().any(|it| name.starts_with(it)))
}

pub(super) async fn list(
    global: &Global,
    place: &Path,
    key_file: Option<&Path>,
) -> Result<Outcome, Failure> {
    global.allow(&OWN_FORMATS)?;
    let chains = async { open(place, key_file)?.chains().await }.await.map_err(failure)?;
    let chains: Vec<Chain> = chains.into_iter().filter(|chain| chain.has_snapshot).collect();
    Ok(Outcome::printed(Reply::Backups(chains).print(global)))
}

/// A backup in a temporary folder, which disappears with this value.
pub(super) struct Fetched {
    folder: TempDir,
    /// The entries after the snapshot.
    pub(super) journal: Journal,
}

impl Fetched {
    /// Fetches what is needed for that moment to a folder beside `data_dir`, because there must be room there anyway.
    pub(super) async fn fetch(
        place: &Path,
        key_file: Option<&Path>,
        moment: Moment,
        data_dir: &Path,
    ) -> Result<Self, Failure> {
        fetch(place, key_file, moment, data_dir).await.map_err(failure)
    }

    /// The snapshot.
    pub(super) fn file(&self) -> PathBuf {
        self.folder.path().join("snapshot.db")
    }
}

async fn fetch(
    place: &Path,
    key_file: Option<&Path>,
    moment: Moment,
    data_dir: &Path,
) -> anyhow::Result<Fetched> {
    let repository = open(place, key_file)?;
    let chains = repository.chains().await?;
    let chain = choose(&chains, moment).with_context(|| match chains.first() {
        Some(_) => "the backups begin after that moment: `snapshot list` shows them",
        None => "there are no backups here",
    })?;
    let beside = data_dir.parent().filter(|parent| !parent.as_os_str().is_empty());
    let beside = beside.unwrap_or(Path::new("."));
    fs::create_dir_all(beside).with_context(|| beside.display().to_string())?;
    // The files are decrypted, and contain every stored secret.
    let private = Permissions::from_mode(0o700);
    let folder = tempfile::Builder::new()
        .prefix(".kvctl-restore-")
        .permissions(private)
        .tempdir_in(beside)?;
    let fetched = |name: &str| {
        File::options().write(true).create_new(true).mode(0o600).open(folder.path().join(name))
    };
    let mut snapshot = fetched("snapshot.db")?;
    repository.snapshot(chain, |bytes| Ok(snapshot.write_all(bytes)?)).await?;
    let mut journal = Journal { parts: Vec::new(), until: moment };
    for part in &chain.parts {
        let name = part.number.to_string();
        fetched(&name)?.write_all(&repository.journal(chain, *part).await?)?;
        journal.parts.push(folder.path().join(name));
        // Each part ends with the time of its newest entries.
        if matches!(moment, Moment::Time(time) if part.until > time) {
            break;
        }
    }
    Ok(Fetched { folder, journal })
}

fn open(place: &Path, key_file: Option<&Path>) -> anyhow::Result<Repository> {
    let url = place.to_str().ok_or_else(|| anyhow!("{} is not a URL", place.display()))?;
    Repository::open(url, key_file.map(Key::read).transpose()?)
}

fn failure(error: anyhow::Error) -> Failure {
    Failure::error(format!("{error:#}"))
}
