//! The Lock service.

use bytes::Bytes;
use kvd_proto::v3lockpb as pb;
use kvd_proto::v3lockpb::lock_server::Lock;
use kvd_telemetry::accounts::tally;
use tonic::{Request, Response, Status};

use super::recipe::{Goal, Recipes, prefix, retain};
use crate::grpc::caller;
use crate::grpc::retained::Claim;
use crate::grpc::status::plain;

/// Serves Lock.
pub(crate) struct LockService {
    recipes: Recipes<()>,
}

impl LockService {
    /// Serves Lock with these recipes.
    pub(crate) fn new(recipes: Recipes<()>) -> Self {
        Self { recipes }
    }
}

#[tonic::async_trait]
impl Lock for LockService {
    async fn lock(
        &self,
        request: Request<pb::LockRequest>,
    ) -> Result<Response<pb::LockResponse>, Status> {
        let recipes = self.recipes.on_behalf_of(caller::of(&request)?);
        let claim = Claim::of(&request)?;
        let pb::LockRequest { name, lease } = request.into_inner();
        tally::about(&prefix(&name));
        let (name, value) = retain(&claim, name, Bytes::new())?;
        let held = recipes.wait_in_queue(Goal::Lock, name, lease, value).await?;
        Ok(Response::new(pb::LockResponse { header: held.header, key: held.key }))
    }

    async fn unlock(
        &self,
        request: Request<pb::UnlockRequest>,
    ) -> Result<Response<pb::UnlockResponse>, Status> {
        let recipes = self.recipes.on_behalf_of(caller::of(&request)?);
        tally::about(&request.get_ref().key);
        let deleted = recipes.delete(request.into_inner().key).await.map_err(plain)?;
        Ok(Response::new(pb::UnlockResponse { header: deleted.header }))
    }
}
