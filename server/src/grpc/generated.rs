//! Calls the services that tonic generates. They get only messages that were admitted and unpacked here, because tonic
//! knows no budget, and reads only the first member of a gzip stream.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http::request::Parts;
use http_body::Body as HttpBody;
use http_body_util::BodyExt as _;
use kvd_member::budget::{Budgets, Share};
use kvd_member::error::Unavailable;
use kvd_member::{Caller, Client};
use kvd_telemetry::metrics::GrpcMethod;
use tonic::Status;
use tower::ServiceExt as _;

use super::limits::SMALL_MESSAGE_BYTES;
use super::messages::prefix;
use super::methods::has_many_requests;
use super::request_message::Incoming;
use super::retained::Claim;
use super::status;

/// Methods that change nothing, and whose answers grow with the state.
const LISTS: [&str; 6] =
    ["LeaseTimeToLive", "LeaseLeases", "UserList", "UserGet", "RoleList", "RoleGet"];

/// Answers a call.
pub(super) async fn answer<B>(
    services: &Router,
    budgets: &Budgets,
    method: &GrpcMethod,
    caller: Caller,
    mut head: Parts,
    incoming: Incoming<B>,
) -> Result<Response, Status>
where
    B: HttpBody<Data = Bytes, Error = axum::Error> + Unpin + Send + 'static,
{
    let client = caller.client.clone();
    head.extensions.insert(caller);
    head.headers.remove("grpc-encoding");
    let claim = head.extensions.get::<Arc<Claim>>().cloned();
    let (body, _share) = match claim {
        Some(claim) if has_many_requests(method) => (messages(incoming, claim), None),
        // Its service counts what it keeps while it waits.
        Some(_) => {
            let (message, share) = incoming.only().await?;
            (Body::from_stream(stream::iter(framed(share.attach(message)))), None)
        }
        None => {
            let (message, share) = incoming.only().await?;
            (Body::from_stream(stream::iter(framed(message))), Some(share))
        }
    };
    let Ok(response) = services.clone().oneshot(Request::from_parts(head, body)).await;
    match LISTS.contains(&method.name) {
        true => covered(response, budgets, client.as_deref()).await,
        false => Ok(response),
    }
}

fn framed(message: Bytes) -> [Result<Bytes, Status>; 2] {
    [Ok(Bytes::copy_from_slice(&prefix(message.len() as u64))), Ok(message)]
}

/// The messages of a stream. Each keeps its share until the service has taken it.
fn messages<B>(incoming: Incoming<B>, claim: Arc<Claim>) -> Body
where
    B: HttpBody<Data = Bytes, Error = axum::Error> + Unpin + Send + 'static,
{
    let messages = stream::try_unfold(incoming, |mut incoming| async move {
        Ok::<_, Status>(incoming.next().await?.map(|next| (next, incoming)))
    });
    // tonic keeps a buffer for the largest message as long as it has this body, even after the client's last message.
    let mut largest = (SMALL_MESSAGE_BYTES, None);
    let frames = messages.map(move |next| {
        let (message, share) = next?;
        if message.len() > largest.0 {
            largest = (message.len(), Some(claim.another(message.len())?));
        }
        Ok::<_, Status>(stream::iter(framed(share.attach(message))))
    });
    Body::from_stream(frames.try_flatten())
}

/// Counts an answer that is built already against the budget, unless its service has taken a share for it; or
/// refuses the call.
async fn covered(
    response: Response,
    budgets: &Budgets,
    client: Option<&Client>,
) -> Result<Response, Status> {
    let (mut head, mut body) = response.into_parts();
    let taken = head.extensions.remove::<Arc<Share>>().and_then(Arc::into_inner);
    let Some(Ok(mut first)) = body.frame().await else {
        return Ok(Response::from_parts(head, body));
    };
    if let Some(message) = first.data_mut() {
        let bytes = message.len() as u64;
        let share =
            taken.filter(|it| it.bytes() >= bytes).or_else(|| budgets.answers.try_take(bytes));
        let mut share = share.ok_or_else(|| status::unavailable(Unavailable::TooManyRequests))?;
        share.wait_for(client);
        *message = share.attach(std::mem::take(message));
    }
    let frames = stream::iter([Ok(first)]).chain(http_body_util::BodyStream::new(body));
    Ok(Response::from_parts(head, Body::new(http_body_util::StreamBody::new(frames))))
}
