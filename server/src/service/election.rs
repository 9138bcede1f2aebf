//! The Election service.

use axum::response::Response;
use bytes::Bytes;
use futures_util::{Stream, stream};
use kvd_core::range::KeyRange;
use kvd_proto::v3electionpb as pb;
use kvd_telemetry::accounts::tally;
use tonic::Status;

use super::recipe::{Goal, QueuedKey, Recipes, first_created, prefix, retain, revision, under};
use crate::grpc::many_messages;
use crate::grpc::one_request::OneRequest;
use crate::grpc::status::plain;

/// Serves Election.
pub(crate) struct ElectionService {
    recipes: Recipes<()>,
}

impl ElectionService {
    /// Serves Election with these recipes.
    pub(crate) fn new(recipes: Recipes<()>) -> Self {
        Self { recipes }
    }

    /// Answers a call of one of its methods.
    pub(super) async fn answer(&self, mut request: OneRequest<'_>) -> Result<Response, Status> {
        let recipes = self.recipes.on_behalf_of(request.caller.clone());
        match request.name() {
            "Campaign" => {
                let pb::CampaignRequest { name, lease, value } = request.decode()?;
                let (name, value) = retain(&mut request, name, value)?;
                let waited = recipes.wait_in_queue(Goal::Lead, name.clone(), lease, value);
                let QueuedKey { header, key, created, lease } = waited.await?;
                let leader = Some(pb::LeaderKey { name, key, rev: created, lease });
                request.respond(pb::CampaignResponse { header, leader })
            }
            "Proclaim" => {
                let pb::ProclaimRequest { leader, value } = request.decode()?;
                let header = recipes.proclaim(&queued_key(leader)?, value).await.map_err(plain)?;
                request.respond(pb::ProclaimResponse { header })
            }
            "Leader" => {
                let pb::LeaderRequest { name } = request.decode()?;
                let prefix = prefix(&name);
                tally::about(&prefix);
                let found = recipes.range(first_created(&prefix)).await.map_err(plain)?;
                let kv = found.kvs.into_iter().next();
                let kv = kv.ok_or_else(|| Status::unknown("election: no leader"))?;
                request.respond(pb::LeaderResponse { header: found.header, kv: Some(kv) })
            }
            "Observe" => {
                let pb::LeaderRequest { name } = request.decode()?;
                let (name, _no_value) = retain(&mut request, name, Bytes::new())?;
                let observer = Observer { recipes, prefix: prefix(&name), told: None };
                Ok(many_messages::respond(observer.leaders()))
            }
            "Resign" => {
                let pb::ResignRequest { leader } = request.decode()?;
                let queued = queued_key(leader)?;
                let resigned = recipes.delete_created(queued.key, queued.created);
                let header = resigned.await.map_err(plain)?.header;
                request.respond(pb::ResignResponse { header })
            }
            _ => Err(request.unknown()),
        }
    }
}

/// The key that a leader names in its request.
fn queued_key(leader: Option<pb::LeaderKey>) -> Result<QueuedKey, Status> {
    let leader = leader.ok_or_else(|| Status::unknown("\"leader\" field must be provided"))?;
    tally::about(&leader.key);
    Ok(QueuedKey { header: None, key: leader.key, created: leader.rev, lease: leader.lease })
}

/// Follows the leader of an election. It reads the leader again for each answer, so clients always get the latest one,
/// but may miss changes in between.
struct Observer {
    recipes: Recipes,
    prefix: Bytes,
    /// The revision at which the key in the last answer was modified.
    told: Option<i64>,
}

impl Observer {
    fn leaders(self) -> impl Stream<Item = Result<pb::LeaderResponse, Status>> {
        stream::unfold(self, |mut observer| async {
            let recipes = observer.recipes.clone();
            let next = tokio::select! {
                biased;
                next = observer.next() => next,
                status = recipes.given_up() => Err(status),
            };
            Some((next.map_err(plain), observer))
        })
    }

    async fn next(&mut self) -> Result<pb::LeaderResponse, Status> {
        loop {
            let found = self.recipes.range_in_time(&first_created(&self.prefix)).await?;
            let after = revision(found.header.as_ref()) + 1;
            let range = match found.kvs.into_iter().next() {
                Some(kv) if self.told != Some(kv.mod_revision) => {
                    self.told = Some(kv.mod_revision);
                    return Ok(pb::LeaderResponse { header: found.header, kv: Some(kv) });
                }
                // A copy, so that the leader's value is not kept during the wait.
                Some(kv) => KeyRange::Key(Bytes::copy_from_slice(&kv.key)),
                None => under(&self.prefix),
            };
            self.recipes.changed(range, after, false).await?;
        }
    }
}
