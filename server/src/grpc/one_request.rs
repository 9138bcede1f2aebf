//! A call with one request, once that is read. Services decode it, and respond through it.

use std::sync::Arc;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http::HeaderMap;
use http::request::Parts;
use kvd_core::outcome::Rejection;
use kvd_member::Caller;
use kvd_member::budget::{Budgets, Share};
use kvd_member::error::Unavailable;
use prost::Message;
use tonic::Status;

use super::account::Account;
use super::call::{self, Call};
use super::methods::{Flag, Method};
use super::one_message::{self, OneMessage};
use super::retained::Claim;
use super::{request_id, status};

/// A call and its only request. The request keeps its share of the budget until it is released or dropped.
pub(crate) struct OneRequest<'a> {
    method: &'static Method,
    pub(crate) caller: Caller,
    pub(crate) head: Parts,
    pub(crate) message: Bytes,
    /// The memory of a lasting call.
    pub(crate) claim: Option<Arc<Claim>>,
    /// Charges a lasting call.
    pub(crate) account: Option<Arc<Account>>,
    budgets: &'a Budgets,
    share: Share,
}

impl<'a> OneRequest<'a> {
    /// Reads the request of a call.
    pub(crate) async fn read(call: Call, budgets: &'a Budgets) -> Result<Self, Status> {
        let Call { method, mut caller, head, requests, claim, account } = call;
        let (message, share, due) = requests.only().await?;
        caller.due = caller.due.and(Some(due));
        Ok(Self { method, caller, head, message, claim, account, budgets, share })
    }

    /// The method's name, without its service.
    pub(crate) fn name(&self) -> &'static str {
        self.method.id.name
    }

    /// The request. Its keys and values are slices of the message, not copies.
    pub(crate) fn decode<M: Message + Default>(&self) -> Result<M, Status> {
        call::decode(self.message.clone())
    }

    /// Gives the caller the id that the client gave this write. Other requests ignore an id, even a malformed one.
    pub(crate) fn take_id(&mut self) -> Result<(), Status> {
        self.caller.request_id = request_id::of(&self.head.headers)?;
        Ok(())
    }

    /// Frees the request and its share, before a wait that lasts as long as the client likes.
    pub(crate) fn release(&mut self) {
        (self.message, self.share) = Default::default();
    }

    /// The error for a method that has a row in the table of methods, but no code in its service.
    pub(crate) fn unknown(&self) -> Status {
        let (name, service) = (self.name(), self.method.id.service);
        Status::unimplemented(format!("unknown method {name} for service {service}"))
    }

    /// Responds with a message.
    pub(crate) fn respond(&self, message: impl Message) -> Result<Response, Status> {
        self.send(HeaderMap::new(), one_message::encode(&message), Share::default())
    }

    /// Responds with a message and its metadata. The share covers their memory until they are sent.
    pub(crate) fn respond_with(
        &self,
        (answer, share): (tonic::Response<impl Message>, Share),
    ) -> Result<Response, Status> {
        let (metadata, message, _extensions) = answer.into_parts();
        self.send(metadata.into_headers(), one_message::encode(&message), share)
    }

    fn send(
        &self,
        metadata: HeaderMap,
        message: Option<Bytes>,
        mut share: Share,
    ) -> Result<Response, Status> {
        let message = message.ok_or_else(|| status::rejected(Rejection::AnswerTooLarge))?;
        if self.method.has(Flag::Lists) {
            // The list is built already, so waiting for a share would save no memory.
            if share.bytes() < message.len() as u64 {
                let taken = self.budgets.answers.try_take(message.len() as u64);
                share = taken.ok_or_else(|| status::unavailable(Unavailable::TooManyRequests))?;
            }
            share.wait_for(self.caller.client.as_deref());
        }
        Ok(call::respond(metadata, Body::new(OneMessage::new(message).counted(share))))
    }
}
