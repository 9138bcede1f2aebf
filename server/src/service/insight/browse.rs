//! The methods of Insight that read this member's state. They pass the door like any serializable read.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvd_core::auth::{Need, Permission, PermissionKind};
use kvd_core::browse::{self, Size};
use kvd_core::command::{Actor, RangeQuery};
use kvd_core::ids::{LeaseId, Revision};
use kvd_core::query::{AppliedIndex, Keys, Query};
use kvd_core::range::KeyRange;
use kvd_member::error::{RequestError, Unavailable};
use kvd_member::node::Node;
use kvd_member::request::Consistency;
use kvd_member::{Caller, User};
use kvd_proto::insight as pb;
use kvd_telemetry::accounts::{tally, wall_clock_ms};
use kvd_telemetry::ledger::{directories, is_innermost};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::within;
use crate::grpc::status;
use crate::service::convert::header;
use crate::service::convert::kv::range_response;
use crate::times::Times;

/// The default and the most rows of a page.
const ROWS: (u32, u32) = (100, 1000);
/// The same for prefixes.
const PREFIXES: (u32, u32) = (20, 1000);
/// The most ranges in the reply of About.
const RANGES_MAX: usize = 1000;
/// How long a quorum has to confirm that this member's data is current.
const CONFIRMATION_TIME: Duration = Duration::from_secs(1);
/// Sizes are counted anew after this many times the duration of the last count, so that viewers take 1 % of a core.
const SIZES_PAUSE: u32 = 100;
/// But they are never older than this.
const SIZES_AGE_MAX: Duration = Duration::from_secs(30);

/// Serves About, Sizes, Children, Changes and Leases.
pub(super) struct Browser {
    node: Arc<Node>,
    times: Arc<Times>,
    /// When the confirmations began to fail, if the last one did.
    unconfirmed_since: Mutex<Option<Instant>>,
    /// The last sizes, and until when they are used.
    sizes: tokio::sync::Mutex<Option<(pb::SizesReply, Instant)>>,
}

impl Browser {
    pub(super) fn new(node: Arc<Node>, times: Arc<Times>) -> Self {
        Self {
            node,
            times,
            unconfirmed_since: Mutex::default(),
            sizes: tokio::sync::Mutex::default(),
        }
    }

    async fn read<Q: Query>(
        &self,
        caller: &Caller,
        query: Q,
    ) -> Result<(Q::Answer, Revision), Status> {
        let found = self.node.reader().read(caller, Consistency::Serializable, query).await;
        tally::only_in_index();
        found.map_err(status::status)
    }

    /// The value of a key, now or at a past time, and the second of its change if that is noted; `None` unless this member
    /// has the value at hand.
    pub(super) async fn value(
        &self,
        caller: &Caller,
        key: Bytes,
        at_ms: Option<u64>,
    ) -> Option<(Bytes, Option<u64>)> {
        let revision = at_ms.map(|at_ms| Revision(self.times.at(at_ms / 1000).revision));
        if revision == Some(Revision(0)) {
            return None;
        }
        let query = RangeQuery { revision, ..RangeQuery::latest(KeyRange::Key(key)) };
        let found = timeout(CONFIRMATION_TIME, self.read(caller, Keys(query))).await.ok()?.ok()?;
        let found = range_response(found.0).kvs.pop()?;
        Some((found.value, self.times.of(found.mod_revision)))
    }

    pub(super) async fn about(
        &self,
        caller: &Caller,
        _: pb::AboutRequest,
    ) -> Result<pb::AboutReply, Status> {
        let stale = self.staleness(caller).await;
        let (_, revision) = self.read(caller, AppliedIndex).await?;
        let (actor, auth) = (actor(caller), self.node.door().auth());
        let is_root = auth.permits(&actor, &[Need::Root]).is_ok();
        let roles =
            auth.user(&actor.user).filter(|_| !is_root).into_iter().flat_map(|user| &user.roles);
        let permissions =
            roles.filter_map(|role| auth.role(role)).flat_map(|role| &role.permissions);
        let mut readable: Vec<_> =
            permissions.filter(|it| it.kind != PermissionKind::Write).collect();
        readable.sort_by_key(|it| (&it.key, &it.range_end));
        readable.dedup_by_key(|it| (it.key.clone(), it.range_end.clone()));
        let range =
            |it: &Permission| pb::Range { key: it.key.clone(), range_end: it.range_end.clone() };
        let members = self.node.inquiries().members();
        let own = members.present.get(&self.node.header().member_id);
        Ok(pb::AboutReply {
            header: header(self.node.header(), revision),
            name: own.map(|own| own.name.clone()).unwrap_or_default(),
            now_ms: wall_clock_ms(),
            stale_ms: stale.map(milliseconds),
            compact_revision: self.node.status().compacted.map_or(0, |mark| mark.0),
            user: if auth.enabled { actor.user } else { String::new() },
            is_root,
            readable: readable.into_iter().take(RANGES_MAX).map(range).collect(),
        })
    }

    /// For how long this member's data has not been known to be current. A leader may be heard although it has lost its
    /// quorum, and a member may be far behind, so only a linearizable read tells.
    async fn staleness(&self, caller: &Caller) -> Option<Duration> {
        let (begun, without_leader) = (Instant::now(), self.node.without_leader());
        let read = self.node.reader().read(caller, Consistency::Linearizable, AppliedIndex);
        let is_confirmed = without_leader.is_none()
            && matches!(
                timeout(CONFIRMATION_TIME, read).await,
                // A learner may not ask, and a rejection says nothing about the quorum.
                Ok(Ok(_)
                    | Err(
                        RequestError::Rejected(_) | RequestError::Unavailable(Unavailable::Learner)
                    ))
            );
        let mut since = self.unconfirmed_since.lock();
        // Without a leader the member itself keeps the time, which also ends when no viewer looks.
        *since = (!is_confirmed && without_leader.is_none()).then(|| since.unwrap_or(begun));
        without_leader.or(since.map(|since| since.elapsed()))
    }

    /// The interceptor has checked the role, so the sizes of another caller may be used.
    pub(super) async fn sizes(
        &self,
        caller: &Caller,
        request: pb::SizesRequest,
    ) -> Result<pb::SizesReply, Status> {
        let mut last = self.sizes.lock().await;
        let begun = Instant::now();
        let mut reply = match last.as_ref().filter(|(_, until)| begun < *until) {
            Some((reply, _)) => reply.clone(),
            None => {
                let query =
                    browse::Sizes { group: directories, is_innermost, limit: PREFIXES.1 as usize };
                let (found, revision) = self.read(caller, query).await?;
                let prefixes = found.groups.into_iter();
                let prefixes =
                    prefixes.map(|(prefix, sum)| pb::PrefixSize { prefix, size: size(sum) });
                let reply = pb::SizesReply {
                    revision: revision.0,
                    total: size(found.total),
                    prefixes: prefixes.collect(),
                };
                *last =
                    Some((reply.clone(), begun + SIZES_AGE_MAX.min(begun.elapsed() * SIZES_PAUSE)));
                reply
            }
        };
        reply.prefixes.truncate(within(request.limit, PREFIXES) as usize);
        Ok(reply)
    }

    pub(super) async fn children(
        &self,
        caller: &Caller,
        request: pb::ChildrenRequest,
    ) -> Result<pb::ChildrenReply, Status> {
        let pb::ChildrenRequest { prefix, revision, from, limit } = request;
        let (revision, limit) = (Some(Revision(revision)), within(limit, ROWS) as usize);
        let (level, _) =
            self.read(caller, browse::Children { prefix, revision, from, limit }).await?;
        let children = level.children.into_iter().map(|child| pb::Child {
            path: child.path,
            is_directory: child.is_directory,
            size: size(child.size),
            mod_revision: child.changed.0,
        });
        let next = level.next.unwrap_or_default();
        Ok(pb::ChildrenReply { revision: level.revision.0, children: children.collect(), next })
    }

    pub(super) async fn changes(
        &self,
        caller: &Caller,
        request: pb::ChangesRequest,
    ) -> Result<pb::ChangesReply, Status> {
        let pb::ChangesRequest { key, revision, limit } = request;
        let (up_to, limit) =
            ((revision > 0).then_some(Revision(revision)), within(limit, ROWS) as usize);
        let (found, _) =
            self.read(caller, browse::Changes { key, up_to, limit: limit + 1 }).await?;
        let changes = found.iter().take(limit).map(|change| pb::Change {
            revision: change.revision.0,
            is_deletion: change.is_deletion,
            bytes: change.bytes,
            time: self.times.of(change.revision.0).unwrap_or(0),
        });
        Ok(pb::ChangesReply { changes: changes.collect(), more: found.len() > limit })
    }

    pub(super) async fn leases(
        &self,
        caller: &Caller,
        request: pb::LeasesRequest,
    ) -> Result<pb::LeasesReply, Status> {
        let (from, limit) =
            (LeaseId(request.from.unwrap_or(i64::MIN)), within(request.limit, ROWS) as usize);
        let (page, _) =
            self.read(caller, browse::Leases { actor: actor(caller), from, limit }).await?;
        let remaining_ms = |id| milliseconds(self.node.leases().remaining_here(id));
        let leases = page.leases.into_iter().map(|lease| pb::Lease {
            id: lease.id.0,
            granted_seconds: lease.ttl_seconds,
            remaining_ms: remaining_ms(lease.id),
            key_count: lease.key_count,
            keys: lease.keys,
        });
        let claim = |claim: browse::Claim| pb::Claim {
            key: claim.key,
            lease: claim.lease.0,
            create_revision: claim.created.0,
            value: claim.value,
            remaining_ms: remaining_ms(claim.lease),
            time: self.times.of(claim.created.0).unwrap_or(0),
        };
        let queues = page.queues.into_iter().map(|browse::Queue { name, length, claims }| {
            pb::Queue { name, length, claims: claims.into_iter().map(claim).collect() }
        });
        Ok(pb::LeasesReply {
            leases: leases.collect(),
            next: page.next.map(|id| id.0),
            queues: queues.collect(),
            more_queues: page.more_queues,
        })
    }
}

/// The caller's user; without a name if it has none.
fn actor(caller: &Caller) -> Actor {
    match &caller.user {
        User::Named(actor) | User::LoggedIn { actor, .. } => Actor::clone(actor),
        User::Own | User::Anonymous => Actor { user: String::new(), auth_revision: Actor::PRESENT },
    }
}

fn size(Size { keys, live_bytes, history_bytes }: Size) -> Option<pb::Size> {
    Some(pb::Size { keys, live_bytes, history_bytes })
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
