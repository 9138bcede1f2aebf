//! The caller of a request. It is read once from the call's headers, and passed to everything that the call does.

use std::sync::Arc;

use http::HeaderMap;
use kvd_member::{Caller, Client, User};
use kvd_telemetry::traces::Span;
use tonic::{Request, Status};

use super::{deadline, request_id};

/// The caller of a call, with what its headers say, except for the user.
pub(super) fn read(
    call: &'static str,
    client: Option<Arc<Client>>,
    headers: &HeaderMap,
    span: Option<&Span>,
) -> Caller {
    let (trace, deadline) = (span.map(Span::trace), deadline::of(headers));
    Caller { user: User::Anonymous, call, client, request_id: None, trace, deadline }
}

/// The caller of a request. `layers` stores it there for every call.
pub(super) fn of<T>(request: &Request<T>) -> Result<Caller, Status> {
    let caller = request.extensions().get::<Caller>().cloned();
    caller.ok_or_else(|| Status::internal("kvd: a call without a caller"))
}

/// The same for a write, with the id that the client gave it. Other requests ignore an id, even a malformed one.
pub(super) fn of_write<T>(request: &Request<T>) -> Result<Caller, Status> {
    let request_id = request_id::of(request.metadata().as_ref())?;
    Ok(Caller { request_id, ..of(request)? })
}

/// A request to another service on behalf of the same caller.
pub(super) fn request<T>(caller: &Caller, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.extensions_mut().insert(caller.clone());
    request
}
