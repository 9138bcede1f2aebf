//! Records outages, sick members, repairs and restarts, so that the console and `kvctl doctor` can show them afterwards.
//!
//! Each member records what it sees of itself and of the others, because a member that is dead or has a stalled disk
//! writes nothing. The record is not in the log, because that needs a quorum. Its file is never synced, and no start
//! depends on it: if it is damaged, the member begins a new record.

mod record;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kvd_core::ids::MemberId;
use kvd_member::handover::Reason;
use kvd_member::node::{Node, Status};
use kvd_proto::insight::incident::Kind;
use kvd_proto::peer;
use kvd_telemetry::accounts::{micros, wall_clock_ms};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until, timeout};

pub(crate) use self::record::merge;
use self::record::{Fault, Record};

const FILE: &str = "member/INCIDENTS";

/// Bytes of the file that are read; it never has more.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The characters of a reason that are kept.
const DETAIL_MAX: usize = 300;

/// The interval between two observations. A shorter fault may leave no trace.
const POLL: Duration = Duration::from_secs(1);

/// A process that ends waits only so long for its last note, because the disk may be the reason.
const LAST_NOTE_TIMEOUT: Duration = Duration::from_millis(200);

/// The incidents that this member has seen.
#[derive(Debug, Default)]
pub struct Incidents {
    /// `None` until the process owns a data directory.
    open: Mutex<Option<Open>>,
    /// Held while the file is written, so that an older record cannot replace a newer one.
    writing: Mutex<()>,
    has_warned: AtomicBool,
}

#[derive(Debug)]
struct Open {
    record: Record,
    path: PathBuf,
    own: u64,
}

impl Incidents {
    /// Continues the record in a data directory that this process has locked. `broken` says why its state is unusable.
    pub(crate) fn open(&self, data_dir: &Path, own: MemberId, broken: Option<&str>) {
        let (path, now_ms) = (data_dir.join(FILE), wall_clock_ms());
        let mut record = match read(&path) {
            Ok(earlier) => Record::resume(earlier, own.0, now_ms),
            Err(error) => {
                if error.kind() != io::ErrorKind::NotFound {
                    tracing::warn!(%error, file = FILE, "the record of incidents cannot be read, so a new one begins");
                }
                Record::default()
            }
        };
        if let Some(reason) = broken {
            let detail = short(&format!("it began to rebuild its state ({reason})"));
            record.happened(Fault::new(Kind::Repair, own.0, &detail), now_ms);
        }
        *self.open.lock() = Some(Open { record, path, own: own.0 });
    }

    /// The record, for a survey.
    pub(crate) fn message(&self) -> Option<peer::Incidents> {
        self.open.lock().as_ref().map(|open| open.record.message(wall_clock_ms()))
    }

    /// Observes the member until the future is dropped.
    pub(crate) async fn observe(self: Arc<Self>, node: Arc<Node>) {
        let (mut observer, mut saved_ms, mut overslept) =
            (Observer::default(), None, Duration::ZERO);
        loop {
            let (status, now_ms) = (node.status(), wall_clock_ms());
            let (faults, events) =
                (observer.faults(&node, &status), observer.events(&status, overslept));
            if let Some(Open { record, .. }) = &mut *self.open.lock() {
                let has_changed = record.observe(faults, now_ms) || !events.is_empty();
                events.into_iter().for_each(|event| record.happened(event, now_ms));
                saved_ms = saved_ms.filter(|saved| !has_changed && !record.has_outgrown(*saved));
            }
            // A stalled disk delays the next observation by one interval at most.
            if saved_ms.is_none() && self.writing.try_lock().is_some() {
                saved_ms = self.save(POLL).await.then_some(now_ms);
            }
            let due = Instant::now() + POLL;
            sleep_until(due).await;
            overslept = due.elapsed();
        }
    }

    /// Notes why the process ends. A process that cannot do so counts as crashed.
    pub(crate) async fn end(self: &Arc<Self>, reason: &str) {
        match &mut *self.open.lock() {
            Some(Open { record, own, .. }) => {
                record.observe(vec![Fault::new(Kind::Down, *own, &short(reason))], wall_clock_ms())
            }
            None => return,
        };
        self.save(LAST_NOTE_TIMEOUT).await;
    }

    /// Returns whether the file was written in time.
    async fn save(self: &Arc<Self>, limit: Duration) -> bool {
        let incidents = Arc::clone(self);
        match timeout(limit, spawn_blocking(move || incidents.write())).await {
            Ok(Ok(Err(error))) => {
                if !self.has_warned.swap(true, Ordering::Relaxed) {
                    tracing::warn!(%error, file = FILE, "the record of incidents cannot be written");
                }
                false
            }
            written => matches!(written, Ok(Ok(_))),
        }
    }

    fn write(&self) -> io::Result<()> {
        let _writing = self.writing.lock();
        let path = self.open.lock().as_ref().map(|open| open.path.clone());
        let Some((path, message)) = path.zip(self.message()) else { return Ok(()) };
        let temporary = path.with_extension("tmp");
        fs::write(&temporary, message.encode_to_vec())?;
        fs::rename(&temporary, path)
    }
}

fn read(path: &Path) -> io::Result<peer::Incidents> {
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(peer::Incidents::decode(&bytes[..])?)
}

fn short(text: &str) -> String {
    text.chars().take(DETAIL_MAX).collect()
}

/// Finds the faults in the state of a member.
#[derive(Default)]
struct Observer {
    /// The members that have responded since the start. Others may not have been started yet.
    met: BTreeSet<MemberId>,
    repaired_blocks: u64,
}

impl Observer {
    fn faults(&mut self, node: &Node, status: &Status) -> Vec<Fault> {
        let (own, reachable) = (status.header.member_id, node.reachable());
        self.met.extend(reachable.iter().filter(|(_, responds)| **responds).map(|(id, _)| *id));
        let silent = self.met.iter().filter(|id| reachable.get(id) == Some(&false));
        let mut faults = Vec::from_iter(silent.map(|id| Fault::new(Kind::Unreachable, id.0, "")));
        let sick = node.handovers().sick.into_iter();
        faults.extend(sick.map(|(id, cause)| Fault::new(Kind::Sick, id.0, cause.name())));
        let alarms = status.alarms.iter();
        faults.extend(alarms.map(|(id, alarm)| Fault::new(Kind::Alarm, id.0, alarm.name())));
        // A single member is worse off than no other, so only its own condition shows a fault.
        let cause = node.condition().borrow().cause().map(|cause| Reason::Sick(cause).name());
        let own_fault = cause.map(|cause| Fault::new(Kind::Sick, own.0, cause));
        faults.extend(own_fault.filter(|own| !faults.contains(own)));
        // A cluster that never had a leader is still being founded.
        let has_begun = status.cluster_version.is_some();
        if let Some(age) = node.without_leader().filter(|age| has_begun && *age > POLL) {
            let voters = node.voters();
            let responds = |id: &&MemberId| **id == own || reachable.get(id) == Some(&true);
            let has_quorum = 2 * voters.iter().filter(responds).count() > voters.len();
            let kind = if has_quorum { Kind::NoLeader } else { Kind::NoQuorum };
            faults.push(Fault { age_ms: micros(age) / 1000, ..Fault::new(kind, own.0, "") });
        }
        faults
    }

    /// The incidents that have begun and ended since the last observation, which was due `overslept` ago.
    fn events(&mut self, status: &Status, overslept: Duration) -> Vec<Fault> {
        let own = status.header.member_id.0;
        let before = std::mem::replace(&mut self.repaired_blocks, status.repaired_blocks);
        let repair = Fault::new(Kind::Repair, own, "it replaced damaged values");
        // If all members are frozen together, no other one sees it.
        let pause = Fault { age_ms: micros(overslept) / 1000, ..Fault::new(Kind::Pause, own, "") };
        let all = [(status.repaired_blocks > before, repair), (overslept > POLL, pause)];
        all.into_iter().filter_map(|(has_happened, event)| has_happened.then_some(event)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn no_damage_to_the_file_keeps_a_member_from_recording() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("member")).unwrap();
        let opened = || {
            let incidents = Arc::new(Incidents::default());
            incidents.open(folder.path(), MemberId(1), None);
            incidents
        };
        let first = opened();
        first.end("it was told to stop").await;
        first.write().unwrap();
        let kept = opened().message().unwrap().incidents;
        assert_eq!((kept.len(), &*kept[0].detail), (1, "it was told to stop"));

        let path = folder.path().join(FILE);
        let whole = fs::read(&path).unwrap();
        for bit in 0..8 * whole.len() {
            let mut flipped = whole.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            for damaged in [&flipped[..], &whole[..bit / 8]] {
                fs::write(&path, damaged).unwrap();
                let merged = merge([(wall_clock_ms(), opened().message().unwrap())]);
                assert!(merged.len() <= 2, "{merged:?}");
            }
        }
    }
}
