//! Sends entries to one follower: several requests at once on one link, answered in order.
//!
//! The leader sends the next entries before the previous ones are durable on the follower, and before the follower has
//! confirmed the commit index. Between distant members, either wait would double the latency of a write.

use std::collections::VecDeque;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::stream::{self, Stream, StreamExt as _};
use kvd_core::mutants::{Mutant, active};
use kvd_proto::peer::{AppendReply, AppendRequest};
use openraft::errors::RPCError;
use openraft::raft::AppendEntriesRequest;
use prost::Message as _;
use tokio::time::Instant;

use super::{Answer, Answers, Network, outcome, unreachable};
use crate::limits::{APPENDS_UNDER_WAY_MAX, SLOW_LINE_BYTES_PER_MS};
use crate::peer::link::Link;
use crate::peer::pool::CallError;
use crate::raft::types::{RaftLogId, TypeConfig};
use crate::raft::wire;

impl Network {
    /// Sends requests while there are any. Nothing happens before the first request: openraft holds it back while an
    /// unreachable follower is to be left alone.
    pub(super) fn pipeline<'a>(
        &'a mut self,
        requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'a,
    ) -> Answers<'a> {
        let pipeline = Pipeline {
            link: self.link.take(),
            network: self,
            requests,
            under_way: UnderWay::new(),
            state: PipelineState::Open,
        };
        Box::pin(stream::unfold(pipeline, |mut pipeline| async move {
            let answer = pipeline.next().await;
            // openraft drops the stream after a conflict.
            pipeline.keep_link();
            Some((answer?, pipeline))
        }))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PipelineState {
    /// More requests may come.
    Open,
    /// No more requests come; answers may be missing.
    Ending,
    /// The link and the requests on it are of no use any more.
    Broken,
}

struct Pipeline<'a, S> {
    network: &'a mut Network,
    requests: S,
    /// Opened for the first request.
    link: Option<Link<AppendRequest>>,
    under_way: UnderWay,
    state: PipelineState,
}

/// Requests that wait for their answers, the oldest first.
struct UnderWay {
    requests: VecDeque<Sent>,
    /// When the last answer came.
    answered_at: Instant,
}

struct Sent {
    previous: Option<RaftLogId>,
    last: Option<RaftLogId>,
    at: Instant,
    /// How long the answer may take, counted from the previous answer if that came after the request was sent.
    limit: Duration,
}

impl UnderWay {
    fn new() -> Self {
        let requests = VecDeque::with_capacity(APPENDS_UNDER_WAY_MAX);
        Self { requests, answered_at: Instant::now() }
    }

    fn has_room(&self) -> bool {
        self.requests.len() < APPENDS_UNDER_WAY_MAX
    }

    /// Since when the next answer is awaited, and how long it may take.
    fn deadline(&self) -> Option<(Instant, Duration)> {
        self.requests.front().map(|oldest| (oldest.at.max(self.answered_at), oldest.limit))
    }

    fn answered(&mut self) -> Option<Sent> {
        self.answered_at = Instant::now();
        self.requests.pop_front()
    }
}

impl<S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin> Pipeline<'_, S> {
    /// The next answer; `None` once there are no more requests and all were answered.
    async fn next(&mut self) -> Option<Answer> {
        while self.state != PipelineState::Broken {
            let deadline = self.under_way.deadline();
            let takes_more = self.state == PipelineState::Open && self.under_way.has_room();
            let (since, limit) = deadline.unwrap_or((self.under_way.answered_at, Duration::ZERO));
            let answer = tokio::select! {
                biased;
                reply = reply(&mut self.link), if deadline.is_some() => {
                    reply.map(|reply| self.answered(reply)).map_err(unreachable)
                }
                request = self.requests.next(), if takes_more => match request {
                    Some(request) => self.send_together(request).await.map(|()| None),
                    None => {
                        self.state = PipelineState::Ending;
                        Ok(None)
                    }
                },
                () = self.network.peers.presence().sleep(since, limit), if deadline.is_some() => self.overdue(),
                else => return None,
            };
            let answer = answer.unwrap_or_else(|error| {
                self.network.meters.failures.inc();
                self.state = PipelineState::Broken;
                Some(Err(error))
            });
            if answer.is_some() {
                return answer;
            }
        }
        None
    }

    /// Sends a request. One that only has a new commit index lets other tasks run first: they answer clients, and often
    /// append the next entries, which then leave in the same packet.
    async fn send_together(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<(), RPCError<TypeConfig>> {
        let only_commits = request.entries.is_empty();
        self.send(request).await?;
        if only_commits && self.under_way.has_room() {
            tokio::task::yield_now().await;
            match self.requests.next().now_or_never() {
                Some(Some(next)) => self.send(next).await?,
                Some(None) => self.state = PipelineState::Ending,
                None => {}
            }
        }
        Ok(())
    }

    async fn send(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<(), RPCError<TypeConfig>> {
        let previous = request.prev_log_id;
        // openraft does not purge entries while it sends them to a follower. After this failure it purges them, and
        // sends the state.
        let has = previous.map_or(0, |previous| previous.index + 1);
        if self.network.purging.is_held_up(has) {
            return Err(unreachable("it is too far behind, so it is sent the state"));
        }
        let link = match self.link.take() {
            Some(link) => link,
            None => self.network.take_link().await.map_err(unreachable)?,
        };
        let last = request.entries.last().map(|entry| entry.log_id).or(previous);
        let request = wire::to_append(request);
        let bytes = request.encoded_len() as u64;
        // A large entry takes long on a slow line. If it were given up too early, it would be sent again for ever, and
        // all later writes would wait.
        let slow = Duration::from_millis(bytes / SLOW_LINE_BYTES_PER_MS);
        let limit = self.network.peers.timing_to(self.network.target).call() + slow;
        self.under_way.requests.push_back(Sent { previous, last, at: Instant::now(), limit });
        self.link.insert(link).send(request).map_err(unreachable)
    }

    /// The outcome of the oldest request.
    fn answered(&mut self, reply: AppendReply) -> Option<Answer> {
        let sent = self.under_way.answered()?;
        let answer = outcome(reply, sent.previous, sent.last);
        if !matches!(&answer, Ok(Ok(last)) if *last == sent.last) {
            // The search for a follower's last entry takes several steps, and must not connect anew for each.
            let is_idle = self.under_way.requests.is_empty();
            self.state = if is_idle { PipelineState::Ending } else { PipelineState::Broken };
        }
        Some(answer)
    }

    fn overdue(&mut self) -> Result<Option<Answer>, RPCError<TypeConfig>> {
        match self.under_way.answered() {
            Some(sent) if active(Mutant::SilenceIsConsent) => Ok(Some(Ok(Ok(sent.last)))),
            sent => {
                let limit = sent.map_or(Duration::ZERO, |sent| sent.limit);
                Err(unreachable(CallError::Timeout(limit)))
            }
        }
    }

    /// Keeps the link for later requests, once this stream has no more use for it.
    fn keep_link(&mut self) {
        if self.state == PipelineState::Ending
            && self.under_way.requests.is_empty()
            && self.link.is_some()
        {
            self.network.link = self.link.take();
        }
    }
}

async fn reply(link: &mut Option<Link<AppendRequest>>) -> Result<AppendReply, CallError> {
    match link {
        Some(link) => link.reply().await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn who_waits_behind_another_has_its_own_time() {
        let (mut under_way, limit) = (UnderWay::new(), Duration::from_secs(1));
        assert_eq!(under_way.deadline(), None);
        let sent = || Sent { previous: None, last: None, at: Instant::now(), limit };
        under_way.requests.extend([sent(), sent()]);
        assert_eq!(under_way.deadline(), Some((Instant::now(), limit)));
        tokio::time::advance(limit / 2).await;
        under_way.answered();
        assert_eq!(under_way.deadline(), Some((Instant::now(), limit)));
    }
}
