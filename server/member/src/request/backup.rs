//! Snapshots for operators: this member's state as a file, read as fast as the client takes it.
//!
//! Each snapshot is read twice, because its size must be known first. Each step is short, so other readers of the same
//! threads wait for milliseconds only.
//!
//! If the transfer is [aborted](super::backup_queue), or the state turns out to be wrong meanwhile, the stream ends with
//! an error: without its last 32 bytes, the file cannot be used as a backup.
//!
//! ```text
//!   save      request/backup_queue     two at a time; the others wait in an open stream
//!             request/backup           pins a View, and reads it on the readers' threads
//!             etcd-files/buckets       the state as etcd's database, and what only kvd knows in its own bucket
//!             service/backup           messages of 32 KiB, then the SHA-256 of all
//!   status    etcd-files/file          checks the SHA-256 and the content, and recomputes the state's hash
//!   restore   backup/restore           checks all of that; writes state, log and FORMAT
//!             core/snapshot/founding   same keys and leases; new members, no alarms, no secret for tokens
//! ```

use std::time::Duration;

use bytes::Bytes;
use kvd_core::ids::{LogId, Revision};
use kvd_core::view::{Access, ReadError};
use kvd_etcd_files::{FileStream, Plan, names_left_out};
use ring::digest;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::backup_queue::{Harm, Turn};
use super::state_reader::StateReader;
use crate::error::{RequestError, Unavailable};
use crate::limits::SNAPSHOT_PIECE_BYTES;

/// Parts that wait for the client: one, while the next one is read.
const PARTS_QUEUED: usize = 1;

/// How often a transfer that waits for its client checks whether it must end.
const HARM_POLL: Duration = Duration::from_secs(1);

/// A part of the file, or the hash at its end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupPart {
    /// The next bytes, about 1 MiB. The last part is the SHA-256 of all bytes before it.
    pub bytes: Bytes,
    /// Bytes of the file after this part, without the SHA-256.
    pub left_bytes: u64,
}

pub(super) type Part = Result<BackupPart, RequestError>;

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

/// Sends one snapshot to a client.
pub(super) struct Sending {
    reader: StateReader,
    parts: mpsc::Sender<Part>,
    /// The time after which a transfer of so many bytes is overdue.
    limit: fn(u64) -> Duration,
    harm: Box<dyn Fn() -> Harm + Send + Sync>,
}

impl Sending {
    pub(super) fn new(
        reader: StateReader,
        limit: fn(u64) -> Duration,
        harm: impl Fn() -> Harm + Send + Sync + 'static,
    ) -> (Self, mpsc::Receiver<Part>) {
        let (parts, receiver) = mpsc::channel(PARTS_QUEUED);
        (Self { reader, parts, limit, harm: Box::new(harm) }, receiver)
    }

    /// Returns once the client has left.
    pub(super) async fn abandoned(&self) {
        self.parts.closed().await;
    }

    /// Sends the file, or an error.
    pub(super) async fn run(self, plan: Plan, turn: Option<Turn>) {
        let sent = self.all(plan).await;
        // The View is no longer pinned, even if the client is slow to receive the error.
        drop(turn);
        if let Err(reason) = sent {
            self.fail(reason).await;
        }
    }

    /// Ends the stream with an error.
    pub(super) async fn fail(self, reason: impl Into<RequestError>) {
        let _client_gone = self.parts.send(Err(reason.into())).await;
    }

    async fn all(&self, plan: Plan) -> Result<(), RequestError> {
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
        self.parts(reading, Instant::now() + (self.limit)(left_bytes)).await
    }

    /// Determines the size of the file, unless the client leaves meanwhile.
    async fn planned(&self, mut plan: Plan) -> Result<FileStream, RequestError> {
        loop {
            let (back, has_more) = self.reader.step(plan, |plan| plan.step(Access::Disk)).await?;
            plan = back;
            if self.parts.is_closed() {
                return Err(Unavailable::Stopped.into());
            }
            if !has_more {
                let finish = |plan: &mut Option<Plan>| plan.take().map(Plan::finish).transpose();
                let (_, file) = self.reader.step(Some(plan), finish).await?;
                return Ok(file.expect("finishing reads no value, so it runs once"));
            }
        }
    }

    async fn parts(&self, mut reading: Reading, due: Instant) -> Result<(), RequestError> {
        loop {
            let (back, part) = self.reader.step(reading, Reading::next).await?;
            reading = back;
            let is_last = part.is_none();
            let hash = || Bytes::copy_from_slice(reading.hash.clone().finish().as_ref());
            let part = part.unwrap_or_else(|| BackupPart { bytes: hash(), left_bytes: 0 });
            self.room(due).await?.send(Ok(part));
            if is_last {
                return Ok(());
            }
        }
    }

    /// Waits until the client takes another part, unless it leaves or the transfer must end.
    async fn room(&self, due: Instant) -> Result<mpsc::Permit<'_, Part>, Unavailable> {
        let begun = Instant::now();
        loop {
            if let Some(reason) = (self.harm)().verdict(Instant::now() >= due, begun.elapsed()) {
                tracing::warn!(%reason, "the transfer of a snapshot is aborted");
                return Err(reason);
            }
            if let Ok(room) = timeout(HARM_POLL, self.parts.reserve()).await {
                return room.map_err(|_client_gone| Unavailable::Stopped);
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
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use kvd_core::command::Entry;
    use kvd_core::ids::Index;
    use kvd_core::state::{Options, State};

    use super::*;
    use crate::fatal::FatalSignal;
    use crate::fence::Fence;
    use crate::limits::taking_time;
    use crate::stores::Stores as _;
    use crate::stores::mem::MemStores;
    use crate::threads::{ReaderPool, Threads};

    const HARMLESS: Harm = Harm { has_waiters: false, lacks_space: false };

    fn begun(
        fence: &Fence,
        harm: impl Fn() -> Harm + Send + Sync + 'static,
    ) -> (Sending, mpsc::Receiver<Part>, Plan) {
        let mut state = State::open(MemStores::new().live(), Options::DEFAULT).unwrap();
        let log_id = LogId { index: Index(1), ..LogId::default() };
        state.apply(&Entry { log_id, proposal: None, membership: None }, false).unwrap();
        state.publish();
        let readers = ReaderPool::new(Threads::Simulated);
        let damage = crate::damage::Damage::new(Duration::ZERO);
        let reader = StateReader::new(readers, fence.clone(), FatalSignal::new(), damage);
        let (sending, parts) = Sending::new(reader, taking_time, harm);
        (sending, parts, Plan::new(state.capture()))
    }

    /// A snapshot that was begun before the state turned out to be wrong must not become a complete file.
    #[tokio::test]
    async fn a_wrong_state_is_not_sent_to_its_end() {
        let fence = Fence::new();
        let (sending, mut parts, plan) = begun(&fence, || HARMLESS);
        let sending = tokio::spawn(sending.run(plan, None));
        assert!(parts.recv().await.unwrap().is_ok());
        fence.raise();
        while let Some(part) = parts.recv().await {
            // One part may have been in the queue already.
            assert_ne!(part.as_ref().map(|part| part.bytes.len()), Ok(32), "the hash was sent");
        }
        sending.await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_may_pause_for_an_hour_unless_that_does_harm() {
        for (later, expected) in [
            (HARMLESS, Ok(32)),
            (Harm { has_waiters: true, ..HARMLESS }, Err(Unavailable::BackupStalled.into())),
            (Harm { lacks_space: true, ..HARMLESS }, Err(Unavailable::BackupTooSlow.into())),
        ] {
            let is_later = Arc::new(AtomicBool::new(false));
            let seen = Arc::clone(&is_later);
            let harm = move || if seen.load(Ordering::Relaxed) { later } else { HARMLESS };
            let (sending, mut parts, plan) = begun(&Fence::new(), harm);
            tokio::spawn(sending.run(plan, None));
            tokio::time::sleep(Duration::from_secs(3600)).await;
            is_later.store(true, Ordering::Relaxed);
            tokio::time::sleep(2 * HARM_POLL).await;
            let mut last = None;
            while let Some(part) = parts.recv().await {
                last = Some(part.map(|part| part.bytes.len()));
            }
            assert_eq!(last, Some(expected));
        }
    }
}
