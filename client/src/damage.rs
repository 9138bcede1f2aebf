//! Values that a member cannot read.

use kvd_proto::members::members_client::MembersClient;
use kvd_proto::members::{DamageReply, DamageRequest};

use crate::client::{Call, Client};
use crate::error::Error;

impl Client {
    /// Returns the values that are damaged on one member without a known copy, and those that are lost. Use
    /// [`Client::at`] to choose the member. Only kvd's servers support this call.
    ///
    /// With `give_up`, the damaged values are declared lost, although a member that does not respond may have a copy.
    pub async fn damage(&self, give_up: bool) -> Result<DamageReply, Error> {
        let send =
            |channel, request| async move { MembersClient::new(channel).damage(request).await };
        self.call(Call::reads("damage"), DamageRequest { give_up }, send).await
    }
}
