//! Exchanges reports with every other member, four times per election timeout. The calls are also the probe that shows
//! whether a member can be called, and how long a round trip takes.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use kvd_core::ids::MemberId;
use kvd_proto::peer::Report;
use kvd_telemetry::metrics::Traffic;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::cluster::Cluster;
use crate::handover::report_interval;
use crate::peer::link::Link;
use crate::peer::pool::{CallError, Lane, Standing};

/// Keeps one probe running for each other member.
pub(super) async fn exchange(cluster: Cluster) {
    let interval = report_interval(cluster.raft.round_timeout());
    let mut probed = BTreeSet::from([cluster.own_id()]);
    let mut probes = FuturesUnordered::new();
    loop {
        for member in cluster.raft.peer_urls().into_keys() {
            if probed.insert(member) {
                let probe = Probe {
                    cluster: &cluster,
                    member,
                    interval,
                    traffic: cluster.peers.meters().with(member),
                    idle: None,
                    silent: None,
                    is_logged: false,
                };
                probes.push(probe.run());
            }
        }
        tokio::select! {
            biased;
            Some(former) = probes.next() => {
                probed.remove(&former);
                cluster.handovers.forget(former);
            }
            () = sleep(interval) => {}
        }
    }
}

/// Calls one member again and again.
struct Probe<'a> {
    cluster: &'a Cluster,
    member: MemberId,
    interval: Duration,
    traffic: Traffic,
    /// The link on which the member responded last.
    idle: Option<Link<Report>>,
    /// A link on which a response is overdue.
    silent: Option<Link<Report>>,
    /// Whether the log says that the member is connected.
    is_logged: bool,
}

impl Probe<'_> {
    /// Returns the member's id once it has left the cluster.
    async fn run(mut self) -> MemberId {
        let mut hurry = self.cluster.handovers.hurry();
        while let Some(urls) = self.cluster.raft.peer_urls().remove(&self.member) {
            let next = Instant::now() + self.interval;
            let is_in_doubt = self.cluster.peers.take_doubt(self.member);
            match self.idle.take().filter(|_| !is_in_doubt) {
                Some(link) => self.call_on(link).await,
                None => self.connect(&urls).await,
            }
            self.log_connection();
            let _sooner = timeout_at(next, hurry.changed()).await;
        }
        self.member
    }

    /// Start scripts take etcd's line as proof that this is still a member, so the other one must have said so.
    fn log_connection(&mut self) {
        let is_accepted = self.cluster.peers.standing_with(self.member) == Standing::Accepted;
        if self.idle.is_some() && is_accepted && !std::mem::replace(&mut self.is_logged, true) {
            let name = self.cluster.name_of(self.member);
            tracing::info!(member = %self.member, name, "established TCP streaming connection with remote peer");
        }
    }

    async fn call_on(&mut self, mut link: Link<Report>) {
        match timeout(2 * self.interval, self.call(&mut link)).await {
            Ok(Ok(())) => self.idle = Some(link),
            Ok(Err(_broken)) => {}
            Err(_elapsed) => self.silent = Some(link),
        }
    }

    async fn connect(&mut self, urls: &[String]) {
        let opened = async {
            let mut link = Link::open(&self.cluster.peers, self.member, urls, Lane::Calls).await?;
            self.call(&mut link).await.map(|()| link)
        };
        let Ok(Ok(link)) = timeout(4 * self.interval, opened).await else {
            self.traffic.failures.inc();
            self.is_logged = false;
            return;
        };
        self.idle = Some(link);
        // Probes must go on while the queue of consensus is full.
        let _busy = timeout(self.interval, self.cluster.raft.retry_now(self.member)).await;
        // A member that was only busy now responds on the old connection too.
        if let Some(mut silent) = self.silent.take()
            && timeout(self.interval, silent.reply()).await.is_err()
        {
            let name = self.cluster.name_of(self.member);
            tracing::info!(member = %self.member, name, "only new connections to this member work; the old ones are closed");
            self.cluster.peers.sever(self.member);
        }
    }

    async fn call(&self, link: &mut Link<Report>) -> Result<(), CallError> {
        let handovers = &self.cluster.handovers;
        let sent = Instant::now();
        link.send(handovers.report())?;
        handovers.note_response(self.member, &link.reply().await?);
        self.traffic.answered(sent.elapsed());
        Ok(())
    }
}
