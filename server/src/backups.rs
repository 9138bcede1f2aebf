//! Runs the writer of backups for this member, on a thread that gives way to all others.

use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::{StreamExt as _, TryStreamExt as _};
use kvd_backup::{Content, Health, Key, Location, Member, Repository, Schedule, StateId, Step};
use kvd_config::BackupConfig;
use kvd_core::command::Entry;
use kvd_core::ids::{ClusterId, Index};
use kvd_core::lineage::Lineage;
use kvd_core::view::View;
use kvd_member::node::Node;
use kvd_member::request::Backup;
use kvd_member::threads::give_way;
use kvd_net::shutdown::Shutdown;
use kvd_telemetry::metrics::BackupMeters;
use tokio::runtime;
use tokio::sync::oneshot;
use tokio_stream::wrappers::ReceiverStream;

/// The nice value of the thread: encryption takes a CPU for a second per gigabyte.
const NICE: i32 = 10;

/// How long a stop waits for the last part of the journal.
const LAST_PART_LIMIT: Duration = Duration::from_secs(10);

/// The running writer.
pub(crate) struct Backups {
    stop: Shutdown,
    ended: oneshot::Receiver<()>,
}

impl Backups {
    /// Writes backups from the time when the member is ready, if there is a location for them.
    pub(crate) fn start(
        config: Option<&BackupConfig>,
        node: &Arc<Node>,
        meters: &BackupMeters,
    ) -> anyhow::Result<Self> {
        let (stop, (end, ended)) = (Shutdown::new(), oneshot::channel());
        let Some(config) = config else { return Ok(Self { stop, ended }) };
        let key = config.key_file.as_deref().map(Key::read).transpose()?;
        let location = Location::new(&config.to)?;
        let schedule = Schedule { every: config.every, kept: config.kept };
        let source = Source::new(Arc::clone(node), meters.clone());
        let (told, mut readiness) = (stop.clone(), node.readiness());
        meters.enable();
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        std::thread::Builder::new().name("backup".to_owned()).spawn(move || {
            give_way(NICE);
            let repository = Repository::new(location, key);
            if let Err(error) = repository.make_private() {
                let error = format!("{error:#}");
                tracing::warn!(error, "other users of this host may be able to read backups");
            }
            runtime.block_on(async {
                tokio::select! {
                    biased;
                    _ready = readiness.wait_for(|ready| *ready) => {}
                    () = told.begun() => return,
                }
                kvd_backup::write(&source, &repository, schedule, told.begun()).await;
            });
            let _nobody_waits = end.send(());
        })?;
        Ok(Self { stop, ended })
    }

    /// Stores the entries that the backup lacks. Call it after the last request of a client.
    pub(crate) async fn stop(self) {
        self.stop.begin();
        if tokio::time::timeout(LAST_PART_LIMIT, self.ended).await.is_err() {
            tracing::warn!("the backup lacks the last writes until the next leader stores them");
        }
    }
}

/// This member, as the writer needs it.
pub struct Source {
    node: Arc<Node>,
    meters: BackupMeters,
}

impl Source {
    /// Backs up this member, and reports to these meters.
    pub fn new(node: Arc<Node>, meters: BackupMeters) -> Self {
        Self { node, meters }
    }
}

impl Member for Source {
    fn cluster(&self) -> ClusterId {
        self.node.header().cluster_id
    }

    fn lineage(&self) -> Lineage {
        self.node.journal().lineage()
    }

    fn leads(&self) -> bool {
        // A new directory of backups takes the history's id, which a leader chooses a moment after its election.
        self.node.leads() && !self.node.fence().is_raised() && self.lineage().id().is_some()
    }

    fn view(&self) -> View {
        self.node.journal().view()
    }

    #[expect(clippy::disallowed_methods, reason = "backups are found by the time of day")]
    fn now(&self) -> SystemTime {
        SystemTime::now()
    }

    async fn applied(&self, index: Index) {
        self.node.journal().applied(index).await;
    }

    async fn confirm(&self) -> bool {
        self.node.journal().confirm().await
    }

    async fn entries_after(&self, index: Index) -> io::Result<Option<Vec<Entry>>> {
        // The hashes of a wrong state must not get into the backup.
        if self.node.fence().is_raised() {
            return Err(io::Error::other("the state of this member differs from the quorum's"));
        }
        self.node.journal().entries_after(index).await
    }

    async fn entries_of_others(&self, index: Index) -> Option<Vec<Entry>> {
        self.node.journal().entries_of_others(index).await
    }

    fn keep_log_after(&self, index: Index) {
        self.node.journal().keep_after(index);
    }

    async fn snapshot(&self) -> anyhow::Result<(StateId, Content)> {
        let Backup { at, revision, hash, parts } = self.node.maintenance().own_backup().await?;
        let content = ReceiverStream::new(parts).map_ok(|part| part.bytes).err_into();
        Ok((StateId { index: at.index, term: at.term, revision, hash }, content.boxed_local()))
    }

    fn report(&self, health: Option<&Health>) {
        let Health { reaches, behind, checked, gaps, failing } =
            health.cloned().unwrap_or_default();
        self.meters.show(reaches, behind, checked, gaps);
        for step in Step::ALL {
            self.meters.failing(step.name(), failing.contains(&step));
        }
    }

    fn failed(&self) {
        self.meters.failed();
    }
}
