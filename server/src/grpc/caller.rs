//! The caller of a request. It is read from the call's headers, and passed to everything that the call does.

use std::sync::Arc;

use http::HeaderMap;
use kvd_member::{Caller, User, audit};
use tonic::{Request, Status};

use super::account::Account;
use super::{request_id, status};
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

    /// The same for a stream of a generated service.
    pub(crate) fn of<T>(request: &Request<T>) -> Result<Self, Status> {
        let credentials = request.extensions().get::<Arc<Credentials>>().cloned();
        let credentials =
            credentials.ok_or_else(|| Status::internal("kvd: a stream without credentials"))?;
        let account = request.extensions().get::<Arc<Account>>().cloned();
        let account =
            account.ok_or_else(|| Status::internal("kvd: a stream without an account"))?;
        Self::new(credentials, of(request)?, account, request.metadata().as_ref())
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

/// The caller of a request to a generated service.
pub(crate) fn of<T>(request: &Request<T>) -> Result<Caller, Status> {
    let caller = request.extensions().get::<Caller>().cloned();
    caller.ok_or_else(|| Status::internal("kvd: a call without a caller"))
}

/// The same for a write, with the id that the client gave it. Other requests ignore an id, even a malformed one.
pub(crate) fn of_write<T>(request: &Request<T>) -> Result<Caller, Status> {
    let mut caller = of(request)?;
    caller.request_id = request_id::of(request.metadata().as_ref())?;
    Ok(caller)
}

/// A request to another service on behalf of the same caller.
pub(crate) fn request<T>(caller: &Caller, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.extensions_mut().insert(caller.clone());
    request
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
