//! Reads the messages in a request's body: consecutive JSON objects.

use std::sync::Arc;

use axum::Error;
use axum::body::{Body, HttpBody as _};
use bytes::{Bytes, BytesMut};
use futures_util::stream;
use http::request::Parts;
use http_body_util::BodyExt;
use kvd_core::outcome::Rejection;
use kvd_member::budget::{Arrival, Share};
use kvd_member::fair::Flow;
use kvd_net::Client;
use prost_reflect::{MessageDescriptor, MethodDescriptor};
use tokio::time::Instant;
use tonic::Status;

use super::{body_bytes_max, call, json};
use crate::grpc::limits::SMALL_MESSAGE_BYTES;
use crate::grpc::request_message::{Intake, buffered};
use crate::grpc::status;

/// The messages of a body that is being read.
pub(super) struct Requests {
    kind: MessageDescriptor,
    body: Body,
    /// Bytes that were read, but not yet converted.
    buffer: BytesMut,
    /// Covers `buffer` while it is large.
    share: Share,
    /// Search for the end of the next object in `buffer`.
    scan: json::Scan,
    intake: Intake,
    client: Option<Arc<Client>>,
}

impl Requests {
    /// Reads the messages of a call from `body`.
    pub(super) fn new(method: &MethodDescriptor, head: &Parts, body: Body, intake: Intake) -> Self {
        let (buffer, share, scan) = (BytesMut::new(), Share::default(), json::Scan::default());
        let client = head.extensions.get().cloned();
        Self { kind: method.input(), body, buffer, share, scan, intake, client }
    }

    /// The next message, encoded and framed; `None` at the end.
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(end) = self.scan.end(&self.buffer) {
                return self.convert(end).await.map(Some);
            }
            let Some(frame) = self.body.frame().await else {
                return match self.buffer.trim_ascii().is_empty() {
                    true => Ok(None),
                    false => self.convert(self.buffer.len()).await.map(Some),
                };
            };
            let frame = frame.map_err(|error| Status::cancelled(error.to_string()))?;
            if let Ok(data) = frame.into_data() {
                self.make_room(self.buffer.len().saturating_add(data.len())).await?;
                self.buffer.extend_from_slice(&data);
            }
        }
    }

    /// Takes the memory for the whole message, once it is no longer small.
    async fn make_room(&mut self, length: usize) -> Result<(), Status> {
        let bytes_max = body_bytes_max(&self.intake);
        if length > bytes_max {
            return Err(Status::resource_exhausted("http: request body too large"));
        }
        if length > SMALL_MESSAGE_BYTES && self.share.bytes() == 0 {
            let rest = self.body.size_hint().upper().and_then(|rest| usize::try_from(rest).ok());
            let whole = rest.map_or(bytes_max, |rest| length.saturating_add(rest).min(bytes_max));
            let (budgets, bytes) = (&self.intake.budgets, whole as u64);
            let flow = Flow::of(None, self.client.as_deref());
            let buffered = length as u64 + buffered(self.client.as_deref(), whole - length);
            let deadline = Instant::now() + budgets.patience;
            let admitted = budgets.receive(Arrival { flow, buffered, deadline }, bytes);
            self.share = admitted.await.map_err(status::unavailable)?;
            self.share.wait_for(self.client.as_deref());
            self.buffer.reserve(whole - self.buffer.len());
        }
        Ok(())
    }

    /// Converts the message that ends here. The result keeps the share of its text.
    async fn convert(&mut self, end: usize) -> Result<Bytes, Status> {
        let weight = std::mem::take(&mut self.scan).weight;
        if self.intake.txn_parts_max.is_some_and(|max| weight / json::TXN_PART_WEIGHT > max) {
            return Err(status::rejected(Rejection::TooManyOperations));
        }
        let text = self.buffer.split_to(end);
        let convert = || call::framed(&json::read(&self.kind, &text)?);
        if end <= SMALL_MESSAGE_BYTES && !self.buffer.is_empty() {
            // Further messages arrived with this one, and need the share.
            return convert();
        }
        // The rest must not keep the memory of a large text.
        self.buffer = BytesMut::from(&self.buffer[..]);
        let mut share = std::mem::take(&mut self.share);
        share.wait_for(None);
        let message = match end <= SMALL_MESSAGE_BYTES {
            true => convert()?,
            false => self.intake.budgets.long_step(async { convert() }).await?,
        };
        share.shrink(message.len() as u64);
        Ok(share.attach(message))
    }

    /// The first message as the body of a call that takes only one. The rest is not read.
    pub(super) async fn into_first(mut self) -> Result<Body, Status> {
        Ok(Body::from(self.next().await?.map_or_else(|| call::framed(&[]), Ok)?))
    }

    /// All messages as the body of a call. The first one is converted before the call starts, so an error in it
    /// determines the HTTP status.
    pub(super) async fn into_all(mut self) -> Result<Body, Status> {
        let Some(first) = self.next().await? else { return Ok(Body::empty()) };
        let rest = stream::unfold(self, async |mut requests| {
            requests.next().await.map_err(Error::new).transpose().map(|frame| (frame, requests))
        });
        let first = stream::once(std::future::ready(Ok(first)));
        Ok(Body::from_stream(stream::StreamExt::chain(first, rest)))
    }
}
