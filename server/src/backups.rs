//! Writes the cluster's backups: a snapshot at regular intervals, and between them what the log gets, every few seconds.
//!
//! Only the leader does this, on a thread that gives way to all others. It reads entries that are committed anyway, so a
//! backup that cannot be written delays no write. If the log has dropped entries before they could be saved, the next
//! snapshot comes early.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use kvd_backup::{Chain, Key, Repository, outdated};
use kvd_config::BackupConfig;
use kvd_core::ids::Index;
use kvd_member::Caller;
use kvd_member::node::Node;
use kvd_member::shutdown::Shutdown;
use kvd_member::threads::give_way;
use kvd_offline::{Noted, encode};
use kvd_telemetry::metrics::BackupMeters;
use tokio::runtime;
use tokio::time::Instant;

/// The nice value of the thread: encryption takes a processor for a second per gigabyte.
const NICE: i32 = 10;

/// Pause between two looks at the log. An entry is dated by the look that finds it.
const LOOK: Duration = Duration::from_secs(1);

/// Longest time for which entries are only in memory.
const JOURNAL_PAUSE: Duration = Duration::from_secs(10);

/// Bytes of entries that are written at once, even before that time.
const PART_BYTES: usize = 8 << 20;

/// Bytes of entries that wait while the place of the backups cannot be reached. Beyond it, they stay in the log only.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// Pause after a failure.
const RETRY: Duration = Duration::from_secs(10);

/// Writes backups until the member stops, if there is a place for them.
pub(crate) fn start(
    config: Option<&BackupConfig>,
    node: &Arc<Node>,
    meters: &BackupMeters,
    shutdown: &Shutdown,
) -> anyhow::Result<()> {
    let Some(config) = config else { return Ok(()) };
    let key = config.key_file.as_deref().map(Key::read).transpose()?;
    let (node, shutdown) = (Arc::clone(node), shutdown.clone());
    let backups = Backups { config: config.clone(), key, node, meters: meters.clone() };
    let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
    std::thread::Builder::new().name("backup".to_owned()).spawn(move || {
        give_way(NICE);
        runtime.block_on(async {
            tokio::select! {
                () = backups.run() => {}
                () = shutdown.begun() => {}
            }
        });
    })?;
    Ok(())
}

struct Backups {
    config: BackupConfig,
    key: Option<Key>,
    node: Arc<Node>,
    meters: BackupMeters,
}

/// Entries that are not written yet.
struct Journal {
    /// The last entry that was read from the log.
    last: Index,
    bytes: Vec<u8>,
    /// When they are written, even if they are few.
    due: Instant,
}

impl Backups {
    async fn run(&self) {
        loop {
            let pause = if self.node.leads() {
                self.write().await
            } else {
                self.meters.rest();
                LOOK
            };
            tokio::time::sleep(pause).await;
        }
    }

    /// Writes one chain. Returns the pause before the next one.
    async fn write(&self) -> Duration {
        match self.chain().await {
            Ok(()) => Duration::ZERO,
            Err(error) => {
                self.meters.failed();
                tracing::warn!(to = self.config.to, error = format!("{error:#}"), "no backup");
                RETRY
            }
        }
    }

    /// Writes a snapshot, and then the journal, until the next snapshot is due or another member leads.
    async fn chain(&self) -> anyhow::Result<()> {
        let repository = Repository::open(&self.config.to, self.key.clone())?;
        let due = Instant::now() + self.config.every;
        let mut snapshot = self.node.backup(&Caller::OWN).await?;
        // Not earlier, or the snapshot would have writes from after its time.
        let begun = now();
        let mut upload = repository.begin(begun, snapshot.revision.0)?;
        while let Some(part) = snapshot.parts.recv().await {
            let pushed = match part {
                Ok(part) => upload.push(part.bytes).await,
                Err(error) => Err(error.into()),
            };
            if let Err(error) = pushed {
                upload.abort().await?;
                return Err(error);
            }
        }
        let mut chain = upload.finish().await?;
        self.meters.reaches(begun);
        repository.check(&chain).await?;
        self.meters.checked(now());
        tracing::info!(name = chain.name(), "wrote and checked a backup");
        self.maintain(&repository).await?;
        let (last, bytes) = (snapshot.at.index, Vec::new());
        let mut journal = Journal { last, bytes, due: Instant::now() + JOURNAL_PAUSE };
        while self.node.leads() && Instant::now() < due {
            tokio::time::sleep(LOOK).await;
            let time = now();
            if !self.read(&mut journal, time).await? {
                tracing::warn!(
                    "the log dropped entries before they were in the backup: a snapshot follows"
                );
                return Ok(());
            }
            self.keep(&repository, &mut chain, &mut journal, time).await;
        }
        // The next chain begins now, so the entries do not wait any longer.
        journal.due = Instant::now();
        self.keep(&repository, &mut chain, &mut journal, now()).await;
        Ok(())
    }

    /// Reads the entries that the log has got. Returns whether none is missing.
    async fn read(&self, journal: &mut Journal, time: SystemTime) -> anyhow::Result<bool> {
        while journal.bytes.len() < WAITING_BYTES_MAX {
            let Some(entries) = self.node.entries_after(journal.last).await? else {
                return Ok(false);
            };
            let Some(last) = entries.last() else { break };
            journal.last = last.log_id.index;
            for entry in entries {
                encode(&Noted::at(time, entry), &mut journal.bytes);
            }
        }
        Ok(true)
    }

    /// Writes the entries if that is due, or if there are many. They stay if it fails.
    async fn keep(
        &self,
        repository: &Repository,
        chain: &mut Chain,
        journal: &mut Journal,
        time: SystemTime,
    ) {
        if !journal.bytes.is_empty() {
            if Instant::now() < journal.due && journal.bytes.len() < PART_BYTES {
                return;
            }
            if let Err(error) = repository.add(chain, time, &journal.bytes).await {
                self.meters.failed();
                let error = format!("{error:#}");
                tracing::warn!(to = self.config.to, error, "the backup is behind");
                return;
            }
            journal.bytes.clear();
        }
        journal.due = Instant::now() + JOURNAL_PAUSE;
        self.meters.reaches(time);
    }

    /// Makes all chains private, and removes the outdated ones.
    async fn maintain(&self, repository: &Repository) -> anyhow::Result<()> {
        let oldest = now().checked_sub(self.config.kept).unwrap_or(SystemTime::UNIX_EPOCH);
        let chains = repository.chains().await?;
        if let Err(error) = repository.make_private(&chains) {
            let error = format!("{error:#}");
            tracing::warn!(error, "other users of this host may be able to read backups");
        }
        for chain in outdated(&chains, oldest) {
            repository.remove(chain).await?;
            tracing::info!(name = chain.name(), "removed an outdated backup");
        }
        Ok(())
    }
}

#[expect(clippy::disallowed_methods, reason = "backups are found by the time of day")]
fn now() -> SystemTime {
    SystemTime::now()
}
