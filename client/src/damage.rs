//! Values that a member cannot read.

use kvd_proto::members::members_client::MembersClient;
use kvd_proto::members::{DamageReply, DamageRequest};

use crate::client::{Call, Client};
use crate::error::Error;

impl Client {
    /// Returns up to 1,000 values that are damaged on one member without a known copy, and all that are lost. Use
    /// [`Client::at`] to choose the member. Only kvd's servers support this call.
    ///
    /// With `give_up`, the damaged values are declared lost, although a member that does not respond may have a copy.
    pub async fn damage(&self, give_up: bool) -> Result<DamageReply, Error> {
        let mut all = self.damage_from(give_up, 0).await?;
        while let Some(last) = all.lost.last().map(|it| it.revision) {
            let more = self.damage_from(false, last.saturating_add(1)).await?.lost;
            // A member of 0.3.0 sends the first ones again.
            if more.first().is_none_or(|it| it.revision <= last) {
                break;
            }
            all.lost.extend(more);
        }
        Ok(all)
    }

    async fn damage_from(&self, give_up: bool, revision: i64) -> Result<DamageReply, Error> {
        let send = |channel, mut request: tonic::Request<DamageRequest>| async move {
            request.metadata_mut().insert("kvd-lost-from", revision.into());
            MembersClient::new(channel).damage(request).await
        };
        self.call(Call::reads("damage"), DamageRequest { give_up }, send).await
    }
}
