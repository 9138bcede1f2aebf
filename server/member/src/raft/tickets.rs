//! Tickets: the ids that a member gives the proposals which it forwards to its leader.
//!
//! Two clients may send the same bytes, so only a ticket tells a member that an entry is its own. Tickets travel beside
//! the entries and stay in memory. So they change no format on disk, and a member may not know an entry's ticket.

use std::collections::VecDeque;
use std::sync::Arc;

use kvd_core::ids::{MemberId, Term};
use kvd_core::mutants::{Mutant, active};
use kvd_proto::peer;
use parking_lot::Mutex;

use super::Leadership;
use super::types::{Claim, Proposed, RaftEntry, RaftLogId, Ticket};
use crate::limits::{SENDERS_REMEMBERED, TICKETS_REMEMBERED};

/// The tickets of the log's newest entries; clones share them.
#[derive(Clone, Default)]
pub(super) struct Tickets {
    /// An entry's place follows from its index. Its whole id is kept, so a replaced entry never lends its ticket.
    ring: Arc<Mutex<Vec<(RaftLogId, Ticket)>>>,
}

impl Tickets {
    /// Remembers the ticket of each entry that passes.
    pub(super) fn remember(
        &self,
        entries: impl Iterator<Item = RaftEntry>,
    ) -> impl Iterator<Item = RaftEntry> {
        let mut ring = self.ring.lock();
        entries.inspect(move |entry| {
            let (at, known) = (place(&entry.log_id), (entry.log_id, entry.payload.ticket));
            if ring.len() <= at {
                ring.resize(at + 1, known);
            }
            ring[at] = known;
        })
    }

    /// Gives entries that were read from the log their tickets back.
    pub(super) fn restore(&self, entries: &mut [RaftEntry]) {
        let ring = self.ring.lock();
        for entry in entries {
            let known = ring.get(place(&entry.log_id)).filter(|(id, _)| *id == entry.log_id);
            entry.payload.ticket = known.map_or(Ticket::UNKNOWN, |(_, ticket)| *ticket);
        }
    }
}

fn place(id: &RaftLogId) -> usize {
    usize::try_from(id.index % TICKETS_REMEMBERED as u64).unwrap_or_default()
}

/// The calls with proposals that have arrived from other members; clones share them.
#[derive(Clone, Default)]
pub(crate) struct Arrivals {
    senders: Arc<Mutex<VecDeque<Sender>>>,
}

/// The calls of one process.
struct Sender {
    id: u64,
    /// No ticket from this number on has arrived.
    next: u64,
    /// Tickets below this number may have arrived in a repeated call.
    repeated_below: u64,
}

impl Arrivals {
    /// The proposals of a call; `None` if another copy of the call may have arrived before.
    pub(crate) fn accept(&self, request: peer::ProposeRequest) -> Option<Vec<Proposed>> {
        let proposals = request.proposals.into_iter();
        let Some(claim) = request.claim else {
            return Some(proposals.map(Proposed::from).collect());
        };
        if !self.is_first(&claim, proposals.len() as u64) && !active(Mutant::RepeatedCallAccepted) {
            return None;
        }
        let leadership = Leadership { term: Term(claim.term), leader: MemberId(claim.leader) };
        let claimed = proposals.zip(0..).map(|(bytes, at)| {
            let ticket = Ticket { sender: claim.sender, number: claim.first.wrapping_add(at) };
            Proposed { bytes, claim: Some(Claim { leadership, ticket }) }
        });
        Some(claimed.collect())
    }

    /// Original calls may overtake each other, if they were sent on different connections.
    fn is_first(&self, claim: &peer::Claim, proposals: u64) -> bool {
        let mut senders = self.senders.lock();
        let end = claim.first.saturating_add(proposals);
        let repeated_below = if claim.is_repeated { end } else { 0 };
        let Some(sender) = senders.iter_mut().rfind(|sender| sender.id == claim.sender) else {
            if senders.len() == SENDERS_REMEMBERED {
                senders.pop_front();
            }
            senders.push_back(Sender { id: claim.sender, next: end, repeated_below });
            return true;
        };
        let taken_below = if claim.is_repeated { sender.next } else { sender.repeated_below };
        sender.next = sender.next.max(end);
        sender.repeated_below = sender.repeated_below.max(repeated_below);
        claim.first >= taken_below
    }
}

#[cfg(test)]
mod tests {
    use openraft::impls::leader_id_adv::LeaderId;

    use super::*;
    use crate::raft::types::Payload;

    #[test]
    fn only_one_copy_of_a_call_is_accepted() {
        // Sender, first ticket, whether the call is repeated, whether it is accepted. Each call has two proposals.
        let calls = [
            (7, 2, false, true),
            (7, 0, false, true),
            (7, 2, true, false),
            (7, 4, true, true),
            (7, 4, false, false),
            (7, 6, false, true),
            (8, 0, true, true),
            (8, 0, false, false),
        ];
        let arrivals = Arrivals::default();
        for (sender, first, is_repeated, is_accepted) in calls {
            let claim = peer::Claim { term: 1, leader: 1, sender, first, is_repeated };
            let request = peer::ProposeRequest {
                proposals: vec!["a".into(), "b".into()],
                claim: Some(claim),
            };
            assert_eq!(arrivals.accept(request).is_some(), is_accepted, "{claim:?}");
        }
    }

    #[test]
    fn an_entry_gets_only_its_own_ticket() {
        let entry = |term, index| RaftEntry {
            log_id: RaftLogId::new(LeaderId { term, node_id: 1 }, index),
            payload: Payload { ticket: Ticket { sender: 7, number: index }, ..Payload::default() },
        };
        let (tickets, far) = (Tickets::default(), 5 + TICKETS_REMEMBERED as u64);
        tickets.remember([entry(1, 5), entry(1, 6), entry(1, far)].into_iter()).for_each(drop);
        let mut read = [entry(1, 4), entry(1, 5), entry(1, 6), entry(2, 6), entry(1, far)];
        tickets.restore(&mut read);
        assert_eq!(read.map(|entry| entry.payload.ticket.number), [0, 0, 6, 0, far]);
    }
}
