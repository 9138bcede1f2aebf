//! Transfers the files of backups: encrypted if there is a key, in chunks if they are large, and resumed if a download
//! breaks off.

use std::io::{self, ErrorKind};
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use bytes::{Bytes, BytesMut};
use futures_util::{Stream, TryStreamExt as _};
use ring::digest::{self, SHA256, SHA256_OUTPUT_LEN};

use crate::plan::earlier::is_chain;
use crate::seal::{Key, Opener, Sealer};
use crate::store::{Location, Store, Timeout};

/// The end of the name of a file with the id of an upload. `object_store` cannot list uploads, so only this file lets
/// the next leader abort one.
const UPLOAD: &str = "#upload";

/// Attempts in a row to read a file that may fail without bringing any bytes.
const ATTEMPTS_MAX: u32 = 5;

/// Backoff after the first of them; it doubles.
const BACKOFF: Duration = Duration::from_millis(100);

/// Bytes of a file that is read into memory. A part has at most what the log holds.
const WHOLE_BYTES_MAX: usize = 2 << 30;

/// A location with backups.
pub struct Repository<S = Location> {
    pub(crate) store: S,
    key: Option<Key>,
}

/// Why a file cannot be used.
#[derive(Debug)]
pub(crate) enum ReadError {
    /// The file at this path is missing or wrong, so another attempt would not help.
    Damaged(String, anyhow::Error),
    /// Anything else.
    Failed(anyhow::Error),
}

impl ReadError {
    pub(crate) fn damaged(path: &str, reason: impl Into<anyhow::Error>) -> Self {
        Self::Damaged(path.to_owned(), reason.into())
    }

    pub(crate) fn into_error(self) -> anyhow::Error {
        match self {
            Self::Damaged(path, reason) => reason.context(path),
            Self::Failed(error) => error,
        }
    }
}

impl From<anyhow::Error> for ReadError {
    fn from(error: anyhow::Error) -> Self {
        Self::Failed(error)
    }
}

impl Repository {
    /// Takes the permissions of the host's other users from the backups that release a91b04f wrote.
    pub fn make_private(&self) -> anyhow::Result<()> {
        self.store.restrict(is_chain)
    }
}

impl<S: Store> Repository<S> {
    /// With a key, all files with data are encrypted.
    pub fn new(store: S, key: Option<Key>) -> Self {
        Self { store, key }
    }

    /// Stores a file whose name says everything.
    pub(crate) async fn mark(&self, path: &str) -> anyhow::Result<()> {
        self.store
            .put(path, Bytes::new(), Timeout::Adaptive)
            .await
            .with_context(|| format!("writing {path}"))
    }

    /// Stores a file. If this future is dropped, [`Repository::remove`] can clear the rest.
    pub(crate) async fn write(
        &self,
        path: &str,
        content: impl Stream<Item = anyhow::Result<Bytes>>,
        timeout: Timeout,
    ) -> anyhow::Result<()> {
        let mut upload =
            Upload { store: &self.store, path, timeout, id: None, receipts: Vec::new() };
        let written = self.send(&mut upload, content).await;
        if let Some(id) = upload.id
            && (written.is_ok() || self.store.abort(path, &id).await.is_ok())
        {
            let _listed_as_unfinished = self.store.delete(&format!("{path}{UPLOAD}")).await;
        }
        written.with_context(|| format!("writing {path}"))
    }

    async fn send(
        &self,
        upload: &mut Upload<'_, S>,
        content: impl Stream<Item = anyhow::Result<Bytes>>,
    ) -> anyhow::Result<()> {
        let (mut sealer, head) = self.key.as_ref().map(Sealer::begin).transpose()?.unzip();
        let (mut waiting, mut content) =
            (BytesMut::from(&head.unwrap_or_default()[..]), pin!(content));
        while let Some(bytes) = content.try_next().await? {
            match &mut sealer {
                Some(sealer) => waiting.extend_from_slice(&sealer.push(&bytes)?),
                None => waiting.extend_from_slice(&bytes),
            }
            while waiting.len() > S::CHUNK_BYTES {
                upload.append(waiting.split_to(S::CHUNK_BYTES).freeze()).await?;
            }
        }
        waiting.extend_from_slice(&sealer.map(Sealer::finish).transpose()?.unwrap_or_default());
        Ok(upload.finish(waiting.freeze()).await?)
    }

    /// Passes a file to `take`, chunk by chunk.
    pub(crate) async fn read(
        &self,
        path: &str,
        mut take: impl FnMut(&[u8]) -> anyhow::Result<()>,
    ) -> Result<(), ReadError> {
        let mut opener = Opener::new(self.key.clone());
        let mut open = |bytes: &[u8]| {
            Ok(take(&opener.push(bytes).map_err(|error| ReadError::damaged(path, error))?)?)
        };
        self.download(path, &mut open).await?;
        Ok(take(&opener.finish().map_err(|error| ReadError::damaged(path, error))?)?)
    }

    async fn download(
        &self,
        path: &str,
        take: &mut impl FnMut(&[u8]) -> Result<(), ReadError>,
    ) -> Result<(), ReadError> {
        let (mut offset, mut failures, mut chunks) = (0, 0, None);
        loop {
            let next = async {
                let chunks = match &mut chunks {
                    Some(chunks) => chunks,
                    none => none.insert(self.store.get(path, offset).await?),
                };
                chunks.try_next().await
            };
            match next.await {
                Ok(None) => return Ok(()),
                Ok(Some(chunk)) => {
                    (offset, failures) = (offset + chunk.len() as u64, 0);
                    take(&chunk)?;
                }
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    return Err(ReadError::damaged(path, anyhow!("it is missing")));
                }
                Err(error) if failures + 1 == ATTEMPTS_MAX => {
                    return Err(anyhow!(error).context(format!("reading {path}")).into());
                }
                Err(_) => {
                    tokio::time::sleep(BACKOFF * (1 << failures)).await;
                    (chunks, failures) = (None, failures + 1);
                }
            }
        }
    }

    /// Reads a file into memory.
    pub(crate) async fn read_whole(&self, path: &str) -> Result<Bytes, ReadError> {
        let mut whole = BytesMut::new();
        self.read(path, |bytes| append(&mut whole, bytes)).await?;
        Ok(whole.freeze())
    }

    /// Reads a snapshot back, and compares its content with its SHA-256.
    pub(crate) async fn check(&self, path: &str) -> Result<(), ReadError> {
        let (mut hash, mut end) = (digest::Context::new(&SHA256), BytesMut::new());
        self.read(path, |bytes| {
            end.extend_from_slice(bytes);
            hash.update(&end.split_to(end.len().saturating_sub(SHA256_OUTPUT_LEN)));
            Ok(())
        })
        .await?;
        match hash.finish().as_ref() == end {
            true => Ok(()),
            false => {
                Err(ReadError::damaged(path, anyhow!("its SHA-256 does not match its content")))
            }
        }
    }

    /// Deletes a file, and the upload that it names.
    pub(crate) async fn remove(&self, path: &str) -> anyhow::Result<()> {
        let removed = async {
            if let Some(file) = path.strip_suffix(UPLOAD) {
                let mut id = BytesMut::new();
                match self.download(path, &mut |bytes| Ok(append(&mut id, bytes)?)).await {
                    Ok(()) => self.store.abort(file, &String::from_utf8_lossy(&id)).await?,
                    Err(ReadError::Damaged(..)) => {}
                    Err(ReadError::Failed(error)) => return Err(error),
                }
            }
            Ok(self.store.delete(path).await?)
        };
        removed.await.with_context(|| format!("deleting {path}"))
    }
}

fn append(whole: &mut BytesMut, bytes: &[u8]) -> anyhow::Result<()> {
    ensure!(whole.len() + bytes.len() <= WHOLE_BYTES_MAX, "a file has more than 2 GiB");
    whole.extend_from_slice(bytes);
    Ok(())
}

/// A file that is being stored.
struct Upload<'a, S> {
    store: &'a S,
    path: &'a str,
    timeout: Timeout,
    /// `None` as long as one request can store the file.
    id: Option<String>,
    receipts: Vec<String>,
}

impl<S: Store> Upload<'_, S> {
    async fn append(&mut self, chunk: Bytes) -> io::Result<()> {
        let id = match &mut self.id {
            Some(id) => id,
            none => {
                let id = none.insert(self.store.begin(self.path).await?);
                let note = format!("{}{UPLOAD}", self.path);
                self.store.put(&note, id.clone().into(), Timeout::Adaptive).await?;
                id
            }
        };
        let number = self.receipts.len();
        self.receipts.push(self.store.append(self.path, id, number, chunk, self.timeout).await?);
        Ok(())
    }

    async fn finish(&mut self, rest: Bytes) -> io::Result<()> {
        let Some(id) = self.id.clone() else {
            return self.store.put(self.path, rest, self.timeout).await;
        };
        self.append(rest).await?;
        self.store.complete(self.path, &id, std::mem::take(&mut self.receipts)).await
    }
}
