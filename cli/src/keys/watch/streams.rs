//! The streams of `watch -i`. Its watches share one, until the server refuses that stream's token. Running watches then
//! stay where they are, and new ones go to a new stream, for which the client logs in again.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsString;
use std::pin::pin;
use std::task::Poll;

use kvd_client::proto::etcdserverpb::WatchResponse;
use kvd_client::{Client, Error, EtcdError, WatchAnswer, WatchEnd, WatchStream};

use super::Wanted;

/// All streams, the oldest first.
pub(super) struct Streams {
    client: Client,
    streams: Vec<Stream>,
}

struct Stream {
    stream: WatchStream,
    /// The watches that are not created yet, oldest first.
    asked: VecDeque<Wanted>,
    /// The commands for existing watches, by watch id.
    watches: BTreeMap<i64, Vec<OsString>>,
    /// Whether the server has responded on it. For the first watch, the client has logged in again by itself.
    is_begun: bool,
    /// Whether the server has refused its token.
    is_refused: bool,
}

/// What happened on a stream.
pub(super) enum News {
    /// Events, and the command of their watch.
    Events(WatchResponse, Vec<OsString>),
    /// Progress of this many watches.
    Progress(WatchResponse, usize),
    Ended(WatchEnd, WatchResponse),
    /// This many watches have ended with their stream.
    Lost(String, usize),
    /// This watch must be requested with another token.
    Again(Wanted),
}

impl Streams {
    pub(super) fn new(client: Client) -> Self {
        Self { client, streams: Vec::new() }
    }

    /// Requests a watch.
    pub(super) async fn ask(&mut self, wanted: Wanted) -> Result<(), Error> {
        let request = wanted.request.clone();
        match self.streams.last_mut().filter(|last| !last.is_refused) {
            Some(last) => {
                last.stream.create(request).await?;
                last.asked.push_back(wanted);
            }
            None => self.streams.push(Stream {
                stream: self.client.watch_stream(request).await?,
                asked: VecDeque::from([wanted]),
                watches: BTreeMap::new(),
                is_begun: false,
                is_refused: false,
            }),
        }
        Ok(())
    }

    /// Asks for the progress of all watches.
    pub(super) async fn request_progress(&self) -> Result<(), Error> {
        for one in &self.streams {
            one.stream.request_progress().await?;
        }
        Ok(())
    }

    /// The next news; waits forever if there is no stream. If the future is dropped, nothing is lost.
    pub(super) async fn next(&mut self) -> News {
        loop {
            self.streams.retain(|one| !one.is_refused || one.count() > 0);
            let (at, answer) = std::future::poll_fn(|context| {
                for (at, one) in self.streams.iter_mut().enumerate() {
                    if let Poll::Ready(answer) = pin!(one.stream.next()).poll(context) {
                        return Poll::Ready((at, answer));
                    }
                }
                Poll::Pending
            })
            .await;
            let reason = match answer {
                Ok(Some(answer)) => match self.streams[at].take(answer) {
                    Some(news) => return news,
                    None => continue,
                },
                Ok(None) => "the server closed the stream".to_owned(),
                Err(error) => error.to_string(),
            };
            return News::Lost(reason, self.streams.remove(at).count());
        }
    }
}

impl Stream {
    fn count(&self) -> usize {
        self.watches.len() + self.asked.len()
    }

    fn take(&mut self, answer: WatchAnswer) -> Option<News> {
        let was_begun = std::mem::replace(&mut self.is_begun, true);
        match answer {
            WatchAnswer::Created(response) => {
                self.watches.insert(response.watch_id, self.asked.pop_front()?.command);
                None
            }
            WatchAnswer::Ended { reason, response } => {
                use EtcdError::{AuthOldRevision, InvalidAuthToken, UserEmpty};
                self.watches.remove(&response.watch_id);
                self.is_refused |=
                    matches!(reason.etcd(), Some(InvalidAuthToken | AuthOldRevision | UserEmpty));
                let wanted = if response.created { self.asked.pop_front() } else { None };
                let again = wanted.filter(|_| self.is_refused && was_begun);
                Some(again.map_or(News::Ended(reason, response), News::Again))
            }
            WatchAnswer::Events(response) => {
                let command = self.watches.get(&response.watch_id).cloned().unwrap_or_default();
                Some(News::Events(response, command))
            }
            WatchAnswer::Progress(response) => {
                // Progress of the whole stream is reported to each watch.
                let watches = if response.watch_id == -1 { self.watches.len() } else { 1 };
                Some(News::Progress(response, watches))
            }
        }
    }
}
