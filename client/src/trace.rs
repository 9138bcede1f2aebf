//! Traces, which show where a request spent its time.

use std::time::{SystemTime, UNIX_EPOCH};

use kvd_proto::members::members_client::MembersClient;
use kvd_proto::members::{RevisionAtReply, RevisionAtRequest, StepsReply, StepsRequest};

use crate::client::{Call, Client};
use crate::error::Error;

impl Client {
    /// Returns how long a member took for each step of the requests with this trace ([`Client::traced`]). Use
    /// [`Client::at`] to ask each member. Only kvd's servers support this call.
    pub async fn steps(&self, trace_id: u128) -> Result<StepsReply, Error> {
        let request = StepsRequest { trace_id: trace_id.to_be_bytes().to_vec().into() };
        let send =
            |channel, request| async move { MembersClient::new(channel).steps(request).await };
        self.call(Call::reads("steps"), request, send).await
    }

    /// Returns the newest revision at a past time, as one member has noted it. Only kvd's servers support this call.
    pub async fn revision_at(&self, time: SystemTime) -> Result<RevisionAtReply, Error> {
        let time = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let send = |channel, request| async move {
            MembersClient::new(channel).revision_at(request).await
        };
        self.call(Call::reads("revision_at"), RevisionAtRequest { time }, send).await
    }
}
