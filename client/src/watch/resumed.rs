//! Watches that survive the failure of a member. All watches of a client share one stream.
//!
//! If the stream ends, its endpoint is silent, or the client moves to another endpoint, a new stream is opened. Every
//! watch then resumes one revision after the last one that was delivered. A watch with a slow reader is taken off the
//! stream until its buffer has room: it delays no other watch, and loses nothing.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use kvd_proto::etcdserverpb::WatchCreateRequest;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout_at;
use tokio_stream::Stream;

use super::task::Task;
use crate::client::Client;
use crate::error::Error;
use crate::hub::{Order, Ready, Update, WatchEnd};
use crate::namespace::Namespace;

/// A watch that survives the failure of a member, as a [`Stream`]. Dropping it ends it.
///
/// The stream ends after [`Update::Resync`], and after an error, which means that the server refused to continue.
#[derive(Debug)]
pub struct Watch {
    updates: mpsc::Receiver<Result<Update, WatchEnd>>,
    orders: mpsc::Sender<Order>,
    created_at: i64,
    namespace: Namespace,
}

impl Client {
    /// Watches keys until the watch is dropped. Every revision is delivered once and in order, even if members fail.
    /// Returns when a server has created the watch.
    ///
    /// With `start_revision` 0, the watch starts at the next revision. The request's `watch_id` and `fragment` have no
    /// effect.
    pub async fn watch(&self, request: WatchCreateRequest) -> Result<Watch, Error> {
        let namespace = self.namespace().clone();
        let request = namespace.watch(WatchCreateRequest { fragment: false, ..request });
        loop {
            let (ready, made) = oneshot::channel();
            let orders = self.hub().orders(|queue| {
                // The hub serves the watches of all clones, so it uses the default timeout, not the one of this clone.
                let client = self.without_watches().with_timeout(self.options().request_timeout);
                tokio::spawn(Task::new(client, queue).run());
            });
            let order = Order::Watch { request: request.clone(), ready };
            let deadline = self.deadline();
            let late = |_| Error::Unavailable { last: "no watch was created in time".to_owned() };
            // A hub that was about to end accepts no more orders; the next hub does.
            let taken = timeout_at(deadline, orders.send(order)).await.map_err(late)?;
            if taken.is_ok()
                && let Ok(made) = timeout_at(deadline, made).await.map_err(late)?
            {
                let Ready { updates, created_at } = made?;
                return Ok(Watch { updates, orders, created_at, namespace });
            }
        }
    }
}

impl Watch {
    /// The next update; `None` after the last.
    pub async fn next(&mut self) -> Option<Result<Update, WatchEnd>> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// The server's revision when it created the watch. Unless the request named an earlier start, changes up to this
    /// revision are not reported.
    #[must_use]
    pub fn created_at(&self) -> i64 {
        self.created_at
    }

    /// Asks the server for its progress. [`Update::Progress`] follows soon, unless another update arrives first.
    pub fn request_progress(&self) {
        // Does not wait, because the caller would not read updates meanwhile. If the queue is full, an order in it may
        // serve the same purpose.
        let _taken = self.orders.try_send(Order::Progress);
    }
}

impl Stream for Watch {
    type Item = Result<Update, WatchEnd>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut update = ready!(self.updates.poll_recv(cx));
        if let Some(Ok(Update::Events { events, .. })) = &mut update {
            self.namespace.happened(events);
        }
        Poll::Ready(update)
    }
}
