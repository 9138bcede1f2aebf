//! The caller of a request. It is read from the call's headers, and passed to everything that the call does.

use std::sync::Arc;

use http::HeaderMap;
use kvd_member::{Caller, User, audit};
use tonic::Status;

use super::account::Account;
use super::status;
use crate::credentials::{Credentials, Proof, Unidentified};

/// The caller of a stream of requests. As in etcd, each request checks the stream's token again, which also extends
/// the life of a simple token.
pub(crate) struct StreamCaller {
    /// The caller without a user.
    pub(crate) anonymous: Caller,
    /// Charges the user that was identified last.
    pub(crate) account: Arc<Account>,
    credentials: Arc<Credentials>,
    proof: Proof,
}

impl StreamCaller {
    /// The caller of a stream that is being opened.
    pub(crate) fn new(
        credentials: Arc<Credentials>,
        anonymous: Caller,
        account: Arc<Account>,
        headers: &HeaderMap,
    ) -> Result<Self, Status> {
        let proof = credentials.proof(headers, anonymous.client.as_deref());
        let proof = proof.map_err(|reason| refused(&anonymous, reason))?;
        Ok(Self { anonymous, account, credentials, proof })
    }

    /// The caller of the next request.
    pub(crate) async fn next(&self) -> Result<Caller, Status> {
        let user = self.credentials.identify(&self.proof).await;
        let user = user.map_err(|reason| refused(&self.anonymous, reason))?;
        self.account.identified(&user);
        let mut caller = self.anonymous.clone();
        caller.user = user;
        Ok(caller)
    }
}

/// The user of a call with one request.
pub(super) async fn identify(
    credentials: &Credentials,
    caller: &Caller,
    headers: &HeaderMap,
) -> Result<User, Status> {
    let refused = |reason| refused(caller, reason);
    let proof = credentials.proof(headers, caller.client.as_deref()).map_err(refused)?;
    credentials.identify(&proof).await.map_err(refused)
}

fn refused(caller: &Caller, reason: Unidentified) -> Status {
    audit::note(caller, "", &reason.to_string());
    status::unidentified(reason)
}

/// Whether the caller wants its call to fail, or its stream to end, if this member has no leader.
pub(crate) fn wants_leader(headers: &HeaderMap) -> bool {
    headers.get("hasleader").is_some_and(|value| value.as_bytes() == b"true")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_true_is_a_wish() {
        let mut metadata = HeaderMap::new();
        assert!(!wants_leader(&metadata));
        metadata.insert("hasleader", "false".parse().unwrap());
        assert!(!wants_leader(&metadata));
        metadata.insert("hasleader", "true".parse().unwrap());
        assert!(wants_leader(&metadata));
    }
}
