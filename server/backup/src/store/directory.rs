//! A directory of this host as a store.
//!
//! Backups contain every stored secret, so only their owner can read new files and directories, whatever the umask. The
//! directory store of `object_store` cannot do that, and it hides the files of interrupted uploads.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use ring::rand::{SystemRandom, generate};

use super::{Chunks, Object, Store, Timeout, Wanted, if_found};

/// Bytes that are read at once.
const READ_BYTES: u64 = 1 << 20;

/// Levels of directories below the location that can have files of backups.
const DEPTH: usize = 2;

/// The bits of a mode that are for the group and for all others.
const OTHERS: u32 = 0o077;

pub(super) struct Directory {
    root: PathBuf,
}

impl Directory {
    pub(super) fn new(root: PathBuf) -> Self {
        Self { root }
    }

    /// Takes the permissions of other users from these directories and their files. The location may be shared, so it
    /// keeps its mode.
    pub(super) fn restrict(&self, is_wanted: fn(&str) -> bool) -> anyhow::Result<()> {
        let restrict_all = |(_, directory): (String, PathBuf)| {
            let all = restrict(&directory).and_then(|()| entries(&directory));
            let all = all.and_then(|files| files.iter().try_for_each(|(_, file)| restrict(file)));
            all.with_context(|| format!("cannot make {} private", directory.display()))
        };
        let wanted = entries(&self.root)?.into_iter().filter(|(name, _)| is_wanted(name));
        // One directory of another owner must not leave the later ones open.
        let results: Vec<_> = wanted.map(restrict_all).collect();
        results.into_iter().collect()
    }

    /// The file that has the chunks of an upload.
    fn chunks(&self, path: &str, id: &str) -> io::Result<PathBuf> {
        match id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            true => Ok(self.root.join(format!("{path}#{id}"))),
            false => Err(io::Error::other(format!("{id:?} is not the id of an upload"))),
        }
    }
}

impl Store for Directory {
    async fn list(&self, is_wanted: Wanted) -> io::Result<Vec<Object>> {
        blocking(self.root.clone(), move |root| {
            let mut objects = Vec::new();
            for (name, path) in entries(root)?.into_iter().filter(|(name, _)| is_wanted(name)) {
                collect(name, &path, DEPTH, &mut objects)?;
            }
            Ok(objects)
        })
        .await
    }

    async fn get(&self, path: &str, offset: u64) -> io::Result<Chunks> {
        let path = self.root.join(path);
        let open = move |path: &Path| {
            let mut file = File::open(path)?;
            file.seek(SeekFrom::Start(offset)).map(|_| file)
        };
        let file = blocking(path.clone(), open).await?;
        let chunks = stream::try_unfold(file, move |file| {
            blocking(path.clone(), move |_| {
                let mut chunk = Vec::new();
                (&file).take(READ_BYTES).read_to_end(&mut chunk)?;
                Ok((!chunk.is_empty()).then(|| (chunk.into(), file)))
            })
        });
        Ok(chunks.boxed_local())
    }

    async fn put(&self, path: &str, content: Bytes, timeout: Timeout) -> io::Result<()> {
        let id = self.begin(path).await?;
        let stored = async {
            self.append(path, &id, 0, content, timeout).await?;
            self.complete(path, &id, Vec::new()).await
        };
        let stored = stored.await;
        if stored.is_err() {
            let _listed_as_unfinished = self.abort(path, &id).await;
        }
        stored
    }

    async fn delete(&self, path: &str) -> io::Result<()> {
        blocking(self.root.join(path), remove).await
    }

    async fn begin(&self, path: &str) -> io::Result<String> {
        let random = generate(&SystemRandom::new());
        let random = random.map_err(|_| io::Error::other("the system has no random numbers"))?;
        let id = format!("{:x}", u32::from_le_bytes(random.expose()));
        blocking(self.chunks(path, &id)?, |file| {
            file.parent().map(create_directory).transpose()?;
            File::options().write(true).create_new(true).mode(0o600).open(file)
        })
        .await?;
        Ok(id)
    }

    async fn append(
        &self,
        path: &str,
        id: &str,
        _: usize,
        chunk: Bytes,
        _: Timeout,
    ) -> io::Result<String> {
        blocking(self.chunks(path, id)?, move |file| {
            let mut file = File::options().append(true).open(file)?;
            file.write_all(&chunk)?;
            // For each chunk, because gigabytes at once would stall the log if it shares the disk.
            file.sync_data().map(|()| String::new())
        })
        .await
    }

    async fn complete(&self, path: &str, id: &str, _: Vec<String>) -> io::Result<()> {
        let chunks = self.chunks(path, id)?;
        blocking(self.root.join(path), move |file| {
            fs::rename(chunks, file)?;
            sync_parent(file)
        })
        .await
    }

    async fn abort(&self, path: &str, id: &str) -> io::Result<()> {
        blocking(self.chunks(path, id)?, remove).await
    }
}

/// Works on a path outside the runtime's thread. An error names the path.
async fn blocking<T: Send + 'static>(
    path: PathBuf,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let work = move || {
        work(&path)
            .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
    };
    tokio::task::spawn_blocking(work).await?
}

/// The names and paths in a directory.
fn entries(directory: &Path) -> io::Result<Vec<(String, PathBuf)>> {
    let entries = if_found(fs::read_dir(directory))?.into_iter().flatten();
    entries
        .map(|entry| entry.map(|it| (it.file_name().to_string_lossy().into(), it.path())))
        .collect()
}

fn collect(name: String, path: &Path, depth: usize, objects: &mut Vec<Object>) -> io::Result<()> {
    match if_found(fs::metadata(path))? {
        Some(file) if file.is_file() => objects.push(Object { path: name, bytes: file.len() }),
        Some(directory) if directory.is_dir() && depth > 0 => {
            for (inner, path) in entries(path)? {
                collect(format!("{name}/{inner}"), &path, depth - 1, objects)?;
            }
        }
        _ => {}
    }
    Ok(())
}

/// Creates a directory and its parents durably.
fn create_directory(directory: &Path) -> io::Result<()> {
    if directory.is_dir() {
        return Ok(());
    }
    directory.parent().map(create_directory).transpose()?;
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    sync_parent(directory)
}

fn sync_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())
}

/// Deletes a file, and its directory if that is empty then.
fn remove(file: &Path) -> io::Result<()> {
    if_found(fs::remove_file(file))?;
    let _has_files = file.parent().map(fs::remove_dir);
    Ok(())
}

fn restrict(path: &Path) -> io::Result<()> {
    let metadata = fs::symlink_metadata(path)?;
    let mode = metadata.permissions().mode();
    if mode & OTHERS == 0 || metadata.is_symlink() {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(mode & !OTHERS))
}
