//! Members that are restarted, frozen or unreachable, and a store that is full.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use kvd_check::{DeleteRequest, KeyRange, PutRequest, Request};
use kvd_cluster::forwarder::Forwarder;
use kvd_proto::etcdserverpb::alarm_request::AlarmAction;
use kvd_proto::etcdserverpb::{AlarmRequest, MoveLeaderRequest};
use rand::RngExt as _;

use super::{Nemesis, Refusal, SOME_WRITES};
use crate::cluster::{RECOVERY_TIME, flags};
use crate::workload::Session;

/// The size of the values that fill a store.
const FILL_BYTES: usize = 1_000_000;

/// Such values that fit into the quota.
const FILL_VALUES: usize = 16;

impl Nemesis<'_> {
    pub(super) fn restart_in_turn(&mut self) -> Result<()> {
        (0..self.cluster.seats.len()).try_for_each(|at| self.stop(at).and_then(|()| self.start(at)))
    }

    pub(super) fn restart_with_wrong_list(&mut self, at: usize) -> Result<Refusal> {
        self.stop(at)?;
        let (right, url) =
            (self.member(at).arguments().to_vec(), self.member(at).peer_url().to_owned());
        self.set_flag(at, "initial-cluster", format!("m{at}={url}"));
        self.member(at).spawn()?;
        *self.member(at).arguments_mut() = right;
        let refusal = self.answer_of(&self.cluster.seats[at].member)?;
        if refusal.is_some() {
            self.start(at).context("with the right list")?;
        }
        Ok(refusal)
    }

    pub(super) fn freeze(&mut self, frozen: &[usize]) -> Result<()> {
        frozen.iter().try_for_each(|at| self.member(*at).pause())?;
        let time = Duration::from_millis(self.random.random_range(300..3_300));
        self.rest(time);
        frozen.iter().try_for_each(|at| self.member(*at).resume())
    }

    /// The others must serve meanwhile, and the member must return by itself.
    pub(super) fn swallow(&mut self, at: usize) -> Result<()> {
        let address = |url: &str| -> Result<SocketAddr> {
            Ok(url.split_once("://").context("a URL")?.1.parse()?)
        };
        let (url, hidden) = (self.member(at).peer_url().to_owned(), self.cluster.spare_url(at, 1));
        let has_led = self.cluster.leader() == Some(at);
        self.stop(at)?;
        let forwarder = Forwarder::start(address(&url)?, address(&hidden)?)?;
        self.set_flag(at, "listen-peer-urls", hidden);
        self.start(at).context("behind a forwarder")?;
        if has_led {
            self.make_leader(at)?;
        }
        forwarder.swallow();
        let others = (0..self.cluster.seats.len()).filter(|other| *other != at);
        others.into_iter().try_for_each(|other| self.cluster.wait_serving(other, RECOVERY_TIME))?;
        self.rest(self.shared.orders.settings.fault_time);
        self.wait_writes(SOME_WRITES)?;
        forwarder.pass();
        self.cluster.wait_serving(at, RECOVERY_TIME)?;
        self.stop(at)?;
        drop(forwarder);
        self.set_flag(at, "listen-peer-urls", url);
        self.start(at)
    }

    fn make_leader(&self, at: usize) -> Result<()> {
        let cluster = &self.cluster;
        let moved = cluster.retry(RECOVERY_TIME, || {
            let leader = cluster.leader().context("no member leads")?;
            if leader != at {
                let target_id =
                    cluster.id(cluster.seats[at].member.peer_url())?.context("no member")?;
                self.runtime.block_on(
                    cluster.client(leader)?.move_leader(MoveLeaderRequest { target_id }),
                )?;
            }
            Ok(leader == at)
        });
        moved.with_context(|| format!("making m{at} the leader"))
    }

    /// Lowers the quota to a little more than the store has, fills it, frees the space, and raises it again.
    pub(super) fn fill_store(&mut self) -> Result<()> {
        let mut bytes = 0;
        self.cluster.retry(RECOVERY_TIME, || {
            for endpoint in &self.cluster.options.endpoints {
                bytes =
                    bytes.max(self.runtime.block_on(self.cluster.client.status(endpoint))?.db_size);
            }
            Ok(true)
        })?;
        let (members, quota) =
            (0..self.cluster.seats.len(), usize::try_from(bytes)? + FILL_VALUES * FILL_BYTES);
        let before: Vec<_> =
            members.clone().map(|at| self.member(at).arguments().to_vec()).collect();
        members.clone().for_each(|at| {
            flags::set(self.member(at).arguments_mut(), "quota-backend-bytes", quota)
        });
        self.restart_in_turn()?;
        self.fill_and_free(quota / FILL_BYTES)?;
        members.zip(before).for_each(|(at, flags)| *self.member(at).arguments_mut() = flags);
        self.restart_in_turn()
    }

    fn fill_and_free(&self, values: usize) -> Result<()> {
        let (cluster, session) = (&self.cluster, Session::roaming(self.shared)?);
        let ask =
            |request| self.runtime.block_on(session.ask(request)).map_err(|why| anyhow!("{why:?}"));
        let alarms = || anyhow::Ok(self.runtime.block_on(cluster.client.alarm_list())?.alarms);
        let mut written = 0;
        let filled = cluster.retry(RECOVERY_TIME, || {
            let number = self.shared.unique();
            let value = format!("{number} {}", "v".repeat(FILL_BYTES));
            written += usize::from(
                ask(Request::Put(PutRequest::of(format!("fill/{number}"), value))).is_ok(),
            );
            Ok(written > 2 * values || !alarms()?.is_empty())
        });
        filled.context("filling the store")?;
        ensure!(written <= 2 * values, "the store took twice its quota");
        let mut revision = 0;
        let deleted = cluster.retry(RECOVERY_TIME, || {
            let keys = KeyRange::prefix(b"fill/");
            revision = ask(Request::DeleteRange(DeleteRequest { keys, prev_kv: false }))?.0;
            Ok(true)
        });
        deleted.context("deleting in a full store")?;
        self.wait_witnessed(revision)?;
        let freed = cluster.retry(RECOVERY_TIME, || {
            let _may_be_compacted_already = ask(Request::Compact { revision });
            // etcd frees the space only by a defragmentation.
            for endpoint in cluster.options.endpoints.iter().filter(|_| !self.shared.orders.is_kvd)
            {
                self.runtime.block_on(cluster.client.defragment(endpoint))?;
            }
            let raised = alarms()?;
            for it in &raised {
                let action = AlarmAction::Deactivate.into();
                let request = AlarmRequest { action, member_id: it.member_id, alarm: it.alarm };
                self.runtime.block_on(cluster.client.alarm(request))?;
            }
            let put = PutRequest::of("marker", self.shared.unique().to_string());
            Ok(raised.is_empty() && ask(Request::Put(put)).is_ok())
        });
        freed.context("freeing space")
    }

    /// Waits until the checker has this revision, so that the cluster may forget it.
    pub(super) fn wait_witnessed(&self, revision: i64) -> Result<()> {
        let recorder = &self.shared.recorder;
        let has_it =
            || Ok(recorder.has_failed() || recorder.with(|it| it.checker.revision()) >= revision);
        self.cluster
            .retry(RECOVERY_TIME, has_it)
            .with_context(|| format!("no watch got revision {revision}"))
    }
}
