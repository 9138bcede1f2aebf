//! The Watch service: passes requests to the node, and its messages to the client. The node decides which events a
//! watch gets.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::Stream;
use kvd_member::error::Unavailable;
use kvd_member::node::Node;
use kvd_member::shutdown::Shutdown;
use kvd_member::watch::{
    Create, INVALID_TOKEN, OLD_REVISION, TOO_MANY, WatchMessages, WatchStream,
};
use kvd_proto::etcdserverpb as pb;
use pb::watch_request::RequestUnion;
use tokio::task::AbortHandle;
use tonic::{Code, Request, Status, Streaming};

use crate::grpc::caller::StreamCaller;
use super::convert::watch as convert;
use super::leader_loss::{self, leader_lost};
use crate::grpc::retained::Claim;
use crate::grpc::status;
use crate::grpc::many_messages::Outgoing;
use crate::grpc::limits::GRPC_OVERHEAD_BYTES;

/// Serves Watch.
pub(crate) struct WatchService {
    node: Arc<Node>,
    shutdown: Shutdown,
}

impl WatchService {
    /// Serves Watch from this node.
    pub(crate) fn new(node: Arc<Node>, shutdown: Shutdown) -> Self {
        Self { node, shutdown }
    }

    /// Opens a stream.
    pub(crate) fn open(
        &self,
        request: Request<Streaming<pb::WatchRequest>>,
    ) -> Result<WatchResponses, Status> {
        let (caller, claim) = (StreamCaller::of(&request)?, Claim::of(&request)?);
        let wants_leader = leader_loss::is_wanted(request.metadata());
        let (stream, messages) = self.node.watch(&caller.anonymous).map_err(status::status)?;
        let failed = Arc::new(OnceLock::new());
        let client = Client {
            node: Arc::clone(&self.node),
            caller,
            claim,
            stream,
            failed: Arc::clone(&failed),
            wants_leader,
            shutdown: self.shutdown.clone(),
        };
        let driver = tokio::spawn(client.drive(request.into_inner())).abort_handle();
        let fragment_bytes = self.node.limits.request_bytes_max.saturating_add(GRPC_OVERHEAD_BYTES);
        let node = Arc::clone(&self.node);
        let parts = VecDeque::new();
        Ok(WatchResponses { node, messages, failed, parts, fragment_bytes, driver })
    }
}

/// The requests of one client's stream.
struct Client {
    node: Arc<Node>,
    caller: StreamCaller,
    claim: Arc<Claim>,
    stream: WatchStream,
    /// The reason why no more requests can be read.
    failed: Arc<OnceLock<Status>>,
    wants_leader: bool,
    shutdown: Shutdown,
}

impl Client {
    async fn drive(self, requests: Streaming<pb::WatchRequest>) {
        let leader_lost = async {
            if self.wants_leader {
                leader_lost(&self.node).await;
            } else {
                std::future::pending().await
            }
        };
        tokio::select! {
            () = self.serve(requests) => {}
            () = self.tick() => {}
            () = leader_lost => self.stream.end(Unavailable::NoLeader),
            () = self.node.moved() => self.stream.end(Unavailable::Moved),
            () = self.shutdown.begun() => self.stream.end(Unavailable::Stopped),
        }
    }

    /// Handles requests in order. Returns when a request cannot be read, or when the client cancels the stream. If the
    /// client only ends its requests, it still gets events: the JSON gateway relies on that.
    async fn serve(&self, mut requests: Streaming<pb::WatchRequest>) {
        loop {
            let handled = match requests.message().await {
                Ok(Some(request)) => self.handle(request).await,
                Ok(None) => std::future::pending().await,
                Err(status) => Err(status),
            };
            if let Err(status) = handled {
                let _first = self.failed.set(status);
                return self.stream.end(Unavailable::Stopped);
            }
            // Let other tasks run, even if the client has sent many requests at once.
            tokio::task::yield_now().await;
        }
    }

    async fn handle(&self, request: pb::WatchRequest) -> Result<(), Status> {
        match request.request_union {
            Some(RequestUnion::CreateRequest(request)) => match convert::create(request) {
                Ok(create) => self.create(create).await?,
                Err(reason) => self.stream.refuse(reason).await,
            },
            Some(RequestUnion::CancelRequest(request)) => {
                self.stream.cancel(convert::watch_id(request.watch_id)).await;
            }
            Some(RequestUnion::ProgressRequest(_)) => self.stream.progress().await,
            // As in etcd, an empty request is ignored.
            None => {}
        }
        // Gives back the memory of watches that were refused or have ended.
        self.claim.keep(self.stream.bytes())
    }

    /// Creates a watch, or refuses it on the stream: clients such as jetcd log in again only after such a response.
    /// Fails if this member cannot check the token now, so that the client goes to another one.
    async fn create(&self, create: Create) -> Result<(), Status> {
        let caller = match self.caller.next().await {
            Ok(caller) => caller,
            Err(status) => {
                let reason = match status.code() {
                    Code::Unauthenticated => INVALID_TOKEN,
                    Code::InvalidArgument => OLD_REVISION,
                    _ => return Err(status),
                };
                self.stream.refuse(reason).await;
                return Ok(());
            }
        };
        match self.claim.keep(self.stream.bytes() + create.interest.bytes()) {
            Ok(()) => self.stream.create_for(&caller, create).await,
            Err(_no_room) => self.stream.refuse(TOO_MANY).await,
        }
        Ok(())
    }

    /// Reports progress to watches without events at regular intervals. Never returns.
    async fn tick(&self) {
        let interval = self.node.limits.watch_progress_interval;
        let pause = interval + interval.mul_f64(self.stream.jitter() / 10.0);
        let mut ticks = tokio::time::interval(pause.max(Duration::from_millis(1)));
        ticks.tick().await;
        loop {
            ticks.tick().await;
            self.stream.tick();
        }
    }
}

/// The responses to one client's stream.
pub(crate) struct WatchResponses {
    node: Arc<Node>,
    messages: WatchMessages,
    failed: Arc<OnceLock<Status>>,
    /// The parts of a split response that have not been sent yet.
    parts: VecDeque<Outgoing>,
    /// A response of at least this many bytes is split, if the watch allows that.
    fragment_bytes: usize,
    driver: AbortHandle,
}

impl Stream for WatchResponses {
    type Item = Result<Outgoing, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        if let Some(part) = this.parts.pop_front() {
            return Poll::Ready(Some(Ok(part)));
        }
        let next = match ready!(Pin::new(&mut this.messages).poll_next(context)) {
            Some(Ok(message)) => {
                let header = this.node.header();
                this.parts = convert::responses(header, message, this.fragment_bytes);
                this.parts.pop_front().map(Ok)
            }
            Some(Err(reason)) => {
                let failed = this.failed.get().cloned();
                Some(Err(failed.unwrap_or_else(|| status::status(reason.into()))))
            }
            None => None,
        };
        Poll::Ready(next)
    }
}

impl Drop for WatchResponses {
    fn drop(&mut self) {
        self.driver.abort();
    }
}
