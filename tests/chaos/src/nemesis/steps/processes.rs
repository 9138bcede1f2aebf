//! Members that are restarted, frozen or unreachable.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result};
use kvd_cluster::forwarder::Forwarder;
use kvd_proto::etcdserverpb::MoveLeaderRequest;
use rand::RngExt as _;

use super::{Nemesis, Refusal, SOME_WRITES};
use crate::cluster::RECOVERY_TIME;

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
