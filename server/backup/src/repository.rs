//! The place of the backups: a folder, or a bucket of an object store that speaks S3's protocol.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

use anyhow::{Context as _, anyhow, bail, ensure};
use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt as _, TryStreamExt as _};
use object_store::aws::AmazonS3Builder;
use object_store::buffered::BufWriter;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _};
use ring::digest;
use tokio::io::AsyncWriteExt as _;
use url::Url;

use crate::chain::{Chain, Part, SNAPSHOT};
use crate::private;
use crate::seal::{Key, Opener, Sealer};

/// Bytes of the SHA-256 at the end of a snapshot.
const HASH_BYTES: usize = 32;

/// A place with backups.
#[derive(Clone, Debug)]
pub struct Repository {
    store: Arc<dyn ObjectStore>,
    root: Path,
    /// The folder, unless this is an object store.
    folder: Option<PathBuf>,
    key: Option<Key>,
}

impl Repository {
    /// Opens `file:///folder` or `s3://bucket/folder`. The variables `AWS_…` say how to reach the object store.
    pub fn open(url: &str, key: Option<Key>) -> anyhow::Result<Self> {
        let parsed = Url::parse(url).with_context(|| format!("{url:?} is not a URL"))?;
        let (store, root, folder): (Arc<dyn ObjectStore>, _, _) = match parsed.scheme() {
            "file" => {
                let folder = parsed.to_file_path();
                let folder = folder.map_err(|()| anyhow!("{url:?} has no path on this host"))?;
                // Only its owner may read a new folder, because backups contain every stored secret.
                private::create(&folder)?;
                let files = LocalFileSystem::new_with_prefix(&folder)?;
                let files = files.with_fsync(true).with_automatic_cleanup(true);
                (Arc::new(files), Path::default(), Some(folder))
            }
            "s3" => {
                use_ring();
                let bucket = AmazonS3Builder::from_env().with_url(url).build()?;
                (Arc::new(bucket), Path::from_url_path(parsed.path())?, None)
            }
            other => bail!("{url:?} must begin with file:// or s3://, not {other}://"),
        };
        Ok(Self { store, root, folder, key })
    }

    /// All chains, the oldest first.
    pub async fn chains(&self) -> anyhow::Result<Vec<Chain>> {
        let mut chains: Vec<Chain> = Vec::new();
        let mut files: Vec<_> = self.store.list(Some(&self.root)).try_collect().await?;
        files.sort_by(|one, other| one.location.cmp(&other.location));
        for file in files {
            let Some(mut names) = file.location.prefix_match(&self.root) else { continue };
            let (Some(folder), Some(name)) = (names.next(), names.next()) else { continue };
            let Some(chain) = Chain::parse(folder.as_ref()) else { continue };
            if chains.last().is_none_or(|last| last.name() != chain.name()) {
                chains.push(chain);
            }
            let Some(chain) = chains.last_mut() else { continue };
            chain.bytes += file.size;
            chain.has_snapshot |= name.as_ref() == SNAPSHOT;
            chain.parts.extend(Part::parse(name.as_ref()));
        }
        chains.sort_by_key(|chain| chain.begun);
        Ok(chains)
    }

    /// Begins a chain by its snapshot.
    pub fn begin(&self, begun: SystemTime, revision: i64) -> anyhow::Result<Upload> {
        let chain = Chain::new(begun, revision);
        let writer = BufWriter::new(Arc::clone(&self.store), self.place(&chain, SNAPSHOT));
        let (sealer, head) = match &self.key {
            Some(key) => Some(Sealer::begin(key)?).unzip(),
            None => (None, None),
        };
        let folder = self.create_folder(&chain)?;
        Ok(Upload { chain, folder, writer, sealer, head: head.unwrap_or_default() })
    }

    /// Adds a part to the journal of a chain. After an error it can be tried again.
    pub async fn add(
        &self,
        chain: &mut Chain,
        until: SystemTime,
        journal: &[u8],
    ) -> anyhow::Result<()> {
        let number = chain.parts.last().map_or(0, |part| part.number + 1);
        let part = Part { number, until };
        let content = match &self.key {
            Some(key) => {
                let (mut sealer, head) = Sealer::begin(key)?;
                [head, sealer.push(journal)?, sealer.finish()?].concat()
            }
            None => journal.to_vec(),
        };
        let folder = self.create_folder(chain)?;
        self.store.put(&self.place(chain, &part.name()), content.into()).await?;
        folder.restrict(&part.name());
        chain.parts.push(part);
        Ok(())
    }

    /// The entries in a part of a chain's journal.
    pub async fn journal(&self, chain: &Chain, part: Part) -> anyhow::Result<Bytes> {
        let mut journal = BytesMut::new();
        self.read(&self.place(chain, &part.name()), |bytes| {
            journal.extend_from_slice(bytes);
            Ok(())
        })
        .await?;
        Ok(journal.freeze())
    }

    /// Passes the snapshot of a chain to `take`, piece by piece.
    pub async fn snapshot(
        &self,
        chain: &Chain,
        take: impl FnMut(&[u8]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        self.read(&self.place(chain, SNAPSHOT), take).await
    }

    /// Reads a snapshot back, and compares its content with its SHA-256.
    pub async fn check(&self, chain: &Chain) -> anyhow::Result<()> {
        let mut hash = digest::Context::new(&digest::SHA256);
        let mut end = BytesMut::new();
        self.snapshot(chain, |bytes| {
            end.extend_from_slice(bytes);
            let content = end.split_to(end.len().saturating_sub(HASH_BYTES));
            hash.update(&content);
            Ok(())
        })
        .await?;
        let is_whole = hash.finish().as_ref() == &end[..];
        ensure!(is_whole, "the SHA-256 of {} does not match its content", chain.name());
        Ok(())
    }

    /// Removes a chain. Its snapshot goes first, because the journal is useless without it.
    pub async fn remove(&self, chain: &Chain) -> anyhow::Result<()> {
        if chain.has_snapshot {
            self.store.delete(&self.place(chain, SNAPSHOT)).await?;
        }
        for part in &chain.parts {
            self.store.delete(&self.place(chain, &part.name())).await?;
        }
        Ok(())
    }

    /// Takes the permissions of the host's other users from all chains, also from those that release a91b04f wrote. The
    /// folder that has the chains may be shared, so it keeps its mode.
    pub fn make_private(&self, chains: &[Chain]) -> anyhow::Result<()> {
        let Some(folder) = &self.folder else { return Ok(()) };
        // One chain of another owner must not leave the later ones open.
        let results: Vec<_> =
            chains.iter().map(|chain| private::restrict_all(&folder.join(chain.name()))).collect();
        results.into_iter().collect()
    }

    fn create_folder(&self, chain: &Chain) -> anyhow::Result<ChainFolder> {
        let folder = self.folder.as_ref().map(|folder| folder.join(chain.name()));
        folder.as_deref().map(private::create).transpose()?;
        Ok(ChainFolder(folder))
    }

    fn place(&self, chain: &Chain, name: &str) -> Path {
        self.root.clone().join(chain.name()).join(name)
    }

    async fn read(
        &self,
        place: &Path,
        mut take: impl FnMut(&[u8]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let reading = async {
            let mut opener = Opener::new(self.key.clone());
            let mut pieces = self.store.get(place).await?.into_stream();
            while let Some(piece) = pieces.next().await {
                take(&opener.push(&piece?)?)?;
            }
            take(&opener.finish()?)
        };
        reading.await.with_context(|| format!("reading {place}"))
    }
}

/// Sets the cryptography of the HTTP client, unless the process has chosen one before.
#[expect(
    deprecated,
    reason = "it lacks algorithms that resist quantum computers, as the rest of our TLS does"
)]
fn use_ring() {
    let _chosen_before = rustls::crypto::ring::default_provider().install_default();
}

/// The folder of a chain while a file is written into it; nothing in an object store.
struct ChainFolder(Option<PathBuf>);

impl ChainFolder {
    /// A file system without modes must not stop backups; [`Repository::make_private`] reports it.
    fn restrict(&self, name: &str) {
        let _unsupported = self.0.as_ref().map(|folder| private::restrict(&folder.join(name)));
    }
}

/// Removes the folder if it has stayed empty.
impl Drop for ChainFolder {
    fn drop(&mut self) {
        let _has_files = self.0.as_ref().map(std::fs::remove_dir);
    }
}

/// A snapshot that is being written. It appears only when it is complete.
pub struct Upload {
    chain: Chain,
    folder: ChainFolder,
    writer: BufWriter,
    sealer: Option<Sealer>,
    /// The first bytes of an encrypted file, until they are written.
    head: Vec<u8>,
}

impl Upload {
    /// Adds bytes.
    pub async fn push(&mut self, bytes: Bytes) -> anyhow::Result<()> {
        self.writer.write_all(&std::mem::take(&mut self.head)).await?;
        match &mut self.sealer {
            Some(sealer) => self.writer.write_all(&sealer.push(&bytes)?).await?,
            None => self.writer.put(bytes).await?,
        }
        Ok(())
    }

    /// Completes the snapshot, and returns its chain.
    pub async fn finish(mut self) -> anyhow::Result<Chain> {
        if let Some(sealer) = self.sealer.take() {
            self.writer.write_all(&sealer.finish()?).await?;
        }
        self.writer.shutdown().await?;
        self.folder.restrict(SNAPSHOT);
        Ok(Chain { has_snapshot: true, ..self.chain })
    }

    /// Removes what was written.
    pub async fn abort(mut self) -> anyhow::Result<()> {
        Ok(self.writer.abort().await?)
    }
}
