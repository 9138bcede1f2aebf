//! The door: every request of a client enters the member here, together with its caller.
//!
//! This module makes every check that one member decides alone: whether its state may be served, what a learner serves,
//! and whether there is room. What all members must decide alike is decided by the state machine, when it applies the
//! entry; `screening` only keeps what it would refuse out of the log.

use std::sync::Arc;
use std::time::Duration;

use kvd_core::auth::{Auth, AuthError, Need};
use kvd_core::command::{AlarmChange, AlarmKind, Command};
use kvd_core::ids::{Index, LeaseId, MemberId, Revision};
use kvd_core::members::MemberChange;
use kvd_core::mutants::{Mutant, active};
use kvd_core::outcome::{Applied, Rejection};
use kvd_core::query::Query;
use kvd_core::range::KeyRange;
use kvd_core::tables::Members;
use kvd_core::view::View;
use kvd_proto::members::ProgressReply;
use kvd_storage::space::Level;

use super::Consistency;
use super::backup::Backup;
use super::write::lacks_role;
use crate::budget::Share;
use crate::error::{MoveRefused, RequestError, Unavailable};
use crate::leases::LeaseFound;
use crate::migration::{changes_hold, check_not_moved};
use crate::node::Node;
use crate::quorum::progress;
use crate::tasks::quota::quota_bytes;
use crate::watch::{WatchMessages, WatchStream};
use crate::{Caller, audit};

/// The requirements of a call for the member that answers it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Needs {
    /// A state that may be served. Calls that only ask for the member's health do not need it.
    pub state: bool,
    /// A member with a vote. Learners serve only what needs no leader.
    pub vote: bool,
    /// A leader, because the client prefers to ask another member instead of waiting.
    pub leader: bool,
}

impl Node {
    /// Admits a call if this member has what the call needs.
    pub async fn enter(&self, needs: Needs) -> Result<(), RequestError> {
        if needs.state {
            self.check_fence()?;
        }
        if needs.vote && self.is_learner() {
            return Err(Unavailable::Learner.into());
        }
        // Usually another leader is elected within an election timeout after one died.
        let patience = Duration::from_millis(self.limits.election_ms);
        if needs.leader && self.leader().is_none() && !Box::pin(self.is_led_within(patience)).await
        {
            return Err(Unavailable::NoLeader.into());
        }
        Ok(())
    }

    /// Admits a request that grows the store by this much; zero always passes. `command` is `None` if it is malformed.
    ///
    /// Call it before `write`: etcd's clients are told that the store is full before any other error of their request.
    pub async fn admit(
        &self,
        caller: &Caller,
        cost_bytes: u64,
        command: Option<&Command>,
    ) -> Result<(), RequestError> {
        if cost_bytes == 0 {
            return Ok(());
        }
        if self.lacks_room() {
            return Err(Rejection::NoSpace.into());
        }
        let view = self.published.view();
        let in_use = view.in_use_bytes();
        let quota = quota_bytes(self.limits.quota_bytes);
        if quota.is_none_or(|quota| in_use.saturating_add(cost_bytes) < quota) {
            return Ok(());
        }
        // Only a caller who may make the write stops the writes of others.
        let actor = caller.user.actor();
        let is_permitted = command.is_some_and(|command| view.permits(actor, command).is_ok());
        if is_permitted && lacks_role(&view, actor) {
            return Err(Rejection::NoSpace.into());
        }
        if is_permitted {
            let raise =
                AlarmChange { raise: true, member: self.own.member_id, kind: AlarmKind::NoSpace };
            if !view.alarms().contains(&(raise.member, raise.kind)) {
                Box::pin(self.write(&Caller::OWN, Command::Alarm(raise))).await?;
            }
        }
        if caller.request_id.is_some() && command.is_some() {
            // The request may have been applied before. It is recognised by its id; a new one is refused because of the
            // alarm or the rights.
            return Ok(());
        }
        Err(Rejection::NoSpace.into())
    }

    /// Proposes a command, and answers once it is visible on this member. If a request with the same id was applied
    /// before, it is not applied again: the caller gets the original answer.
    pub async fn write(&self, caller: &Caller, command: Command) -> Result<Applied, RequestError> {
        Ok(self.write_counted(caller, command).await?.0)
    }

    /// The same for an answer that can be large. Keep the share until the answer is sent.
    pub async fn write_counted(
        &self,
        caller: &Caller,
        mut command: Command,
    ) -> Result<(Applied, Share), RequestError> {
        self.check(caller)?;
        self.belongs().await?;
        if matches!(command, Command::Auth(_) | Command::Alarm(_)) {
            // Rare steps are boxed, so that the future of each write stays small.
            Box::pin(self.prepare(&mut command)).await?;
        }
        if changes_hold(&command) {
            self.permit(caller, Need::Root)?;
        }
        // Only the token, which the entry does not carry while a member runs an earlier release.
        permit(&self.published.view(), caller, Vec::new)?;
        let audited = audit::Write::begin(caller, &command);
        let applied = self.screen_and_propose(caller, command).await;
        if let Some(write) = audited {
            write.end(&applied);
        }
        let (applied, mut share) = applied?;
        share.wait_for(caller.client.as_deref());
        // The write was applied. But if this member's state turned out to be wrong, or the member was removed while its
        // process was frozen, its answer may be wrong too: the client is told that the outcome is unknown.
        self.check_fence().map_err(|_fenced| Unavailable::Timeout)?;
        self.belongs().await.map_err(|_removed| Unavailable::Timeout)?;
        Ok((applied, share))
    }

    /// Admits a read of a call that learners serve in part: a learner would have to ask the leader for a linearizable
    /// one.
    ///
    /// Call it before `read`: etcd's clients are told this before any other error of their request. [`Node::enter`]
    /// keeps all other calls from a learner.
    pub fn admit_read(&self, consistency: Consistency) -> Result<(), RequestError> {
        if consistency == Consistency::Linearizable && self.is_learner() {
            return Err(Unavailable::Learner.into());
        }
        Ok(())
    }

    /// Users and roles, as this member has applied them.
    pub fn auth(&self) -> Arc<Auth> {
        Arc::clone(self.published.view().auth())
    }

    /// The same, once this member has applied the entry at this index, and tokens have a secret.
    pub async fn auth_since(&self, index: Index) -> Result<Arc<Auth>, RequestError> {
        let view = tokio::time::timeout(self.proposer.timeout, self.view_with_token_key(index));
        let view = view.await.map_err(|_elapsed| Unavailable::Timeout)?;
        Ok(Arc::clone(view.auth()))
    }

    /// Refuses a caller without a right that depends on no key.
    pub fn permit(&self, caller: &Caller, need: Need) -> Result<(), RequestError> {
        permit(&self.published.view(), caller, || vec![need])
    }

    /// Refuses a caller who may not read or write the keys that are attached to leases.
    fn permit_keys_of(
        &self,
        caller: &Caller,
        leases: impl IntoIterator<Item = LeaseId>,
        right: fn(KeyRange) -> Need,
    ) -> Result<(), RequestError> {
        let view = self.published.view();
        permit(&view, caller, || {
            // The keys to which the caller has the right cannot change the decision, so they are not listed.
            let forbidden = |id| view.forbidden_key(caller.user.actor()?, id, right);
            let forbidden =
                leases.into_iter().find_map(forbidden).map(|key| right(KeyRange::Key(key)));
            std::iter::once(Need::User).chain(forbidden).collect()
        })
    }

    /// Reads from one View, and returns the answer with the store's revision in that View.
    pub async fn read<Q: Query>(
        &self,
        caller: &Caller,
        consistency: Consistency,
        query: Q,
    ) -> Result<(Q::Answer, Revision), RequestError> {
        let (answer, revision, _share) = self.read_counted(caller, consistency, query).await?;
        Ok((answer, revision))
    }

    /// The same for an answer that can be large. Keep the share until the answer is sent.
    pub async fn read_counted<Q: Query>(
        &self,
        caller: &Caller,
        consistency: Consistency,
        query: Q,
    ) -> Result<(Q::Answer, Revision, Share), RequestError> {
        self.check(caller)?;
        let view = match consistency {
            Consistency::Serializable => self.published.view(),
            Consistency::Linearizable if active(Mutant::NoReadBarrier) => self.published.view(),
            Consistency::Linearizable => self.barrier().await?,
        };
        permit(&view, caller, || query.needs())?;
        // The member's own reads pass, because a failed liveness probe would restart it.
        if let Err(moved) = check_not_moved(&view)
            && caller.user.actor().is_some()
            && query.needs().iter().any(|need| matches!(need, Need::Read(_)))
        {
            return Err(moved.into());
        }
        let (answer, mut share) = self.answer_query(&view, query).await?;
        share.wait_for(caller.client.as_deref());
        Ok((answer, view.revision(), share))
    }

    /// Opens a stream of watches.
    pub fn watch(&self, caller: &Caller) -> Result<(WatchStream, WatchMessages), RequestError> {
        self.check(caller)?;
        check_not_moved(&self.view())?;
        Ok(WatchStream::open(&self.watches, caller.clone()))
    }

    /// Renews a lease. Returns the seconds granted, or zero if there is no such lease.
    pub async fn lease_renew(&self, caller: &Caller, id: LeaseId) -> Result<i64, RequestError> {
        self.check(caller)?;
        check_not_moved(&self.view())?;
        self.permit_keys_of(caller, [id], Need::Write)?;
        let granted = self.leases.renew(id).await?;
        self.check_fence()?;
        Ok(granted)
    }

    /// Looks a lease up; `None` if there is no such lease. Keep the share until the answer is sent.
    pub async fn lease_time_to_live(
        &self,
        caller: &Caller,
        id: LeaseId,
        keys: bool,
    ) -> Result<(Option<LeaseFound>, Share), RequestError> {
        self.check(caller)?;
        self.permit_keys_of(caller, keys.then_some(id), Need::Read)?;
        let bytes = if keys { self.view().lease_answer_bytes(id) } else { 0 };
        if bytes > self.budgets.answer_bytes_max {
            return Err(Rejection::AnswerTooLarge.into());
        }
        let mut share = self.budgets.answers.take(bytes).await?;
        let found = self.leases.time_to_live(id, keys).await?;
        self.check_fence()?;
        // The leader answers, which may know other keys than this member.
        permit(&self.published.view(), caller, || {
            let shown = found.iter().flat_map(|lease| lease.keys.iter().cloned());
            shown.map(|key| Need::Read(KeyRange::Key(key))).collect()
        })?;
        share.wait_for(caller.client.as_deref());
        Ok((found, share))
    }

    /// The leases that this member knows, those with the least time left first.
    pub async fn leases(&self, caller: &Caller) -> Result<Vec<LeaseId>, RequestError> {
        self.check(caller)?;
        self.permit(caller, Need::User)?;
        let _turn = self.lease_lists.acquire().await;
        let leases = Arc::clone(&self.leases);
        let all = self.scanners.run(move || leases.all()).await;
        self.check_fence()?;
        let all = all.ok_or(Unavailable::Stopped)?;
        self.permit_keys_of(caller, all.iter().copied(), Need::Read)?;
        Ok(all)
    }

    /// Changes the membership, and returns the members after the change.
    pub async fn change_members(
        &self,
        caller: &Caller,
        change: MemberChange,
    ) -> Result<Members, RequestError> {
        self.check(caller)?;
        let audited = audit::Write::change(caller, &change);
        let members = self.changed_members(change).await;
        audited.end(&members);
        let members = members?;
        self.check_fence()?;
        Ok(members)
    }

    /// How much of the log each member has, as the leader sees it.
    pub async fn progress(&self, caller: &Caller) -> Result<ProgressReply, RequestError> {
        self.check(caller)?;
        Ok(progress::ask(self).await?)
    }

    /// Hands leadership to a voter. Returns whether that member leads afterwards.
    pub async fn move_leader(
        &self,
        caller: &Caller,
        target: MemberId,
    ) -> Result<bool, MoveRefused> {
        if caller.has_gone() {
            return Ok(false);
        }
        self.hand_leadership_to(target).await
    }

    /// This member's state as a file, with every write acknowledged before the call. Without a leader, the file has
    /// what this member has applied, because a snapshot may be needed most at such a time.
    pub async fn backup(&self, caller: &Caller) -> Result<Backup, RequestError> {
        self.check(caller)?;
        self.begin_backup(super::state_reader::taking_time).await
    }

    /// Frees the disk space that the state does not need, and returns when that is done. Reads and writes continue
    /// meanwhile.
    pub async fn defragment(&self, caller: &Caller) -> Result<(), String> {
        self.check(caller).map_err(|refused| refused.to_string())?;
        self.reclaim.now().await
    }

    /// Waits until the last compaction has removed its history from the disk, however long that takes.
    pub async fn wait_compacted(&self, caller: &Caller) -> Result<(), RequestError> {
        self.check(caller)?;
        let Some(revision) = self.view().compacted() else { return Ok(()) };
        let mut ready = self.ready.subscribe();
        let done = tokio::select! {
            done = self.checkpoints.compacted_to(&self.applier, revision) => done.is_ok(),
            _ = ready.wait_for(|ready| !ready) => false,
        };
        if done { Ok(()) } else { Err(Unavailable::Stopped.into()) }
    }

    /// Whether this member may begin a request of this caller.
    fn check(&self, caller: &Caller) -> Result<(), Unavailable> {
        if caller.has_gone() {
            return Err(Unavailable::DeadlineExceeded);
        }
        self.check_fence()
    }

    /// Refuses if this member's state differs from the majority's.
    pub(crate) fn check_fence(&self) -> Result<(), Unavailable> {
        if self.fence.is_raised() { Err(Unavailable::Diverged) } else { Ok(()) }
    }

    /// Returns once this member is sure that it still belongs to its cluster: at once, unless the process was frozen.
    pub(crate) async fn belongs(&self) -> Result<(), Unavailable> {
        tokio::select! {
            biased;
            () = self.presence.certain() => Ok(()),
            () = self.removed() => Err(Unavailable::Stopped),
        }
    }

    /// Whether the disk has too little room for a command that grows the store. A follower that runs low still forwards
    /// the command to the leader, which judges by its own disk. A member with a critically full disk takes no entries,
    /// so it could not wait for the answer.
    fn lacks_room(&self) -> bool {
        match *self.space.borrow() {
            Level::Plenty => false,
            Level::Low => self.leader() == Some(self.own.member_id),
            Level::Critical => true,
        }
    }
}

/// Refuses a caller without the rights that a request needs. While authentication is off, they are not even listed.
fn permit(
    view: &View,
    caller: &Caller,
    needs: impl FnOnce() -> Vec<Need>,
) -> Result<(), RequestError> {
    let auth = view.auth();
    match caller.user.actor() {
        Some(actor) if auth.enabled => {
            let needs = needs();
            let permitted = caller.user.check_token(auth).and(auth.permits(actor, &needs));
            let refused = |error: &AuthError| audit::refused(caller, &needs, &error.to_string());
            Ok(permitted.inspect_err(refused).map_err(Rejection::from)?)
        }
        _ => Ok(()),
    }
}
