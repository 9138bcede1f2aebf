//! Calls the services that tonic generates. They get only messages that were admitted and unpacked here, because tonic
//! knows no budget, and reads only the first member of a gzip stream.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use http_body_util::BodyExt as _;
use kvd_member::budget::{Budgets, Share};
use kvd_member::error::Unavailable;
use kvd_net::Client;
use tonic::Status;
use tower::ServiceExt as _;

use super::call::{self, Call};
use super::messages::prefix;
use super::methods::Flag;
use super::status;

/// Answers a call. The service finds its caller, its claim and its account in the extensions of the request.
pub(crate) async fn answer(
    services: &Router,
    budgets: &Budgets,
    call: Call,
) -> Result<Response, Status> {
    let Call { method, caller, mut head, requests, claim, account } = call;
    let client = caller.client.clone();
    head.headers.remove("grpc-encoding");
    head.extensions.insert(caller);
    if let Some(claim) = &claim {
        head.extensions.insert(Arc::clone(claim));
    }
    if let Some(account) = account {
        head.extensions.insert(account);
    }
    let (body, _share) = match claim {
        Some(claim) if method.has_many_requests() => {
            let frames = call::messages(requests, claim).map_ok(framed).try_flatten();
            (Body::from_stream(frames), None)
        }
        // Its service counts what it keeps while it waits.
        Some(_) => {
            let (message, share) = requests.only().await?;
            (Body::from_stream(framed(share.attach(message))), None)
        }
        None => {
            let (message, share) = requests.only().await?;
            (Body::from_stream(framed(message)), Some(share))
        }
    };
    let Ok(response) = services.clone().oneshot(Request::from_parts(head, body)).await;
    match method.has(Flag::Lists) {
        true => covered(response, budgets, client.as_deref()).await,
        false => Ok(response),
    }
}

fn framed(message: Bytes) -> impl Stream<Item = Result<Bytes, Status>> {
    stream::iter([Ok(Bytes::copy_from_slice(&prefix(message.len() as u64))), Ok(message)])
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
