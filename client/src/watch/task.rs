//! The task that serves all watches of a client, on one stream after the other.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use kvd_proto::etcdserverpb::watch_request::RequestUnion;
use kvd_proto::etcdserverpb::{
    WatchCancelRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep, sleep_until};
use tonic::Code;

use super::follow::{Follow, News};
use super::stream::{WatchAnswer, WatchStream};
use crate::balance::{Failing, Id};
use crate::client::Client;
use crate::error::Error;
use crate::etcd_error::EtcdError;
use crate::hub::{Order, Ready, Update, WatchEnd};

/// Maximum number of unread updates of one watch. Beyond it, the watch is taken off the stream.
const UPDATES_MAX: usize = 64;
/// Maximum number of watches of one client. etcd's servers set no limit, but their memory does.
const WATCHES_MAX: usize = 100_000;
/// If a stream has been quiet for this long, the task requests progress and checks that the endpoint is alive. Dropped
/// watches are cleaned up at the same interval.
const QUIET: Duration = Duration::from_secs(2);
/// The id that stands for all watches of a stream.
const EVERY_WATCH: i64 = -1;
/// Pause between two attempts to open a stream.
const REOPEN: Duration = Duration::from_millis(50);

/// One watch in the task.
#[derive(Debug)]
struct Entry {
    follow: Follow,
    updates: mpsc::Sender<Result<Update, WatchEnd>>,
    /// The caller that waits for the watch to be created.
    asker: Option<Asker>,
    /// The watch's id on the stream, while it has one.
    on_stream: Option<i64>,
    /// Its reader is slow: the watch is on no stream until there is room.
    waits_for_room: bool,
}

/// A caller that waits for a watch to be created, and the channel end that it will get.
#[derive(Debug)]
struct Asker {
    ready: oneshot::Sender<Result<Ready, Error>>,
    updates: mpsc::Receiver<Result<Update, WatchEnd>>,
}

impl Asker {
    fn tell(self, created_at: i64) {
        let _gone = self.ready.send(Ok(Ready { updates: self.updates, created_at }));
    }
}

/// The result of delivering a response.
enum Handed {
    On,
    /// There was no room; the response is delivered again on a later stream.
    Full,
    /// The reader is gone.
    Gone,
}

/// Serves all watches of a client, one stream after the other.
pub(super) struct Task {
    client: Client,
    queue: mpsc::Receiver<Order>,
    watches: BTreeMap<u64, Entry>,
    next_key: u64,
    /// Watches with slow readers, until there is room.
    full: JoinSet<u64>,
}

/// State that belongs to one stream.
#[derive(Default)]
struct OnStream {
    /// Requests to send.
    to_send: VecDeque<RequestUnion>,
    /// Watches whose creation is not answered yet, in the order of their requests.
    asked: VecDeque<u64>,
    by_id: BTreeMap<i64, u64>,
    /// A progress request waits to be sent.
    asks_for_progress: bool,
}

impl Task {
    pub(super) fn new(client: Client, queue: mpsc::Receiver<Order>) -> Self {
        Self { client, queue, watches: BTreeMap::new(), next_key: 0, full: JoinSet::new() }
    }

    pub(super) async fn run(mut self) {
        let mut current = self.client.balance().current();
        loop {
            while self.watches.is_empty() {
                // No watch is left; the next caller starts another task.
                if self.queue.is_empty() {
                    self.queue.close();
                }
                let Some(order) = self.queue.recv().await else { return };
                self.take(order);
            }
            let Some((&first, entry)) =
                self.watches.iter().find(|(_, entry)| !entry.waits_for_room)
            else {
                tokio::select! {
                    Some(Ok(key)) = self.full.join_next() => self.has_room(key),
                    Some(order) = self.queue.recv() => drop(self.take(order)),
                    () = sleep(QUIET) => drop(self.forget_dropped()),
                }
                continue;
            };
            match self.client.watch_stream(entry.follow.request()).await {
                Ok(stream) => {
                    current.mark_unchanged();
                    self.serve(stream, first, &mut current).await;
                    self.watches.values_mut().for_each(Entry::leave_stream);
                }
                // Users or roles changed after each login, or the member is too busy for a login now.
                Err(
                    Error::Etcd(EtcdError::AuthOldRevision)
                    | Error::Refused { code: Code::ResourceExhausted, .. },
                ) if entry.asker.is_none() => sleep(REOPEN).await,
                Err(Error::Etcd(error)) => self.end(first, WatchEnd::Refused(error.to_string())),
                Err(Error::Refused { text, .. }) => self.end(first, WatchEnd::Refused(text)),
                Err(_) => sleep(REOPEN).await,
            }
            self.forget_dropped();
        }
    }

    /// Serves the watches until the stream ends or the client has moved to another endpoint.
    async fn serve(
        &mut self,
        mut stream: WatchStream,
        first: u64,
        current: &mut watch::Receiver<Id>,
    ) {
        // The client moved while the stream was opened; later moves are notified.
        if !self.client.balance().is_current(stream.endpoint()) {
            return;
        }
        let mut on = self.asked_for(first);
        let requests = stream.requests();
        let mut quiet_until = Instant::now() + QUIET;
        let mut forget = interval(QUIET);
        while !self.watches.is_empty() {
            tokio::select! {
                answer = stream.next() => match answer {
                    Ok(Some(answer)) => {
                        quiet_until = Instant::now() + QUIET;
                        if self.needs_login(&answer).await {
                            sleep(REOPEN).await;
                            return;
                        }
                        self.answer(&mut on, answer);
                    }
                    Ok(None) | Err(_) => {
                        sleep(REOPEN).await;
                        return;
                    }
                },
                permit = requests.reserve(), if !on.to_send.is_empty() => {
                    let (Ok(permit), Some(next)) = (permit, on.to_send.pop_front()) else {
                        sleep(REOPEN).await;
                        return;
                    };
                    on.asks_for_progress &= !matches!(next, RequestUnion::ProgressRequest(_));
                    permit.send(WatchRequest { request_union: Some(next) });
                }
                Some(order) = self.queue.recv() => match order {
                    Order::Progress => on.ask_for_progress(),
                    order => if let Some(key) = self.take(order)
                        && let Some(entry) = self.watches.get(&key)
                    {
                        on.create(key, entry);
                    },
                },
                Some(Ok(key)) = self.full.join_next() => {
                    self.has_room(key);
                    if let Some(entry) = self.watches.get(&key) {
                        on.create(key, entry);
                    }
                }
                // The client uses another endpoint: this stream's endpoint failed, or the client has returned home.
                _ = current.changed() => return,
                _ = forget.tick() => for id in self.forget_dropped() {
                    on.cancel(id);
                },
                () = sleep_until(quiet_until) => {
                    let endpoint = stream.endpoint();
                    if endpoint.health(Instant::now()).await.is_err() {
                        self.client.balance().failed(endpoint, Failing::Silent);
                        return;
                    }
                    // Moves the revisions at which the watches would resume.
                    on.ask_for_progress();
                    quiet_until = Instant::now() + QUIET;
                }
            }
        }
    }

    /// Whether a watch ended only because the stream's token is no longer accepted, or because it has none. The watches
    /// then go on, on a stream with another token.
    async fn needs_login(&self, answer: &WatchAnswer) -> bool {
        match (self.client.login(), answer) {
            (Some(login), WatchAnswer::Ended { reason, .. }) => login.renew(reason.etcd()).await,
            _ => false,
        }
    }

    /// Requests all watches that have room. The first one was requested when the stream was opened.
    fn asked_for(&self, first: u64) -> OnStream {
        let mut on = OnStream { asked: VecDeque::from([first]), ..OnStream::default() };
        let others =
            self.watches.iter().filter(|(key, entry)| **key != first && !entry.waits_for_room);
        for (key, entry) in others {
            on.create(*key, entry);
        }
        on
    }

    /// Adds a watch. Returns its key.
    fn take(&mut self, order: Order) -> Option<u64> {
        let Order::Watch { request, ready } = order else { return None };
        if self.watches.len() >= WATCHES_MAX {
            let text = format!("a client has at most {WATCHES_MAX} watches");
            let _gone = ready.send(Err(Error::Refused { code: Code::ResourceExhausted, text }));
            return None;
        }
        let (updates, reader) = mpsc::channel(UPDATES_MAX);
        let asker = Some(Asker { ready, updates: reader });
        let follow = Follow::new(request);
        self.next_key += 1;
        self.watches.insert(
            self.next_key,
            Entry { follow, updates, asker, on_stream: None, waits_for_room: false },
        );
        Some(self.next_key)
    }

    fn answer(&mut self, on: &mut OnStream, answer: WatchAnswer) {
        match answer {
            WatchAnswer::Created(response) => {
                let Some(key) = on.asked.pop_front() else { return };
                match self.watches.get_mut(&key) {
                    Some(entry) => {
                        entry.created(&response);
                        on.by_id.insert(response.watch_id, key);
                    }
                    None => on.cancel(response.watch_id),
                }
            }
            WatchAnswer::Ended { reason, response } => {
                let key = match response.created {
                    true => on.asked.pop_front(),
                    false => on.by_id.remove(&response.watch_id),
                };
                if let Some(key) = key {
                    self.end(key, reason);
                }
            }
            WatchAnswer::Progress(response) if response.watch_id == EVERY_WATCH => {
                for key in on.by_id.values() {
                    if let Some(entry) = self.watches.get_mut(key) {
                        entry.hand_on(response.clone());
                    }
                }
            }
            WatchAnswer::Events(response) | WatchAnswer::Progress(response) => {
                let id = response.watch_id;
                let Some(key) = on.by_id.get(&id).copied() else { return };
                let Some(entry) = self.watches.get_mut(&key) else { return };
                match entry.hand_on(response) {
                    Handed::On => return,
                    Handed::Full => {
                        entry.on_stream = None;
                        let updates = entry.updates.clone();
                        self.full.spawn(async move {
                            // Waits until half the buffer is free. An error means that the reader is gone, which is
                            // noticed soon.
                            let _room = updates.reserve_many(UPDATES_MAX / 2).await;
                            key
                        });
                        entry.waits_for_room = true;
                    }
                    Handed::Gone => drop(self.watches.remove(&key)),
                }
                on.by_id.remove(&id);
                on.cancel(id);
            }
        }
    }

    fn has_room(&mut self, key: u64) {
        if let Some(entry) = self.watches.get_mut(&key) {
            entry.waits_for_room = false;
        }
    }

    /// Ends a watch with its last message.
    fn end(&mut self, key: u64, reason: WatchEnd) {
        let Some(entry) = self.watches.remove(&key) else { return };
        let last = match reason {
            WatchEnd::Compacted { revision } => Ok(Update::Resync { compacted: revision }),
            reason => Err(reason),
        };
        if let Some(asker) = entry.asker {
            asker.tell(0);
        }
        // Sent after the updates that are still unread.
        tokio::spawn(async move {
            let _gone = entry.updates.send(last).await;
        });
    }

    /// Removes watches whose readers are gone. Returns their ids on the stream.
    fn forget_dropped(&mut self) -> Vec<i64> {
        let dropped = self.watches.extract_if(.., |_, entry| entry.is_dropped());
        dropped.filter_map(|(_, entry)| entry.on_stream).collect()
    }
}

impl Entry {
    fn leave_stream(&mut self) {
        self.on_stream = None;
    }

    fn is_dropped(&self) -> bool {
        let asker_left = self.asker.as_ref().is_some_and(|asker| asker.ready.is_closed());
        asker_left || self.updates.is_closed()
    }

    fn created(&mut self, response: &WatchResponse) {
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        self.follow.created(revision);
        self.on_stream = Some(response.watch_id);
        if let Some(asker) = self.asker.take() {
            asker.tell(revision);
        }
    }

    fn hand_on(&mut self, response: WatchResponse) -> Handed {
        let permit = match self.updates.try_reserve() {
            Ok(permit) => permit,
            // Progress may be dropped: the next one replaces it.
            Err(TrySendError::Full(())) if response.events.is_empty() => return Handed::On,
            Err(TrySendError::Full(())) => return Handed::Full,
            Err(TrySendError::Closed(())) => return Handed::Gone,
        };
        match self.follow.take(response) {
            Some(News::Events { revision, events }) => {
                permit.send(Ok(Update::Events { revision, events }));
            }
            Some(News::Progress { revision }) => permit.send(Ok(Update::Progress { revision })),
            None => {}
        }
        Handed::On
    }
}

impl OnStream {
    fn create(&mut self, key: u64, entry: &Entry) {
        self.asked.push_back(key);
        self.to_send.push_back(RequestUnion::CreateRequest(entry.follow.request()));
    }

    fn ask_for_progress(&mut self) {
        if !std::mem::replace(&mut self.asks_for_progress, true) {
            let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
            self.to_send.push_back(request);
        }
    }

    fn cancel(&mut self, watch_id: i64) {
        self.by_id.remove(&watch_id);
        self.to_send.push_back(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
    }
}
