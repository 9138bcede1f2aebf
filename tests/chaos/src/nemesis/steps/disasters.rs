//! A cluster that goes on with less than it acknowledged: with one member, or from a snapshot.
//!
//! That ends a history. The checker first judges that the survivor has all that it must have. Then a new checker and new
//! clients begin with the survivor's keys.

use anyhow::{Context as _, Result, ensure};
use kvd_check::{KeyRange, RangeRequest, Reply, Revision};
use kvd_proto::etcdserverpb::RangeResponse;
use rand::RngExt as _;

use super::{Nemesis, Refusal, SOME_WRITES};
use crate::cluster::{RECOVERY_TIME, flags};
use crate::convert;
use crate::workload::{Clients, Phase};

const FORCE: &str = "force-new-cluster";

/// kvctl's default for `--bump-revision`.
const RAISED: Revision = 1_000_000_000;

impl Nemesis<'_> {
    /// The first member goes on alone. The old ones return, `together` at a time, and are replaced.
    pub(super) fn force(&mut self, order: &[usize], together: usize) -> Result<Refusal> {
        let (survivor, others) = (order[0], &order[1..]);
        if self.random.random() {
            // Then it has every write, and may lose none.
            self.runtime.block_on(self.clients.finish(self.shared, Phase::Paused));
        }
        let kept = revision(&self.read(survivor, RangeRequest::of(KeyRange::one("marker")))?);
        self.wait_witnessed(kept)?;
        others.iter().try_for_each(|at| self.member(*at).kill())?;
        self.stop(survivor)?;
        self.runtime.block_on(self.clients.dismiss(self.shared));
        self.set_flag(survivor, FORCE, true);
        self.start(survivor).context("alone")?;
        self.resume(survivor, kept, kept)?;
        self.wait_writes(SOME_WRITES).context("alone")?;
        self.stop(survivor)?;
        flags::remove(self.member(survivor).arguments_mut(), FORCE);
        self.start(survivor).context("without the flag")?;
        let mut refusal = None;
        // Only kvd promises that old members form no second cluster.
        for group in others.chunks(together).filter(|_| self.shared.orders.is_kvd) {
            group.iter().try_for_each(|at| self.member(*at).spawn())?;
            for old in group.iter().map(|at| &self.cluster.seats[*at].member) {
                match self.answer_of(old).context("an old member returns")? {
                    None => self.probe(old)?,
                    reason => refusal = reason,
                }
            }
        }
        others.iter().try_for_each(|at| self.member(*at).kill())?;
        others.iter().try_for_each(|at| self.rejoin(*at)).map(|()| refusal)
    }

    /// Takes a snapshot at a member, loses the whole cluster, and restores it.
    pub(super) fn restore(&mut self, source: usize, is_raised: bool) -> Result<()> {
        let file = self.shared.scratch.join("snapshot.db").display().to_string();
        let acknowledged = revision(&self.read(source, RangeRequest::of(KeyRange::one("marker")))?);
        let endpoint = format!("--endpoints={}", self.member(source).client_url());
        self.kvctl(&[&endpoint, "snapshot", "save", &file])?;
        let status: serde_json::Value = serde_json::from_str(&self.kvctl(&[
            "snapshot",
            "status",
            &file,
            "--write-out=json",
        ])?)?;
        let saved = status["revision"].as_i64().context("the snapshot has no revision")?;
        ensure!(saved >= acknowledged, "the snapshot ends at revision {saved} of {acknowledged}");
        self.wait_witnessed(saved)?;
        // These writes are lost.
        self.wait_writes(SOME_WRITES)?;
        let members = 0..self.cluster.seats.len();
        members.clone().try_for_each(|at| self.member(at).kill())?;
        self.runtime.block_on(self.clients.dismiss(self.shared));
        let entry = |at| format!("m{at}={}", self.member(at).peer_url());
        let list = members.clone().map(entry).collect::<Vec<_>>().join(",");
        let token = format!("restored-{}", self.shared.unique());
        for at in members.clone() {
            self.cluster.wipe(at)?;
            self.set_flag(at, "initial-cluster", &list);
            self.set_flag(at, "initial-cluster-token", &token);
            self.set_flag(at, "initial-cluster-state", "new");
            let shared = [
                "--name=",
                "--data-dir=",
                "--initial-cluster=",
                "--initial-cluster-token=",
                "--initial-advertise",
            ];
            let arguments = self.cluster.seats[at].member.arguments().iter().map(String::as_str);
            let mut words = vec!["snapshot", "restore", &file];
            words.extend(arguments.filter(|flag| shared.iter().any(|it| flag.starts_with(it))));
            words.extend((!is_raised).then_some("--bump-revision=0"));
            self.kvctl(&words)?;
        }
        std::fs::remove_file(file)?;
        members.clone().try_for_each(|at| self.member(at).spawn())?;
        members.into_iter().try_for_each(|at| self.cluster.wait_serving(at, RECOVERY_TIME))?;
        let least = saved + if is_raised { RAISED } else { 0 };
        let restored = revision(&self.read(source, RangeRequest::of(KeyRange::one("marker")))?);
        ensure!(restored >= least, "the restored cluster is at revision {restored}, not {least}");
        self.resume(source, 0, saved)
    }

    /// The keys that a member has at its revision `own` must be the cluster's at the revision `kept`. Then the run goes on
    /// with that member's keys.
    fn resume(&mut self, at: usize, own: Revision, kept: Revision) -> Result<()> {
        // Keys with leases lie elsewhere; the member may have deleted them already.
        let data = RangeRequest::of(KeyRange::prefix(b"data/"));
        let reply =
            convert::range_reply(&self.read(at, RangeRequest { revision: own, ..data.clone() })?);
        self.shared.recorder.with(|it| it.judge_copy(data, kept, Reply::Range(reply)));
        let resumed = self.cluster.retry(RECOVERY_TIME, || {
            let all = self.read(at, RangeRequest::of(KeyRange::all()))?;
            ensure!(all.kvs.iter().all(|kv| kv.lease == 0), "a lease has not ended");
            let kvs = all.kvs.iter().map(convert::key_value).collect();
            self.shared.recorder.with(|it| it.resume(revision(&all), kvs));
            Ok(true)
        });
        *self.clients = resumed.and_then(|()| Clients::start(self.shared))?;
        Ok(())
    }

    /// A linearizable read at a member, which the checker does not see.
    fn read(&self, at: usize, range: RangeRequest) -> Result<RangeResponse> {
        let mut response = RangeResponse::default();
        let read = self.cluster.retry(RECOVERY_TIME, || {
            response =
                self.runtime.block_on(self.cluster.client(at)?.range(convert::range(&range)))?;
            Ok(true)
        });
        read.with_context(|| format!("reading m{at}")).map(|()| response)
    }
}

fn revision(response: &RangeResponse) -> Revision {
    response.header.unwrap_or_default().revision
}
