//! The Watch service: passes requests to the node, and its messages to the client. The node decides which events a
//! watch gets.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use futures_util::stream::{BoxStream, Stream, StreamExt as _, TryStreamExt as _};
use http::HeaderMap;
use kvd_member::error::Unavailable;
use kvd_member::node::Node;
use kvd_member::watch::{
    Create, INVALID_TOKEN, OLD_REVISION, TOO_MANY, WatchMessages, WatchStream,
};
use kvd_net::shutdown::Shutdown;
use kvd_proto::etcdserverpb as pb;
use kvd_telemetry::ledger::Prefix;
use pb::watch_request::RequestUnion;
use prost::Message as _;
use tokio::task::AbortHandle;
use tonic::{Code, Status};

use super::convert::watch as convert;
use super::watch_account::{Requested, WatchAccount};
use crate::credentials::Credentials;
use crate::grpc::call::{self, Call, decode, respond};
use crate::grpc::caller::{StreamCaller, wants_leader};
use crate::grpc::limits::GRPC_OVERHEAD_BYTES;
use crate::grpc::many_messages::{ManyMessages, Outgoing};
use crate::grpc::retained::Claim;
use crate::grpc::status;

/// Serves Watch.
pub(super) struct WatchService {
    node: Arc<Node>,
    credentials: Arc<Credentials>,
    shutdown: Shutdown,
}

impl WatchService {
    /// Serves Watch from this node.
    pub(super) fn new(node: Arc<Node>, credentials: Arc<Credentials>, shutdown: Shutdown) -> Self {
        Self { node, credentials, shutdown }
    }

    /// Answers a call of its only method: opens a stream.
    pub(super) fn answer(&self, call: Call) -> Result<Response, Status> {
        let Call { caller, head, requests, claim, account, .. } = call;
        let (claim, account) = claim.zip(account).expect("a stream is a lasting call");
        let requests = call::messages(requests, Arc::clone(&claim)).map(|message| decode(message?));
        let caller = StreamCaller::new(
            Arc::clone(&self.credentials),
            caller,
            Arc::clone(&account),
            &head.headers,
        )?;
        let (stream, messages) =
            self.node.door().watch(&caller.anonymous).map_err(status::status)?;
        let failed = Arc::new(OnceLock::new());
        let requested = Requested::default();
        let client = Client {
            node: Arc::clone(&self.node),
            caller,
            claim,
            stream,
            requested: requested.clone(),
            failed: Arc::clone(&failed),
            wants_leader: wants_leader(&head.headers),
            shutdown: self.shutdown.clone(),
        };
        let driver = tokio::spawn(client.drive(requests.boxed())).abort_handle();
        let fragment_bytes =
            self.node.limits().request_bytes_max.saturating_add(GRPC_OVERHEAD_BYTES);
        let node = Arc::clone(&self.node);
        let parts = VecDeque::new();
        let account = WatchAccount::new(account, requested);
        let responses =
            WatchResponses { node, messages, account, failed, parts, fragment_bytes, driver };
        Ok(respond(HeaderMap::new(), Body::new(ManyMessages::new(responses))))
    }
}

type Requests = BoxStream<'static, Result<pb::WatchRequest, Status>>;

/// The requests of one client's stream.
struct Client {
    node: Arc<Node>,
    caller: StreamCaller,
    claim: Arc<Claim>,
    stream: WatchStream,
    requested: Requested,
    /// The reason why no more requests can be read.
    failed: Arc<OnceLock<Status>>,
    wants_leader: bool,
    shutdown: Shutdown,
}

impl Client {
    async fn drive(self, requests: Requests) {
        let leader_lost = async {
            if self.wants_leader {
                self.node.door().leader_lost().await;
            } else {
                std::future::pending().await
            }
        };
        tokio::select! {
            () = self.serve(requests) => {}
            () = self.tick() => {}
            () = leader_lost => self.stream.end(Unavailable::NoLeader),
            () = self.node.door().moved() => self.stream.end(Unavailable::Moved),
            cause = self.node.door().gives_up() => self.stream.end(Unavailable::Sick(cause)),
            () = self.shutdown.begun() => self.stream.end(Unavailable::Stopped),
        }
    }

    /// Handles requests in order. Returns when a request cannot be read. If the client only ends or cancels its
    /// requests, it still gets events: the JSON gateway relies on that.
    async fn serve(&self, mut requests: Requests) {
        loop {
            let handled = match requests.try_next().await {
                Ok(Some(request)) => self.handle(request).await,
                Err(status) if status.code() != Code::Cancelled => Err(status),
                Ok(None) | Err(_) => std::future::pending().await,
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
        let (bytes, mut prefix) = (request.encoded_len(), None);
        match request.request_union {
            Some(RequestUnion::CreateRequest(request)) => {
                self.requested.push(*prefix.insert(Prefix::of(&request.key)));
                match convert::create(request) {
                    Ok(create) => self.create(create).await?,
                    Err(reason) => self.stream.refuse(reason).await,
                }
            }
            Some(RequestUnion::CancelRequest(request)) => {
                self.stream.cancel(convert::watch_id(request.watch_id)).await;
            }
            Some(RequestUnion::ProgressRequest(_)) => self.stream.progress().await,
            // As in etcd, an empty request is ignored.
            None => {}
        }
        // Only now is its user known.
        self.caller.account.requested(prefix.as_ref(), bytes);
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
        let interval = self.node.limits().watch_progress_interval;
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
struct WatchResponses {
    node: Arc<Node>,
    messages: WatchMessages,
    account: WatchAccount,
    failed: Arc<OnceLock<Status>>,
    /// The parts of a split response that have not been sent yet.
    parts: VecDeque<Outgoing<pb::WatchResponse>>,
    /// A response of at least this many bytes is split, if the watch allows that.
    fragment_bytes: usize,
    driver: AbortHandle,
}

impl Stream for WatchResponses {
    type Item = Result<Outgoing<pb::WatchResponse>, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        if let Some(part) = this.parts.pop_front() {
            return Poll::Ready(Some(Ok(part)));
        }
        let Poll::Ready(next) = Pin::new(&mut this.messages).poll_next(context) else {
            this.account.flush();
            return Poll::Pending;
        };
        let next = match next {
            Some(Ok(message)) => {
                this.account.note(&message);
                let header = this.node.header();
                this.parts = convert::responses(header, message, this.fragment_bytes);
                this.account.sent(
                    this.parts.iter().flat_map(|part| &part.head).map(|it| it.encoded_len()).sum(),
                );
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
