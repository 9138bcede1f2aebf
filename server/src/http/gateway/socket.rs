//! Calls over a WebSocket, for web pages: each WebSocket message from the client is a message of the call, and each
//! answer is sent as one WebSocket message with the content of a line.

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::{Body, BodyDataStream};
use axum::extract::ws::{Message, WebSocket};
use axum::response::Response;
use bytes::Bytes;
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt, StreamExt};
use kvd_core::outcome::Rejection;
use kvd_member::budget::{Budgets, Share};
use kvd_member::error::Unavailable;
use kvd_net::Client;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::error;
use crate::grpc::status;

/// Bytes of a client's message. The library reads a message whole before a budget can count it.
pub(super) const MESSAGE_BYTES_MAX: usize = 128 << 10;

/// Open WebSockets of unary calls whose messages may be as large as those over HTTP. Further ones have
/// [`MESSAGE_BYTES_MAX`].
pub(super) const LARGE_SOCKETS_MAX: usize = 8;

/// Bytes that each WebSocket allocates for reading.
pub(super) const READ_BYTES: usize = 8 << 10;

/// Passes the client's messages to `call` as a body and sends back the answers, until either side ends.
pub(super) async fn serve<F: Future<Output = Response>>(
    socket: WebSocket,
    budgets: &Budgets,
    client: Arc<Client>,
    call: impl FnOnce(Body) -> F,
) {
    let (answers, messages) = socket.split();
    let (lines, body) = mpsc::channel(1);
    let body = ReceiverStream::new(body).map(Ok::<_, Infallible>);
    tokio::select! {
        () = answer(answers, budgets, &client, call(Body::from_stream(body))) => {}
        () = client.connection.hangup.begun() => {}
        // A WebSocket cannot be closed in one direction only: after the client closes it, no answer can be sent, so the
        // call ends.
        () = read(messages, lines) => {}
    }
}

async fn answer(
    mut answers: SplitSink<WebSocket, Message>,
    budgets: &Budgets,
    client: &Client,
    call: impl Future<Output = Response>,
) {
    let mut chunks = call.await.into_body().into_data_stream();
    // The library keeps a buffer for the largest message until the socket is closed.
    let mut share = Share::default();
    while let Some(line) = next_line(&mut chunks, budgets, &mut share).await.transpose() {
        let failed = line.is_err();
        let line = line.unwrap_or_else(|status| error(&status));
        share.wait_for(Some(client));
        if answers.send(Message::Text(line.into())).await.is_err() {
            return;
        }
        if share.bytes() <= LINE_COPIES * MESSAGE_BYTES_MAX as u64 {
            share = Share::default();
        }
        if failed {
            break;
        }
    }
    // Fails if the client has already disconnected.
    let _gone = answers.close().await;
}

/// Copies of a line that its share covers: the library's, and ours with room to grow.
const LINE_COPIES: u64 = 3;

/// Joins chunks to the next line, because a WebSocket's message is sent whole; `None` at the end.
async fn next_line(
    chunks: &mut BodyDataStream,
    budgets: &Budgets,
    share: &mut Share,
) -> Result<Option<String>, Status> {
    // The call may have been a write, so the error must not look like its refusal.
    let lost = |cause: Status| {
        Status::unknown(format!(
            "kvd: the call was made, but its answer is lost: {}",
            cause.message()
        ))
    };
    let mut line = Vec::new();
    while !line.ends_with(b"\n")
        && let Some(chunk) = chunks.next().await
    {
        line.extend_from_slice(
            &chunk.map_err(|error| lost(Status::from_error(error.into_inner())))?,
        );
        let bytes = LINE_COPIES * line.len() as u64;
        if bytes > budgets.answer_bytes_max() {
            return Err(lost(status::rejected(Rejection::AnswerTooLarge)));
        }
        if bytes > share.bytes().max(LINE_COPIES * READ_BYTES as u64) {
            *share = Share::default();
            let more = budgets.answers.try_take(bytes);
            *share = more.ok_or_else(|| lost(status::unavailable(Unavailable::TooManyRequests)))?;
        }
    }
    Ok((!line.is_empty()).then(|| String::from_utf8_lossy(line.trim_ascii_end()).into_owned()))
}

/// Reads until the socket is closed, even if the call takes no more messages, because only a read reports the close.
async fn read(mut messages: SplitStream<WebSocket>, lines: mpsc::Sender<Bytes>) {
    while let Some(Ok(message)) = messages.next().await {
        let line = match message {
            Message::Text(text) => Bytes::from(text),
            Message::Binary(bytes) => bytes,
            // The library answers these. After a close message the stream ends.
            Message::Ping(_) | Message::Pong(_) | Message::Close(_) => continue,
        };
        let _unwanted = lines.send(line).await;
    }
}
