//! A connection for frames to the leader. Proposals go there without a task of their own, and are answered in order.

use std::collections::VecDeque;
use std::future::{Future, pending};
use std::pin::Pin;

use kvd_proto::peer::{ProposeReply, ProposeRequest};
use tokio::time::Instant;
use tonic::Status;

use super::{Failed, Handed, ToLeader, from_outcome};
use crate::peer::frames::Frames;
use crate::peer::pool::{CallError, until};
use crate::peer::upgrade::PROPOSALS;
use crate::raft::Leadership;

/// The proposals of one frame, whose callers wait.
struct Sent {
    together: Vec<Handed>,
    at: Instant,
}

/// The connection to the leader that was last asked for one.
pub(super) struct FrameLine {
    to_leader: ToLeader,
    /// The leader, once one was asked.
    asked: Option<Leadership>,
    state: State,
    sent: VecDeque<Sent>,
}

enum State {
    /// No connection, and none under way: there was no leader yet, or it knows no frames.
    Closed,
    Opening(Pin<Box<dyn Future<Output = Result<Option<Frames>, CallError>> + Send>>),
    Open {
        frames: Frames,
        lost: Pin<Box<dyn Future<Output = ()> + Send>>,
    },
}

impl FrameLine {
    pub(super) fn new(to_leader: ToLeader) -> Self {
        Self { to_leader, asked: None, state: State::Closed, sent: VecDeque::new() }
    }

    /// Has these proposals sent by [`Self::serve`], or returns them if there is no connection to the present leader.
    pub(super) fn take(&mut self, together: Vec<Handed>) -> Result<(), Vec<Handed>> {
        let leader = self.to_leader.raft.leader();
        let is_own = leader.is_some_and(|leader| leader.leader == self.to_leader.raft.own_id());
        if leader != self.asked && leader.is_some() && !is_own && self.sent.is_empty() {
            self.asked = leader;
            self.state = leader.map_or(State::Closed, |leader| self.open(leader));
        }
        match &mut self.state {
            State::Open { frames, .. } if leader == self.asked => {
                let proposals = together.iter().map(|handed| handed.proposal.clone()).collect();
                frames.put(&ProposeRequest { proposals });
                self.sent.push_back(Sent { together, at: Instant::now() });
                Ok(())
            }
            _ => Err(together),
        }
    }

    /// Sends proposals and passes on their answers. Never returns if there is nothing to do; may be dropped at any time.
    pub(super) async fn serve(&mut self) {
        let oldest = self.sent.front().map(|sent| sent.at + self.to_leader.timeout);
        let answer = match &mut self.state {
            State::Closed => pending().await,
            State::Opening(opening) => {
                match opening.await {
                    Ok(Some(frames)) => self.state = self.opened(frames),
                    // It knows no frames.
                    Ok(None) => self.state = State::Closed,
                    Err(error) => self.close(error.into()),
                }
                return;
            }
            State::Open { frames, lost } => tokio::select! {
                biased;
                answer = frames.next::<ProposeReply>() => answer,
                () = lost => Err(Status::unavailable("another member leads")),
                () = until(oldest) => Err(Status::unavailable("the leader does not answer")),
            },
        };
        match answer {
            Ok(Some(reply)) => {
                let attempts = reply.outcomes.into_iter().map(from_outcome).collect();
                self.settle_oldest(Ok(attempts));
            }
            Ok(None) => {
                self.close(Failed::from(CallError::NoAnswer("it closed the connection".to_owned())))
            }
            Err(status) => match CallError::from_status(&status) {
                refused @ CallError::Refused(_) => self.settle_oldest(Err(refused.into())),
                error => self.close(error.into()),
            },
        }
    }

    fn open(&self, leader: Leadership) -> State {
        let peers = self.to_leader.peers.clone();
        State::Opening(Box::pin(async move { peers.frames(leader.leader, &[], PROPOSALS).await }))
    }

    fn opened(&self, frames: Frames) -> State {
        let (to_leader, asked) = (self.to_leader.clone(), self.asked);
        let lost = Box::pin(async move {
            match asked {
                Some(asked) => to_leader.raft.superseded(asked, to_leader.last_word).await,
                None => pending().await,
            }
        });
        State::Open { frames, lost }
    }

    /// Nothing more will be answered. The next proposals open another connection.
    fn close(&mut self, failed: Failed) {
        (self.state, self.asked) = (State::Closed, None);
        while !self.sent.is_empty() {
            self.settle_oldest(Err(failed));
        }
    }

    fn settle_oldest(&mut self, attempts: Result<Vec<super::Attempt>, Failed>) {
        if let Some(Sent { together, .. }) = self.sent.pop_front() {
            let to_leader = self.to_leader.clone();
            tokio::spawn(async move { to_leader.settle(together, attempts).await });
        }
    }
}
