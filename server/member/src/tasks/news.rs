//! Logs what changes in the table of peers and in the leadership, each finding once.
//!
//! Four log lines have etcd's words (here, in `peer_side` and in `peer/line.rs`). Bitnami's scripts wait for one of
//! them, and delete the data after the other three. So a stray peer alone must cause none of them.

use std::collections::BTreeSet;

use kvd_core::ids::{Index, MemberId};
use prometheus_client::metrics::counter::Counter;
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::handover::Ending;
use crate::peer::identity::OTHER_CLUSTER;
use crate::peer::table::Standing;
use crate::raft::{Lead, Leadership};
use crate::verdict::choice::Situation;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Finding {
    Gone(Leadership),
    /// The member responds, and says that this one belongs to its cluster.
    Connected(MemberId),
    /// The member does not respond to this leader.
    Silent(MemberId),
    TooFar(MemberId),
    NoLeader,
    /// Too few founders respond; with the number of those that refuse this one.
    NotFounded(usize),
    Outside,
}

/// The findings that were logged, and still hold.
pub(super) struct News {
    cluster: Cluster,
    leader_changes: Counter,
    /// Whether the member founds its cluster.
    founds: bool,
    /// The last leader, and since when it is known.
    leader: Option<(Leadership, Instant)>,
    told: BTreeSet<Finding>,
}

impl News {
    pub(super) fn new(cluster: Cluster, leader_changes: Counter, founds: bool) -> Self {
        Self { cluster, leader_changes, founds, leader: None, told: BTreeSet::new() }
    }

    pub(super) fn tell(&mut self, lead: Lead, situation: &Situation) {
        if let Some(leadership @ Leadership { leader, term }) = lead.known()
            && self.leader.is_none_or(|(known, _)| known != leadership)
        {
            self.leader = Some((leadership, Instant::now()));
            self.leader_changes.inc();
            self.cluster.handovers.note_leader(leadership, self.founds);
            tracing::info!(%leader, name = self.cluster.name_of(leader), %term, "leader elected");
        }
        let found = self.findings(lead, situation);
        found.difference(&self.told).for_each(|finding| self.begins(*finding, situation));
        for finding in self.told.difference(&found) {
            let name = |member| self.cluster.name_of(member);
            match (*finding, lead.known().map(|it| it.leader)) {
                (Finding::Silent(member), Some(leader)) if leader == situation.own => {
                    tracing::info!(%member, name = name(member), "this member responds again, or was removed");
                }
                (Finding::NoLeader, Some(leader)) => {
                    tracing::info!(%leader, name = name(leader), "there is a leader again: this member serves writes");
                }
                _ => {}
            }
        }
        self.told = found;
    }

    fn findings(&self, lead: Lead, situation: &Situation) -> BTreeSet<Finding> {
        let (Cluster { raft, peers, .. }, timing) = (&self.cluster, situation.timing);
        let mut found = BTreeSet::new();
        let mut note = |holds: bool, finding| found.extend(holds.then_some(finding));
        if let Lead::Gone(leadership) = lead {
            note(true, Finding::Gone(leadership));
        }
        for (member, it) in peers.table().iter() {
            let responds = it.contact.response.is_some();
            note(responds && it.standing == Standing::Accepted, Finding::Connected(*member));
            note(responds && it.contact.is_too_far(peers.timing_of(it)), Finding::TooFar(*member));
        }
        // A new leader needs a moment to hear from the members that run.
        let is_settled = self.leader.is_some_and(|(it, since)| {
            lead == Lead::Known(it) && since.elapsed() > timing.handover()
        });
        for (member, it) in raft.followers() {
            note(is_settled && !it.responds, Finding::Silent(member));
        }
        let without_leader = raft.without_leader().unwrap_or_default();
        note(without_leader >= timing.silence() + timing.handover(), Finding::NoLeader);
        let is_short = 2 * situation.present.len() <= situation.voters.len();
        if self.founds
            && is_short
            && without_leader >= timing.election
            && self.cluster.view().at().index == Index(0)
        {
            note(true, Finding::NotFounded(self.others(refuses).len()));
        }
        // Start scripts delete the data after this error, so a stray member that leaves a quorum must not cause it.
        let foreign = self.others(|it| it == Standing::Foreign).len();
        note(foreign > 0 && 2 * foreign >= raft.peer_urls().len(), Finding::Outside);
        found
    }

    fn begins(&self, finding: Finding, situation: &Situation) {
        let (peers, name) = (&self.cluster.peers, |member| self.cluster.name_of(member));
        let why = |regards: fn(Standing) -> bool| {
            self.others(regards).into_iter().map(|id| peers.why(id)).collect::<Vec<_>>().join("; ")
        };
        match finding {
            Finding::Gone(leadership @ Leadership { leader, .. }) => {
                self.cluster.handovers.note_ending(leadership, Ending::Gone);
                tracing::warn!(%leader, name = name(leader), "the leader's process is gone");
            }
            // Start scripts take etcd's line as proof that this is still a member.
            Finding::Connected(member) => {
                tracing::info!(%member, name = name(member), "established TCP streaming connection with remote peer");
            }
            Finding::Silent(member) => {
                let trouble = situation.trouble(member).filter(|it| it.is_sickness());
                let reason = trouble.map_or_else(|| peers.why(member), |it| it.name().to_owned());
                tracing::warn!(%member, name = name(member), reason, "this member does not respond");
            }
            Finding::TooFar(member) => tracing::warn!(
                %member, name = name(member), reason = peers.why(member),
                "the round trip to this member is too long: raise --election-timeout on all members, to twice that or more"
            ),
            Finding::NoLeader => {
                let others = self.others(|_| true).into_iter();
                let others: Vec<_> =
                    others.map(|id| format!("{} {id} at {}", name(id), peers.why(id))).collect();
                tracing::warn!(
                    others = others.join("; "),
                    "no leader: this member reaches no quorum; writes and linearizable reads wait for one"
                );
            }
            Finding::NotFounded(0) => {
                tracing::warn!(
                    silent = why(|_| true),
                    "the new cluster waits for a quorum of its founding members"
                );
            }
            // It keeps waiting, because they may be the members of an old cluster that is being replaced host by host.
            Finding::NotFounded(_) => tracing::warn!(
                refusals = why(refuses),
                silent = why(|it| !refuses(it)),
                "the new cluster waits for a quorum of its founding members: some run with another \
                 --initial-cluster-token or --initial-cluster; unless they are about to be replaced, correct these \
                 flags, or join them with `kvctl member add` and --initial-cluster-state=existing"
            ),
            Finding::Outside => tracing::warn!(
                error = OTHER_CLUSTER,
                urls = why(|it| it == Standing::Foreign),
                "the members at these peer URLs belong to another cluster, so this member has no quorum"
            ),
        }
    }

    /// The other members that regard this one in some way.
    fn others(&self, regards: fn(Standing) -> bool) -> Vec<MemberId> {
        let Cluster { raft, peers, .. } = &self.cluster;
        let others = raft.peer_urls().into_keys().filter(|id| *id != raft.own_id());
        others.filter(|id| regards(peers.standing_with(*id))).collect()
    }
}

fn refuses(standing: Standing) -> bool {
    matches!(standing, Standing::Refused | Standing::Foreign)
}
