//! The Election service.

use std::pin::Pin;

use bytes::Bytes;
use futures_util::{Stream, stream};
use kvd_core::range::KeyRange;
use kvd_proto::v3electionpb as pb;
use kvd_proto::v3electionpb::election_server::Election;
use kvd_telemetry::accounts::tally;
use tonic::{Request, Response, Status};

use super::recipe::{Goal, QueuedKey, Recipes, first_created, prefix, retain, revision, under};
use crate::grpc::caller;
use crate::grpc::retained::Claim;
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
}

/// The key that a leader names in its request.
fn queued_key(leader: Option<pb::LeaderKey>) -> Result<QueuedKey, Status> {
    let leader = leader.ok_or_else(|| Status::unknown("\"leader\" field must be provided"))?;
    tally::about(&leader.key);
    Ok(QueuedKey { header: None, key: leader.key, created: leader.rev, lease: leader.lease })
}

#[tonic::async_trait]
impl Election for ElectionService {
    async fn campaign(
        &self,
        request: Request<pb::CampaignRequest>,
    ) -> Result<Response<pb::CampaignResponse>, Status> {
        let recipes = self.recipes.on_behalf_of(caller::of(&request)?);
        let claim = Claim::of(&request)?;
        let pb::CampaignRequest { name, lease, value } = request.into_inner();
        tally::about(&prefix(&name));
        let (name, value) = retain(&claim, name, value)?;
        let waited = recipes.wait_in_queue(Goal::Lead, name.clone(), lease, value);
        let QueuedKey { header, key, created, lease } = waited.await?;
        let leader = Some(pb::LeaderKey { name, key, rev: created, lease });
        Ok(Response::new(pb::CampaignResponse { header, leader }))
    }

    async fn proclaim(
        &self,
        request: Request<pb::ProclaimRequest>,
    ) -> Result<Response<pb::ProclaimResponse>, Status> {
        let recipes = self.recipes.on_behalf_of(caller::of(&request)?);
        let pb::ProclaimRequest { leader, value } = request.into_inner();
        let header = recipes.proclaim(&queued_key(leader)?, value).await.map_err(plain)?;
        Ok(Response::new(pb::ProclaimResponse { header }))
    }

    async fn leader(
        &self,
        request: Request<pb::LeaderRequest>,
    ) -> Result<Response<pb::LeaderResponse>, Status> {
        let recipes = self.recipes.on_behalf_of(caller::of(&request)?);
        let prefix = prefix(&request.into_inner().name);
        tally::about(&prefix);
        let first = first_created(&prefix);
        let found = recipes.range(first).await.map_err(plain)?;
        match found.kvs.into_iter().next() {
            Some(kv) => {
                Ok(Response::new(pb::LeaderResponse { header: found.header, kv: Some(kv) }))
            }
            None => Err(Status::unknown("election: no leader")),
        }
    }

    type ObserveStream = Pin<Box<dyn Stream<Item = Result<pb::LeaderResponse, Status>> + Send>>;

    async fn observe(
        &self,
        request: Request<pb::LeaderRequest>,
    ) -> Result<Response<Self::ObserveStream>, Status> {
        let recipes = self.recipes.on_behalf_of(caller::of(&request)?);
        let claim = Claim::of(&request)?;
        let (name, _no_value) = retain(&claim, request.into_inner().name, Bytes::new())?;
        let prefix = prefix(&name);
        tally::about(&prefix);
        let observer = Observer { recipes, prefix, told: None };
        let leaders = stream::unfold(Some(observer), |observer| async {
            let mut observer = observer?;
            let recipes = observer.recipes.clone();
            let next = tokio::select! {
                biased;
                next = observer.next() => next,
                status = recipes.given_up() => Err(status),
            };
            match next {
                Ok(leader) => Some((Ok(leader), Some(observer))),
                Err(status) => Some((Err(plain(status)), None)),
            }
        });
        Ok(Response::new(Box::pin(leaders)))
    }

    async fn resign(
        &self,
        request: Request<pb::ResignRequest>,
    ) -> Result<Response<pb::ResignResponse>, Status> {
        let recipes = self.recipes.on_behalf_of(caller::of(&request)?);
        let queued = queued_key(request.into_inner().leader)?;
        let resigned = recipes.delete_created(queued.key, queued.created);
        let header = resigned.await.map_err(plain)?.header;
        Ok(Response::new(pb::ResignResponse { header }))
    }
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
