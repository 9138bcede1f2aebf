//! The fate of this member's forwarded proposals, as its own log shows it. It does not depend on the leader's response.
//!
//! A proposal claims one leadership, and no other may append it. Entries are committed in the order of their
//! leaderships. So once an entry of a later leadership is committed, a proposal that has not appeared never will.
//! This proof needs the ticket of every entry in between: after a snapshot or an unknown ticket, there is none.

use std::collections::BTreeMap;
use std::sync::Arc;

use kvd_core::ids::{MemberId, Term};
use kvd_core::mutants::{Mutant, active};
use kvd_core::outcome::Applied;
use kvd_proto::peer;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use super::types::{RaftEntry, Ticket};
use super::{Leadership, WriteError};
use crate::apply::Reply;

type Fate = Result<Applied, WriteError>;

/// Follows the proposals that this process forwards; clones share them.
#[derive(Clone)]
pub(crate) struct Receipts {
    /// Names this process in its tickets.
    sender: u64,
    book: Arc<Mutex<Book>>,
}

#[derive(Default)]
struct Book {
    /// The number of the next ticket.
    next: u64,
    /// The calls whose receipts exist, by their first ticket.
    calls: BTreeMap<u64, Call>,
    /// The leadership of the last committed entry.
    newest: Option<Leadership>,
}

struct Call {
    leadership: Leadership,
    /// One for each proposal, until it appears. If it is dropped, the fate is unknown.
    fates: Vec<Option<oneshot::Sender<Fate>>>,
}

/// Follows the proposals of one call until it is dropped.
pub(crate) struct Receipt {
    receipts: Receipts,
    leadership: Leadership,
    first: u64,
    fates: Vec<oneshot::Receiver<Fate>>,
}

impl Receipts {
    /// `sender` must differ between all processes of a cluster.
    pub(super) fn new(sender: u64) -> Self {
        Self { sender: sender.max(1), book: Arc::default() }
    }

    /// Issues tickets for a call to this leader.
    pub(crate) fn issue(&self, leadership: Leadership, proposals: usize) -> Receipt {
        let channel = |_| {
            let (fate, receiver) = oneshot::channel();
            (Some(fate), receiver)
        };
        let (fates, receivers) = (0..proposals).map(channel).unzip();
        let call = Call { leadership, fates };
        let mut book = self.book.lock();
        let first = book.next;
        book.next += proposals as u64;
        if book.newest > Some(leadership) {
            call.end();
        } else {
            book.calls.insert(first, call);
        }
        Receipt { receipts: self.clone(), leadership, first, fates: receivers }
    }

    /// Follows the committed entries, which must pass in order.
    pub(super) fn reader(&self) -> Reader<'_> {
        Reader { sender: self.sender, book: self.book.lock() }
    }

    /// Notes that a snapshot takes the place of entries.
    pub(super) fn skip_entries(&self) {
        if !active(Mutant::SnapshotProvesAbsence) {
            self.book.lock().calls.clear();
        }
    }
}

/// See [`Receipts::reader`].
pub(super) struct Reader<'a> {
    sender: u64,
    book: MutexGuard<'a, Book>,
}

impl Reader<'_> {
    /// Reads the next committed entry. Returns a reply if a receipt waits for it.
    pub(super) fn read(&mut self, entry: &RaftEntry) -> Option<Reply> {
        let book = &mut *self.book;
        let by = entry.log_id.leader_id;
        let by = Leadership { term: Term(by.term), leader: MemberId(by.node_id) };
        if book.newest.replace(by) != Some(by) {
            let ended = book.calls.extract_if(.., |_, call| call.leadership < by);
            ended.for_each(|(_, call)| call.end());
        }
        let Ticket { sender, number } = entry.payload.ticket;
        if sender == self.sender {
            let (first, call) = book.calls.range_mut(..=number).next_back()?;
            let fate = call.fates.get_mut(usize::try_from(number - first).ok()?)?.take()?;
            return Some(Reply::Spare(Box::new(|applied| drop(fate.send(Ok(applied))))));
        }
        let is_proposal = entry.payload.proposal.is_some() && entry.payload.membership.is_none();
        if is_proposal && entry.payload.ticket == Ticket::UNKNOWN {
            book.calls.retain(|_, call| call.leadership != by);
        }
        None
    }
}

impl Call {
    /// The proposals that have not appeared never will.
    fn end(self) {
        for fate in self.fates.into_iter().flatten() {
            let _not_needed = fate.send(Err(WriteError::NotAppended));
        }
    }
}

impl Receipt {
    /// The only leadership that may append the proposals.
    pub(crate) fn leadership(&self) -> Leadership {
        self.leadership
    }

    /// The claim to send with the proposals.
    pub(crate) fn claim(&self, is_repeated: bool) -> peer::Claim {
        let (term, leader) = (self.leadership.term.0, self.leadership.leader.0);
        peer::Claim { term, leader, sender: self.receipts.sender, first: self.first, is_repeated }
    }

    /// Waits for the fate of the proposal at this position; ask only once. [`WriteError::NotAppended`] means that it is
    /// never committed.
    pub(crate) async fn fate(&mut self, at: usize) -> Fate {
        let Some(fate) = self.fates.get_mut(at) else { return Err(WriteError::Unknown) };
        fate.await.unwrap_or(Err(WriteError::Unknown))
    }
}

impl Drop for Receipt {
    fn drop(&mut self) {
        let _after_the_lock = self.receipts.book.lock().calls.remove(&self.first);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use kvd_core::ids::{LogId, Revision};
    use kvd_core::outcome::Response;
    use openraft::impls::leader_id_adv::LeaderId;

    use super::*;
    use crate::raft::types::{Payload, RaftLogId};

    const OWN: u64 = 7;

    #[derive(Clone, Copy, Debug)]
    enum Step {
        /// An entry of this term is committed.
        Entry(u64, Ticket),
        Snapshot,
    }

    /// The fates of two proposals for the leader of term 2.
    fn fates(steps: &[Step]) -> [&'static str; 2] {
        let receipts = Receipts::new(OWN);
        let mut receipt = receipts.issue(Leadership { term: Term(2), leader: MemberId(1) }, 2);
        for (step, index) in steps.iter().zip(0..) {
            let Step::Entry(term, ticket) = *step else {
                receipts.skip_entries();
                continue;
            };
            let log_id = RaftLogId::new(LeaderId { term, node_id: 1 }, index);
            let payload = Payload { proposal: Some("same".into()), membership: None, ticket };
            if let Some(Reply::Spare(reply)) =
                receipts.reader().read(&RaftEntry { log_id, payload })
            {
                reply(Applied::new(LogId::default(), Revision(1), Ok(Response::None)));
            }
        }
        [0, 1].map(|at| match receipt.fate(at).now_or_never() {
            None => "open",
            Some(Ok(_)) => "applied",
            Some(Err(WriteError::NotAppended)) => "absent",
            Some(Err(_)) => "unknown",
        })
    }

    #[test]
    fn absence_needs_a_later_leader_and_every_ticket_before_it() {
        use Step::{Entry, Snapshot};
        let own = |number| Entry(2, Ticket { sender: OWN, number });
        let (other, later) = (Entry(2, Ticket { sender: 8, number: 0 }), Entry(3, Ticket::LOCAL));
        let cases: [(&[Step], _); 9] = [
            (&[other, Entry(2, Ticket::LOCAL)], ["open", "open"]),
            (&[own(1), own(2)], ["open", "applied"]),
            (&[other, later], ["absent", "absent"]),
            (&[own(0), later], ["applied", "absent"]),
            (&[own(0), Entry(2, Ticket::UNKNOWN), later], ["applied", "unknown"]),
            (&[Entry(1, Ticket::UNKNOWN), later], ["absent", "absent"]),
            (&[Entry(3, Ticket::UNKNOWN)], ["absent", "absent"]),
            (&[Snapshot, later], ["unknown", "unknown"]),
            (&[later, Snapshot], ["absent", "absent"]),
        ];
        for (steps, expected) in cases {
            assert_eq!(fates(steps), expected, "{steps:?}");
        }
    }
}
