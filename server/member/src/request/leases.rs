//! Clients' requests about leases, with the permissions that they need. Grants and revocations are writes.

use std::sync::Arc;
use std::time::Duration;

use kvd_core::auth::Need;
use kvd_core::ids::LeaseId;
use kvd_core::outcome::Rejection;
use kvd_core::range::KeyRange;
use tokio::sync::Semaphore;

use super::door::permit;
use crate::Caller;
use crate::apply::Published;
use crate::availability::Availability;
use crate::budget::{Budgets, Share};
use crate::error::{RequestError, Unavailable};
use crate::handles::Handles;
use crate::leases::{LeaseFound, Leases};
use crate::limits::LEASE_LISTS_MAX;
use crate::migration::check_not_moved;
use crate::threads::ReaderPool;

/// Renews, looks up and lists leases for clients.
pub struct LeaseRequests {
    published: Published,
    availability: Arc<Availability>,
    leases: Arc<Leases>,
    budgets: Arc<Budgets>,
    scanners: ReaderPool,
    /// Limits how many lists are made at a time.
    lists: Semaphore,
}

impl LeaseRequests {
    pub(super) fn new(handles: &Handles<'_>) -> Self {
        Self {
            published: handles.cluster.published.clone(),
            availability: Arc::clone(&handles.availability),
            leases: Arc::clone(&handles.leases),
            budgets: Arc::clone(&handles.budgets),
            scanners: handles.scanners.clone(),
            lists: Semaphore::new(LEASE_LISTS_MAX),
        }
    }

    /// Renews a lease. Returns the seconds granted, or zero if there is no such lease.
    pub async fn renew(&self, caller: &Caller, id: LeaseId) -> Result<i64, RequestError> {
        self.availability.check(caller)?;
        check_not_moved(&self.published.view())?;
        self.permit_keys_of(caller, [id], Need::Write)?;
        let granted = self.leases.renew(id).await?;
        self.availability.fence().check()?;
        Ok(granted)
    }

    /// Looks a lease up; `None` if there is no such lease. Keep the share until the answer is sent.
    pub async fn time_to_live(
        &self,
        caller: &Caller,
        id: LeaseId,
        keys: bool,
    ) -> Result<(Option<LeaseFound>, Share), RequestError> {
        self.availability.check(caller)?;
        self.permit_keys_of(caller, keys.then_some(id), Need::Read)?;
        let bytes = if keys { self.published.view().lease_answer_bytes(id) } else { 0 };
        if bytes > self.budgets.answer_bytes_max() {
            return Err(Rejection::AnswerTooLarge.into());
        }
        let mut share = self.budgets.answers.take(caller.flow(), bytes).await?;
        let found = self.leases.time_to_live(id, keys).await?;
        self.availability.fence().check()?;
        // The leader answers, which may know other keys than this member.
        permit(&self.published.view(), caller, || {
            let shown = found.iter().flat_map(|lease| lease.keys.iter().cloned());
            shown.map(|key| Need::Read(KeyRange::Key(key))).collect()
        })?;
        share.wait_for(caller.client.as_deref());
        Ok((found, share))
    }

    /// The time that a lease has left, without asking the leader. As in etcd, this needs no permission.
    pub fn remaining_here(&self, id: LeaseId) -> Duration {
        self.leases.remaining_here(id)
    }

    /// The leases that this member knows, those with the least time left first.
    pub async fn list(&self, caller: &Caller) -> Result<Vec<LeaseId>, RequestError> {
        self.availability.check(caller)?;
        self.availability.check_first_state()?;
        permit(&self.published.view(), caller, || vec![Need::User])?;
        let _turn = self.lists.acquire().await;
        let leases = Arc::clone(&self.leases);
        let all = self.scanners.run_for(caller.flow(), move || leases.all()).await;
        self.availability.fence().check()?;
        let all = all.ok_or(Unavailable::Stopped)?;
        self.permit_keys_of(caller, all.iter().copied(), Need::Read)?;
        Ok(all)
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
}
