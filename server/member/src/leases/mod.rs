//! Serves leases. Only the leader renews them and looks them up, whichever member a client asks.
//!
//! A member that does not lead forwards the request, and repeats it until it gets an answer or the request times
//! out. This is harmless: renewing a lease twice has the same effect as renewing it once.
//!
//! Leases and their keys are replicated state. Each member counts by itself when they end (`apply/lease_clock.rs`);
//! `kvd_core::lease::deadlines` has the rules, and shows that no lease ends early.
//!
//! ```text
//!   renewal   to_leader   a follower asks the leader, for all waiting leases at once
//!             the leader  an entry renewed the lease less than one election timeout ago
//!                           -> a read round confirms leadership; only the leader's own deadline moves
//!                         otherwise -> the next LeaseRenew entry (renewals)
//!                           if that waits for the disks, or behind a long entry that spares the lease (unapplied)
//!                           -> a quorum notes the time in its memory (unlogged)
//!                         the lease is overdue -> waits until it has ended, then answers 0; it is never revived
//!   end       expiry      the leader: a read round confirms leadership, then one LeaseExpire entry for each lease
//!   note      remaining   the leader: LeaseRemaining entries, if a restart would be wrong by too much
//! ```
//!
//! - Renewals are entries, because what only a leader knows is lost with it. Renewals in a quorum's memory make all
//!   leases late under the next leader, so they serve only while entries cannot.
//! - A lease whose renewal is in flight is not ended.
//! - If a member sees no leader for more than two election timeouts, it extends every lease by that time, up to the
//!   lease's full TTL, because clients could not renew.

mod expiry;
mod pace;
mod remaining;
mod renewals;
mod to_leader;
mod unapplied;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use kvd_core::ids::{Index, LeaseId};
use kvd_core::lease::deadlines::Standing;
use kvd_core::mutants::{Mutant, active};
use kvd_core::view::View;
use kvd_proto::peer;
use kvd_proto::peer::lease_time_to_live_reply::Result as Lookup;
use kvd_storage::log::RaftLog;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use self::renewals::{Join, Renewed};
use self::to_leader::Asked;
use self::unapplied::Unapplied;
use crate::apply::Published;
use crate::apply::lease_clock::{LeaseClock, noted};
use crate::error::Unavailable;
use crate::fence::Fence;
use crate::limits::LEASE_RENEWALS_WAITING_MAX;
use crate::peer::pool::{Peers, within};
use crate::quorum::reads::ReadRounds;
use crate::raft::{Leadership, Raft};
use crate::unlogged::Unlogged;

/// The parts of the member that serve leases.
pub(crate) struct Parts {
    pub(crate) raft: Raft,
    pub(crate) peers: Peers,
    pub(crate) published: Published,
    pub(crate) reads: ReadRounds,
    pub(crate) log: RaftLog,
    pub(crate) clock: LeaseClock,
    pub(crate) unlogged: Arc<Unlogged>,
    pub(crate) fence: Fence,
    /// How long a request may take.
    pub(crate) timeout: Duration,
}

/// Serves this member's leases.
pub(crate) struct Leases {
    parts: Parts,
    join: mpsc::Sender<Join>,
    to_leader: mpsc::Sender<Asked>,
    /// The leadership in which this member has applied all entries of earlier leaders, and its later entries.
    confirmed: Mutex<Option<(Leadership, Unapplied)>>,
}

/// A lease that was looked up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseFound {
    /// Seconds left; negative if the lease expired but has not ended yet.
    pub left_seconds: i64,
    /// Seconds granted.
    pub granted_seconds: i64,
    /// Keys attached to the lease, if asked for.
    pub keys: Vec<Bytes>,
}

impl Leases {
    /// Also returns the task that writes renewals, and the one that takes them to another leader.
    pub(crate) fn new(parts: Parts) -> (Arc<Self>, BoxFuture<'static, ()>, BoxFuture<'static, ()>) {
        let (join, waiting) = mpsc::channel(LEASE_RENEWALS_WAITING_MAX);
        let (to_leader, asked) = mpsc::channel(LEASE_RENEWALS_WAITING_MAX);
        let leases = Arc::new(Self { parts, join, to_leader, confirmed: Mutex::default() });
        let renewals = Box::pin(renewals::run(Arc::clone(&leases), waiting));
        let to_leader = Box::pin(to_leader::run(Arc::clone(&leases), asked));
        (leases, renewals, to_leader)
    }

    /// Renews a lease. Returns the seconds granted, or zero if there is no such lease.
    pub(crate) async fn renew(&self, id: LeaseId) -> Result<i64, Unavailable> {
        let ask = move |leadership| async move {
            match self.is_own(leadership) {
                true => self.renew_here(leadership, id).await,
                false => Ok(self.renew_there(id).await),
            }
        };
        self.ask_leader(ask).await
    }

    /// Looks up a lease; `None` if there is no such lease.
    pub(crate) async fn time_to_live(
        &self,
        id: LeaseId,
        keys: bool,
    ) -> Result<Option<LeaseFound>, Unavailable> {
        let ask = move |leadership| async move {
            match self.is_own(leadership) {
                true => self.look_up_here(leadership, id, keys).await,
                false => Ok(self.look_up_there(leadership, id, keys).await),
            }
        };
        self.ask_leader(ask).await
    }

    /// Asks the current leader repeatedly, until there is an answer or the request times out.
    async fn ask_leader<T, A>(&self, ask: impl Fn(Leadership) -> A) -> Result<T, Unavailable>
    where
        A: Future<Output = Result<Option<T>, Unavailable>>,
    {
        let deadline = Instant::now() + self.parts.timeout;
        let mut changes = self.parts.raft.leadership_changes();
        loop {
            if let Some(leadership) = self.parts.raft.leader()
                && let Ok(answer) = timeout_at(deadline, ask(leadership)).await
                && let Some(answer) = answer?
            {
                return Ok(answer);
            }
            let retry = self.parts.peers.timing().retry();
            if Instant::now() + retry >= deadline {
                let leader = self.parts.raft.leader();
                return Err(leader.map_or(Unavailable::NoLeader, |_| Unavailable::Timeout));
            }
            // A change of leadership is the usual reason to try again.
            let _sooner = timeout(retry, changes.changed()).await;
        }
    }

    /// The time that a lease has left by this member's own count; zero if there is no such lease.
    pub(crate) fn remaining_here(&self, id: LeaseId) -> Duration {
        let left = self.parts.clock.left(id).and_then(|left| u64::try_from(left.left_ms).ok());
        Duration::from_millis(left.unwrap_or(0))
    }

    /// All leases that this member knows, those with the least time left first.
    pub(crate) fn all(&self) -> Vec<LeaseId> {
        self.parts.clock.by_time_left()
    }

    /// Renews a lease for a member that does not lead.
    pub(crate) async fn serve_renew(&self, request: peer::LeaseRenewRequest) -> Option<i64> {
        let leadership = self.parts.raft.own_leadership()?;
        let renewed = self.renew_here(leadership, LeaseId(request.id));
        timeout(self.parts.timeout, renewed).await.ok()?.ok()?
    }

    /// Renews several leases for a member that does not lead. It must ask again for an overdue one, because the others do
    /// not wait until that one has ended.
    pub(crate) async fn serve_renewals(
        &self,
        request: peer::LeaseRenewalsRequest,
    ) -> Vec<Option<i64>> {
        let clock = &self.parts.clock;
        let renewals = request.ids.into_iter().map(async |id| {
            match clock.standing(LeaseId(id), clock.now()) {
                Standing::Overdue => None,
                _ => self.serve_renew(peer::LeaseRenewRequest { id }).await,
            }
        });
        join_all(renewals).await
    }

    /// Looks up a lease for a member that does not lead.
    pub(crate) async fn serve_time_to_live(
        &self,
        request: peer::LeaseTimeToLiveRequest,
    ) -> Option<Option<LeaseFound>> {
        let leadership = self.parts.raft.own_leadership()?;
        let found = self.look_up_here(leadership, LeaseId(request.id), request.keys);
        timeout(self.parts.timeout, found).await.ok()?.ok()?
    }
}

/// On the leader.
impl Leases {
    /// Renews a lease; `None` if this leadership is over. An expired lease is never revived: the renewal waits until
    /// the lease has ended.
    async fn renew_here(
        &self,
        leadership: Leadership,
        id: LeaseId,
    ) -> Result<Option<i64>, Unavailable> {
        let clock = &self.parts.clock;
        let arrived = clock.now();
        loop {
            match clock.standing(id, arrived) {
                Standing::Due => match self.renew_due(leadership, id).await? {
                    Renewed::Granted(seconds) => return Ok(Some(seconds)),
                    Renewed::NotLeading => return Ok(None),
                    Renewed::Overdue => {}
                },
                Standing::Overdue => tokio::select! {
                    () = clock.ended(id) => {}
                    () = self.lost(leadership) => return Ok(None),
                },
                standing @ (Standing::Fresh | Standing::Unknown) => {
                    let assumed = active(Mutant::KeepAliveUnconfirmed);
                    if !assumed && self.confirm_for(leadership, Some(id)).await?.is_none() {
                        return Ok(None);
                    }
                    let granted = clock.renew_fresh(id, arrived);
                    if granted.is_some() {
                        return Ok(granted);
                    }
                    // The lease may have been granted, or have ended, while leadership was confirmed.
                    let unknown = clock.standing(id, arrived) == Standing::Unknown;
                    if unknown && standing == Standing::Unknown {
                        return Ok(Some(0));
                    }
                }
            }
        }
    }

    /// Renews a lease by an entry. If the disks or a long entry keep that waiting, a quorum's memory stands in for the log.
    async fn renew_due(&self, leadership: Leadership, id: LeaseId) -> Result<Renewed, Unavailable> {
        let Parts { peers, published, clock, unlogged, .. } = &self.parts;
        let without_log = async {
            sleep(peers.timing().brief()).await;
            self.confirm_for(leadership, Some(id)).await.ok()??;
            let granted =
                clock.renew_unlogged(id).filter(|_| noted(&published.view(), id).is_none())?;
            unlogged.confirm_renewal(leadership).await.map(|()| granted)
        };
        tokio::select! {
            biased;
            renewed = self.join(id) => renewed,
            Some(granted) = Box::pin(without_log) => Ok(Renewed::Granted(granted)),
        }
    }

    /// Looks up a lease; `None` if this leadership could not be confirmed.
    async fn look_up_here(
        &self,
        leadership: Leadership,
        id: LeaseId,
        keys: bool,
    ) -> Result<Option<Option<LeaseFound>>, Unavailable> {
        let Some(view) = self.confirm(leadership).await? else {
            return Ok(None);
        };
        let found = self.parts.clock.left(id).map(|left| LeaseFound {
            left_seconds: left.seconds(),
            granted_seconds: left.ttl_seconds,
            keys: match keys {
                true => view.lease(id).map(|lease| lease.keys).unwrap_or_default(),
                false => Vec::new(),
            },
        });
        // If leadership changed meanwhile, the new leader may have renewed the lease.
        match self.parts.raft.own_leadership() {
            Some(now) if now == leadership => Ok(Some(found)),
            _ => Err(Unavailable::LeaderChanged),
        }
    }

    /// Has a majority confirm this leadership, and waits until this member has applied every write acknowledged before,
    /// and its deadlines allow for all renewals of earlier leaders; `None` if the leadership is over.
    async fn confirm(&self, leadership: Leadership) -> Result<Option<View>, Unavailable> {
        self.confirm_for(leadership, None).await
    }

    /// The same. For one lease, the View may lack writes that do not change it.
    async fn confirm_for(
        &self,
        leadership: Leadership,
        lease: Option<LeaseId>,
    ) -> Result<Option<View>, Unavailable> {
        let parts = &self.parts;
        let timing = parts.peers.timing();
        let deadline = Instant::now() + timing.confirmation();
        let index = match parts.reads.index(deadline).await {
            Ok(index) => index,
            Err(Unavailable::Stopped) => return Err(Unavailable::Stopped),
            Err(_) => return Ok(None),
        };
        let enough = async {
            let applied = parts.published.at_least(index);
            let spared = async {
                sleep(timing.retry()).await;
                self.view_that_suffices(leadership, lease?, index)
            };
            tokio::select! {
                biased;
                view = applied => view,
                Some(view) = spared => view,
            }
        };
        let applied = parts.peers.presence().timeout(timing.hiccup(), enough).await;
        let view = applied.ok_or(Unavailable::TimeoutApplied)?;
        let Some(age) = parts.unlogged.settle(leadership).await else { return Ok(None) };
        parts.clock.allow_for_unlogged(age, &view);
        let mut confirmed = self.confirmed.lock();
        if confirmed.as_ref().is_none_or(|(known, _)| *known != leadership) {
            *confirmed = Some((leadership, Unapplied::default()));
        }
        // The confirmation is valid only if this member leads before and after it, in the same term.
        Ok((parts.raft.own_leadership() == Some(leadership)).then_some(view))
    }

    /// The newest View, if the entries that it lacks up to this one do not change the lease.
    fn view_that_suffices(
        &self,
        leadership: Leadership,
        id: LeaseId,
        up_to: Index,
    ) -> Option<View> {
        let mut confirmed = self.confirmed.lock();
        let (_, unapplied) = confirmed.as_mut().filter(|(known, _)| *known == leadership)?;
        let view = self.parts.published.view();
        unapplied.spares(&self.parts.log, id, (view.at().index, up_to))?.then_some(view)
    }

    /// Returns when this leadership is over, as far as this member knows.
    async fn lost(&self, leadership: Leadership) {
        self.parts.raft.until_lead(|lead| lead.known() != Some(leadership)).await;
    }

    fn is_own(&self, leadership: Leadership) -> bool {
        leadership.leader == self.parts.raft.own_id()
    }
}

/// On a member that does not lead.
impl Leases {
    async fn look_up_there(
        &self,
        leadership: Leadership,
        id: LeaseId,
        keys: bool,
    ) -> Option<Option<LeaseFound>> {
        let request = peer::LeaseTimeToLiveRequest { id: id.0, keys };
        let leader = leadership.leader;
        let mut client = self.parts.peers.client_of(leader);
        let request = self.parts.peers.request(leader, request);
        let reply = tokio::select! {
            reply = within(self.parts.timeout, client.lease_time_to_live(request)) => reply.ok()?,
            () = self.lost(leadership) => return None,
        };
        match reply.result? {
            Lookup::Found(found) => Some(Some(LeaseFound {
                left_seconds: found.left_seconds,
                granted_seconds: found.granted_seconds,
                keys: found.keys,
            })),
            Lookup::UnknownLease(_) => Some(None),
            Lookup::NotLeading(_) => None,
        }
    }
}
