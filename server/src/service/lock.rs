//! The Lock service.

use axum::response::Response;
use bytes::Bytes;
use kvd_proto::v3lockpb as pb;
use kvd_telemetry::accounts::tally;
use tonic::Status;

use super::recipe::{Goal, Recipes, retain};
use crate::grpc::one_request::OneRequest;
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

    /// Answers a call of one of its methods.
    pub(super) async fn answer(&self, mut request: OneRequest<'_>) -> Result<Response, Status> {
        let recipes = self.recipes.on_behalf_of(request.caller.clone());
        match request.name() {
            "Lock" => {
                let pb::LockRequest { name, lease } = request.decode()?;
                let (name, value) = retain(&mut request, name, Bytes::new())?;
                let held = recipes.wait_in_queue(Goal::Lock, name, lease, value).await?;
                request.respond(pb::LockResponse { header: held.header, key: held.key })
            }
            "Unlock" => {
                let pb::UnlockRequest { key } = request.decode()?;
                tally::about(&key);
                let deleted = recipes.delete(key).await.map_err(plain)?;
                request.respond(pb::UnlockResponse { header: deleted.header })
            }
            _ => Err(request.unknown()),
        }
    }
}
