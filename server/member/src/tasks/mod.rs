//! Starts a member's background tasks, which run until it stops.

mod alarms;
mod avoidance;
mod compactor;
mod comparison;
mod contact;
pub(crate) mod founding;
pub(crate) mod quota;
pub(crate) mod reclaim;
pub(crate) mod removal;
mod succession;
mod token_key;
pub(crate) mod upkeep;

use std::sync::Arc;

use tokio::sync::{mpsc, watch};

use self::reclaim::Asked;
use self::upkeep::Retention;
use crate::node::{Node, Parts};
use crate::quorum::members;
use crate::{availability, cluster};

impl Parts<'_> {
    pub(crate) fn take_up_duties(
        &self,
        node: &Arc<Node>,
        checkpoints_noted: watch::Receiver<()>,
        room_asked: mpsc::Receiver<Asked>,
    ) {
        let shutdown = self.world.shutdown.clone();
        let retention = Retention::of_entries(self.config.snapshot_catchup_entries);
        let applier = node.applier.clone();
        tokio::spawn(upkeep::follow_checkpoints(
            Arc::clone(node),
            self.log.clone(),
            retention,
            checkpoints_noted,
        ));
        tokio::spawn(upkeep::checkpoint_regularly(applier, shutdown.clone()));
        tokio::spawn(upkeep::follow_leadership(Arc::clone(node), shutdown.clone()));
        tokio::spawn(upkeep::set_cluster_version(Arc::clone(node), shutdown.clone()));
        tokio::spawn(quota::watch_quota(Arc::clone(node), shutdown.clone()));
        let (stores, kept) = (Arc::clone(&self.world.stores), self.config.auto_compaction);
        tokio::spawn(compactor::compact(Arc::clone(node), kept, shutdown.clone()));
        tokio::spawn(reclaim::reclaim(
            Arc::clone(node),
            room_asked,
            Arc::clone(&stores),
            shutdown.clone(),
        ));
        tokio::spawn(members::seat_members(Arc::clone(node), shutdown.clone()));
        tokio::spawn(contact::tell_silence(Arc::clone(node), shutdown.clone()));
        tokio::spawn(contact::tell_majority(Arc::clone(node), shutdown.clone()));
        tokio::spawn(alarms::tell(Arc::clone(node), shutdown.clone()));
        tokio::spawn(succession::follow(Arc::clone(node), self.peers.clone(), shutdown.clone()));
        if self.config.avoids_leadership {
            tokio::spawn(avoidance::avoid_leadership(Arc::clone(node), shutdown.clone()));
        }
        let started_with = self.config.founders.clone();
        tokio::spawn(removal::notice(Arc::clone(node), started_with, shutdown.clone()));
        tokio::spawn(cluster::follow(Arc::clone(node), shutdown.clone()));
        let random = Arc::clone(&self.world.random);
        tokio::spawn(token_key::replace(Arc::clone(node), random, shutdown.clone()));
        tokio::spawn(availability::keep(Arc::clone(node), shutdown.clone()));
        tokio::spawn(comparison::compare(Arc::clone(node), shutdown.clone()));
        tokio::spawn(upkeep::become_ready(
            Arc::clone(node),
            self.config.name.clone(),
            self.config.client_urls.clone(),
            shutdown,
        ));
        let (watched, fatal) = (node.raft.clone(), self.world.fatal.clone());
        let shutdown = self.world.shutdown.clone();
        tokio::spawn(async move {
            let reason = watched.failed().await;
            if !shutdown.is_begun() {
                fatal.raise(reason);
            }
        });
    }
}
