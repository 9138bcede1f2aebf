//! Exchanges reports with every other member at each tick, and fills the table of peers. The calls also show whether a
//! member can be called, how far away it is, and whether it still counts this one among the members.
//!
//! Reports have a link of their own, because heartbeats connect only the leader with each follower. No other task asks
//! a member whether it runs; only the hashes of states have their own exchange. The members of a cluster tick at the
//! same time of day (`presence.rs`), because wake-ups are most of an idle member's cost. Once a member answers a report
//! again, the leader ends its backoff for entries.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use kvd_core::checkpoint::CheckpointStore as _;
use kvd_core::ids::MemberId;
use kvd_proto::peer::Report;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::cluster::Cluster;
use crate::peer::contact::Round;
use crate::peer::link::Link;
use crate::peer::pool::{CallError, Lane};
use crate::stores::Stores;

/// Members with their peer URLs.
type Members = BTreeMap<MemberId, Vec<String>>;

/// Keeps one probe running for each other member.
pub(super) async fn run(
    cluster: Cluster,
    started_with: Members,
    stores: Arc<dyn Stores>,
    store_changes: watch::Sender<()>,
) {
    let (has_state, mut was_upgraded) = (stores.live().meta().is_ok_and(|it| it.is_some()), false);
    let (peers, mut probed) = (&cluster.peers, BTreeSet::from([cluster.own_id()]));
    let (mut probes, mut hurried) = (FuturesUnordered::new(), peers.hurried());
    loop {
        let members = members(&cluster, &started_with);
        peers.keep(|member| members.contains_key(&member));
        let is_upgraded = peers.are_upgraded(members.keys(), has_state);
        stores.allow_newest_format(is_upgraded);
        store_changes.send_if_modified(|()| {
            !std::mem::replace(&mut was_upgraded, is_upgraded) && is_upgraded
        });
        for member in members.into_keys().filter(|member| probed.insert(*member)) {
            let probe = Probe { cluster: &cluster, member, round: 0, silent: None };
            probes.push(probe.run(&started_with));
        }
        let next = peers.presence().next_tick(peers.timing().tick());
        tokio::select! {
            biased;
            Some(former) = probes.next() => drop(probed.remove(&former)),
            _ = timeout_at(next, hurried.changed()) => {}
        }
    }
}

/// The members in the state and in the log. A new member may be removed before it has either, so until then those in
/// its flags count too.
fn members(cluster: &Cluster, started_with: &Members) -> Members {
    let mut members = cluster.view().membership().1.nodes.clone();
    if !members.contains_key(&cluster.own_id()) {
        members.extend(started_with.clone());
    }
    members.extend(cluster.raft.peer_urls());
    members
}

/// Calls one member again and again.
struct Probe<'a> {
    cluster: &'a Cluster,
    member: MemberId,
    round: Round,
    /// A link on which a response is overdue.
    silent: Option<Link<Report>>,
}

impl Probe<'_> {
    /// Returns the member's id once it has left the cluster.
    async fn run(mut self, started_with: &Members) -> MemberId {
        let peers = &self.cluster.peers;
        let (timing, mut hurried) = (peers.timing(), peers.hurried());
        let (mut link, mut failures) = (None, 0);
        while let Some(urls) = members(self.cluster, started_with).remove(&self.member) {
            self.round = *hurried.borrow_and_update();
            if let Some(open) = link.take().filter(|_| !peers.take_doubt(self.member)) {
                link = self.call_on(open, &urls).await;
            }
            if link.is_none() {
                link = self.connect(&urls).await;
            }
            let mut next = peers.presence().next_tick(timing.tick());
            failures = if link.is_some() { 0 } else { failures + 1 };
            if failures > 0 {
                // The system closes a dead process's sockets one by one, so its port may accept one more connection.
                next = next.min(Instant::now() + timing.retry() * (failures - 1));
                sleep(timing.retry() / 4).await;
            }
            if timeout_at(next, hurried.changed()).await.is_ok() {
                failures = 0;
            }
        }
        self.member
    }

    async fn call_on(&mut self, mut link: Link<Report>, urls: &[String]) -> Option<Link<Report>> {
        let peers = &self.cluster.peers;
        match peers
            .limit(peers.timing_to(self.member).response(), self.call(&mut link, urls, false))
            .await
        {
            Ok(()) => return Some(link),
            Err(CallError::Timeout(_)) => self.silent = Some(link),
            Err(_broken) => {}
        }
        None
    }

    async fn connect(&mut self, urls: &[String]) -> Option<Link<Report>> {
        let (Cluster { peers, raft, .. }, member) = (self.cluster, self.member);
        peers.look_up(member, urls).await;
        let begun = Instant::now();
        let opened = async {
            let mut link = Box::pin(Link::open(peers, member, urls, Lane::Calls)).await?;
            self.call(&mut link, urls, true).await.map(|()| link)
        };
        // The member may have moved farther away.
        let opened =
            peers.limit(peers.unknown_distance().call(), opened).await.inspect_err(|error| {
                peers.meters().with(member).failures.inc();
                peers.note_failure(member, error, self.round, begun);
            });
        let (link, tick) = (opened.ok()?, peers.timing().tick());
        // Probes must go on while the queue of consensus is full.
        let _busy = timeout(tick, raft.retry_now(member)).await;
        // A member that was only busy now responds on the old connection too.
        if let Some(mut silent) = self.silent.take()
            && peers.presence().timeout(tick, silent.reply()).await.is_none()
        {
            let name = self.cluster.name_of(member);
            tracing::info!(%member, name, "only new connections to this member work; the old ones are closed");
            peers.sever(member);
        }
        Some(link)
    }

    async fn call(
        &self,
        link: &mut Link<Report>,
        urls: &[String],
        is_first: bool,
    ) -> Result<(), CallError> {
        let (peers, member, sent) = (&self.cluster.peers, self.member, Instant::now());
        link.send(self.cluster.report())?;
        let report = link.reply().await?;
        peers.admit_report(member, &report)?;
        let took = peers.presence().ran_since(sent);
        peers.meters().with(member).answered(took);
        self.cluster.note_report(member, &report);
        peers.note_response(member, report, self.round, took, is_first);
        if is_first {
            peers.drop_channels(member);
            // The greeting tells this member's address, and opens the connection that votes will need.
            let (peers, urls) = (peers.clone(), urls.to_vec());
            tokio::spawn(async move { peers.greet(member, &urls).await });
        }
        Ok(())
    }
}
