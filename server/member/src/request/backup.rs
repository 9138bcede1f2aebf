//! Snapshots for operators: this member's state as a file, read as fast as the client takes it.
//!
//! Each snapshot is read twice, because its size must be known first. Each step is short, so other readers of the same
//! threads wait for milliseconds only.
//!
//! Each snapshot pins a View, and meanwhile compaction frees nothing. So at most two are taken at a time, and a client
//! that takes one too slowly is cut off. If the state turns out to be wrong while a snapshot is sent, the stream ends
//! with an error: without its last 32 bytes, the file cannot be used as a backup.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvd_core::checkpoint::Meta;
use kvd_core::ids::{LogId, Revision};
use kvd_core::snapshot::Capture;
use kvd_core::view::{Access, ReadError};
use kvd_etcd_files::{FileStream, Plan, names_left_out};
use ring::digest;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::state_reader::StateReader;
use crate::error::{RequestError, Unavailable};
use crate::limits::{BACKUPS_MAX, SNAPSHOT_PIECE_BYTES};

/// Parts that wait for the client: one, while the next one is read.
const PARTS_QUEUED: usize = 1;

/// Limits how many snapshots are taken at a time.
pub(super) struct Backups(Arc<Semaphore>);

impl Default for Backups {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(BACKUPS_MAX)))
    }
}

impl Backups {
    pub(super) fn turn(&self) -> Result<OwnedSemaphorePermit, Unavailable> {
        Arc::clone(&self.0).try_acquire_owned().map_err(|_all_taken| Unavailable::TooManyBackups)
    }
}

/// A part of the file, or the hash at its end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupPart {
    /// The next bytes, about 1 MiB. The last part is the SHA-256 of all bytes before it.
    pub bytes: Bytes,
    /// Bytes of the file after this part, without the SHA-256.
    pub left_bytes: u64,
}

type Part = Result<BackupPart, RequestError>;

/// A snapshot that is being sent.
#[derive(Debug)]
pub struct Backup {
    /// The last entry that it includes.
    pub at: LogId,
    /// The store's revision in it.
    pub revision: Revision,
    /// Its [hash](kvd_core::view::View::file_hash).
    pub hash: u64,
    /// The file. It is whole only if the last part is 32 bytes long and no error was sent.
    pub parts: mpsc::Receiver<Part>,
}

impl Backup {
    /// Begins to send a state, which must be taken within the time that `limit` allows for its size.
    pub(super) fn begin(
        capture: Capture,
        reader: StateReader,
        turn: OwnedSemaphorePermit,
        limit: fn(u64) -> Duration,
    ) -> Self {
        let Meta { applied: at, revision, .. } = *capture.meta();
        let hash = capture.view().file_hash();
        let (sending, parts) = Sending::new(reader);
        tokio::spawn(sending.run(Plan::new(capture), turn, limit));
        Self { at, revision, hash, parts }
    }
}

/// Sends one snapshot to a client.
struct Sending {
    reader: StateReader,
    parts: mpsc::Sender<Part>,
}

impl Sending {
    fn new(reader: StateReader) -> (Self, mpsc::Receiver<Part>) {
        let (parts, receiver) = mpsc::channel(PARTS_QUEUED);
        (Self { reader, parts }, receiver)
    }

    /// Sends the file, or an error if the client takes longer than `limit` allows for the file's size.
    async fn run(self, plan: Plan, turn: OwnedSemaphorePermit, limit: fn(u64) -> Duration) {
        let sent = self.all(plan, limit).await;
        // The View is no longer pinned, even if the client is slow to receive the error.
        drop(turn);
        if let Err(failed) = sent {
            let _client_gone = self.parts.send(Err(failed.into())).await;
        }
    }

    async fn all(&self, plan: Plan, limit: fn(u64) -> Duration) -> Result<(), Unavailable> {
        let file = self.planned(plan).await?;
        let (left_bytes, revision) = (file.size_bytes(), file.view().revision());
        tracing::info!(bytes = left_bytes, %revision, "sending a snapshot to a client");
        let count = names_left_out(file.view().auth());
        if count > 0 {
            tracing::warn!(
                count,
                "users or roles have names that are too long for etcd: only kvd restores them from this snapshot"
            );
        }
        let reading = Reading { file, hash: digest::Context::new(&digest::SHA256), left_bytes };
        let limit = limit(left_bytes);
        tokio::time::timeout(limit, self.parts(reading)).await.unwrap_or_else(|_elapsed| {
            let seconds = limit.as_secs();
            tracing::warn!(
                seconds,
                "a client read its snapshot too slowly; the transfer is aborted"
            );
            Err(Unavailable::BackupTooSlow)
        })
    }

    /// Determines the size of the file, unless the client leaves meanwhile.
    async fn planned(&self, mut plan: Plan) -> Result<FileStream, Unavailable> {
        loop {
            let step = move || plan.step(Access::Disk).map(|has_more| (plan, has_more));
            let (back, has_more) = self.reader.read(step).await?;
            plan = back;
            if self.parts.is_closed() {
                return Err(Unavailable::Stopped);
            }
            if !has_more {
                return self.reader.read(move || plan.finish()).await;
            }
        }
    }

    async fn parts(&self, mut reading: Reading) -> Result<(), Unavailable> {
        loop {
            let next = move || reading.next().map(|part| (reading, part));
            let (back, part) = self.reader.read(next).await?;
            reading = back;
            let is_last = part.is_none();
            let hash = || Bytes::copy_from_slice(reading.hash.clone().finish().as_ref());
            let part = part.unwrap_or_else(|| BackupPart { bytes: hash(), left_bytes: 0 });
            let client_gone = self.parts.send(Ok(part)).await.is_err();
            if is_last || client_gone {
                return Ok(());
            }
        }
    }
}

/// A file that is being read, with the hash of the part read so far.
struct Reading {
    file: FileStream,
    hash: digest::Context,
    left_bytes: u64,
}

impl Reading {
    fn next(&mut self) -> Result<Option<BackupPart>, ReadError> {
        let bytes = self.file.next_bytes(SNAPSHOT_PIECE_BYTES, Access::Disk)?;
        Ok(bytes.map(|bytes| {
            self.hash.update(&bytes);
            self.left_bytes -= bytes.len() as u64;
            BackupPart { bytes, left_bytes: self.left_bytes }
        }))
    }
}

#[cfg(test)]
mod tests {
    use kvd_core::command::Entry;
    use kvd_core::ids::Index;
    use kvd_core::state::{Options, State};

    use super::*;
    use crate::fatal::FatalSignal;
    use crate::fence::Fence;
    use crate::request::state_reader::taking_time;
    use crate::stores::Stores as _;
    use crate::stores::mem::MemStores;
    use crate::threads::{ReaderPool, Threads};

    fn begun(fence: &Fence) -> (Sending, mpsc::Receiver<Part>, Plan) {
        let mut state = State::open(MemStores::new().live(), Options::DEFAULT).unwrap();
        let log_id = LogId { index: Index(1), ..LogId::default() };
        state.apply(&Entry { log_id, proposal: None, membership: None }, false).unwrap();
        state.publish();
        let readers = ReaderPool::start(Threads::Simulated).unwrap();
        let reader = StateReader::new(readers, fence.clone(), FatalSignal::new());
        let (sending, parts) = Sending::new(reader);
        (sending, parts, Plan::new(state.capture()))
    }

    /// A snapshot that was begun before the state turned out to be wrong must not become a complete file.
    #[tokio::test]
    async fn a_wrong_state_is_not_sent_to_its_end() {
        let fence = Fence::new();
        let (sending, mut parts, plan) = begun(&fence);
        let sending =
            tokio::spawn(sending.run(plan, Backups::default().turn().unwrap(), taking_time));
        assert!(parts.recv().await.unwrap().is_ok());
        fence.raise();
        while let Some(part) = parts.recv().await {
            // One part may have been in the queue already.
            assert_ne!(part.as_ref().map(|part| part.bytes.len()), Ok(32), "the hash was sent");
        }
        sending.await.unwrap();
    }

    /// While a snapshot pins its View, compaction frees nothing.
    #[tokio::test]
    async fn a_client_that_takes_nothing_is_cut_off() {
        let backups = Backups::default();
        let (sending, mut parts, plan) = begun(&Fence::new());
        let _other = backups.turn().unwrap();
        let sending =
            tokio::spawn(sending.run(plan, backups.turn().unwrap(), |_bytes| Duration::ZERO));
        assert_eq!(backups.turn().err(), Some(Unavailable::TooManyBackups));
        while backups.turn().is_err() {
            tokio::task::yield_now().await;
        }
        let mut last = None;
        while let Some(part) = parts.recv().await {
            last = Some(part);
        }
        assert_eq!(last, Some(Err(Unavailable::BackupTooSlow.into())));
        sending.await.unwrap();
    }
}
