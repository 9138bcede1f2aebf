//! Leader election with etcd's key layout.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use kvd_proto::etcdserverpb::range_request::SortOrder;
use kvd_proto::etcdserverpb::{RangeRequest, WatchCreateRequest};
use kvd_proto::mvccpb::event::EventType;
use kvd_proto::mvccpb::{Event, KeyValue};
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_stream::Stream;

use super::error::Error;
use super::held::{FencingToken, Held};
use super::line::{RETRY, Wish, by_age, changed_once, session_key, take, under, writes};
use super::session::Session;
use crate::client::Client;
use crate::hub::Update;
use crate::range_end::prefix_end;
use crate::txn::{Op, Txn};

/// A named election. Candidates queue up; the first one leads until it resigns or its session ends.
///
/// A leader holds a lock that carries a value, so the limits of locks apply: see [the module's documentation](super). A
/// service that accepts commands from leaders should refuse a [`Leadership::token`] that is less than the greatest one
/// it has seen.
///
/// ```no_run
/// # async fn example(client: kvd_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use kvd_client::concurrency::{Election, Session};
///
/// let session = Session::start(&client).await?;
/// let election = Election::new("scheduler");
/// let leadership = election.campaign(&session, "10.0.0.7:9000").await?;
/// println!("leading with token {}", leadership.token());
/// tokio::select! {
///     () = leadership.lost() => println!("another candidate may lead now"),
///     () = schedule() => leadership.resign().await?,
/// }
/// # Ok(())
/// # }
/// # async fn schedule() {}
/// ```
#[derive(Clone, Debug)]
pub struct Election {
    name: Bytes,
}

/// Leadership of an election. **Dropping it resigns in the background.**
#[derive(Debug)]
#[must_use = "dropping it resigns"]
pub struct Leadership {
    held: Held,
}

/// The leader of an election, as other clients see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    /// Greater than the tokens of all previous leaders.
    pub token: FencingToken,
    /// The key that holds the leadership.
    pub key: Bytes,
    /// The value that the leader proclaims.
    pub value: Bytes,
    /// The revision at which the leader proclaimed it.
    pub revision: i64,
}

impl Election {
    /// The election of this name. Sends nothing.
    pub fn new(name: impl Into<Bytes>) -> Self {
        Self { name: name.into() }
    }

    /// Joins the candidates with a value to proclaim, and waits to become leader. Dropping the future before it is done
    /// withdraws the candidate.
    pub async fn campaign(
        &self,
        session: &Session,
        value: impl Into<Bytes>,
    ) -> Result<Leadership, Error> {
        let (life, value) = (session.life(), value.into());
        let key = session_key(&self.name, life.lease());
        let claim = tokio::select! {
            () = life.lost() => return Err(Error::SessionLost),
            claim = life.claims().claim(&key) => claim,
        };
        let wish = Wish { key, value: value.clone(), if_free: None, claim: Some(claim) };
        let queued = take(life, wish).await?.ok_or(Error::KeyDeleted)?;
        let says_something_else = queued.found.as_ref().is_some_and(|found| *found != value);
        queued.until_room(&under(&self.name), 1).await?;
        let leadership = Leadership { held: Held::new(queued) };
        if says_something_else {
            leadership.proclaim(value).await?;
        }
        Ok(leadership)
    }

    /// Returns the current leader, if any.
    pub async fn leader(&self, client: &Client) -> Result<Option<Leader>, Error> {
        let first = client.range(self.first()).await?.kvs.pop();
        Ok(first.map(Leader::from))
    }

    /// Reports the leaders: first the current one, or the next one if there is none, then every change of leader and
    /// every new value. If changes come faster than they are read, some may be skipped, but never the last.
    #[must_use]
    pub fn observe(&self, client: &Client) -> Observe {
        let (tell, leaders) = mpsc::channel(1);
        let observer = Observer { election: self.clone(), client: client.clone(), told: None };
        tokio::spawn(async move {
            let stopped = tell.clone();
            tokio::select! {
                () = stopped.closed() => {}
                Err(error) = observer.run(&tell) => {
                    // The receiver may be gone already.
                    let _gone = tell.send(Err(error)).await;
                }
            }
        });
        Observe { leaders }
    }

    fn first(&self) -> RangeRequest {
        by_age(&under(&self.name), SortOrder::Ascend, 1)
    }
}

impl Leadership {
    /// The fencing token to send with every command.
    #[must_use]
    pub fn token(&self) -> FencingToken {
        self.held.token()
    }

    /// The key that holds the leadership.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        self.held.key()
    }

    /// Adds the condition that this candidate still leads, like [`Held::guard`].
    pub fn guard(&self, txn: Txn) -> Txn {
        self.held.guard(txn)
    }

    /// Whether the leadership is not known to be lost; see [`Held::is_held`].
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.held.is_held()
    }

    /// Completes when another candidate leads, or may lead.
    pub async fn lost(&self) {
        self.held.lost().await;
    }

    /// Replaces the value. The request is never sent twice, so its outcome may be unknown.
    pub async fn proclaim(&self, value: impl Into<Bytes>) -> Result<(), Error> {
        let queued = self.held.queued();
        let put = Op::put_with_lease(queued.key().clone(), value, queued.life().lease());
        let said = queued.life().client().commit(self.guard(Txn::new().then(put))).await?;
        said.succeeded.then_some(()).ok_or(Error::KeyDeleted)
    }

    /// Gives up the leadership, so that the next candidate leads.
    pub async fn resign(self) -> Result<(), Error> {
        self.held.unlock().await
    }
}

impl From<KeyValue> for Leader {
    fn from(kv: KeyValue) -> Self {
        let token = FencingToken::new(kv.create_revision);
        Self { token, key: kv.key, value: kv.value, revision: kv.mod_revision }
    }
}

/// The leaders of an election, one after the other, as a [`Stream`]. It ends after an error. Dropping it stops the
/// observation.
#[derive(Debug)]
pub struct Observe {
    leaders: mpsc::Receiver<Result<Leader, Error>>,
}

impl Observe {
    /// The next leader, or the next value of the same leader.
    pub async fn next(&mut self) -> Option<Result<Leader, Error>> {
        self.leaders.recv().await
    }
}

impl Stream for Observe {
    type Item = Result<Leader, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.leaders.poll_recv(cx)
    }
}

type Tell = mpsc::Sender<Result<Leader, Error>>;

struct Observer {
    election: Election,
    client: Client,
    /// The last value that was reported: the revision that created its leader's key, and the revision of the value. A
    /// leader may have set its value while it was still queued, before the last value of the previous leader.
    told: Option<(i64, i64)>,
}

impl Observer {
    async fn run(mut self, tell: &Tell) -> Result<(), Error> {
        loop {
            match self.follow_one(tell).await {
                Err(error) if error.is_passing() => sleep(RETRY).await,
                followed => followed?,
            }
        }
    }

    /// Waits for a leader if there is none, and reports it until it no longer leads.
    async fn follow_one(&mut self, tell: &Tell) -> Result<(), Error> {
        let found = self.client.range(self.election.first()).await?;
        let from = found.header.map_or(0, |header| header.revision) + 1;
        let Some(leader) = found.kvs.into_iter().next() else {
            let key = under(&self.election.name);
            let range_end = prefix_end(&key);
            return changed_once(
                &self.client,
                WatchCreateRequest { key, range_end, ..writes(from) },
            )
            .await;
        };
        let key = leader.key.clone();
        self.tell(tell, leader).await;
        let request = WatchCreateRequest { key, start_revision: from, ..Default::default() };
        let mut watch = self.client.watch(request).await?;
        while let Some(update) = watch.next().await {
            match update? {
                Update::Events { events, .. } => {
                    let (last, is_gone) = last_word(events);
                    if let Some(leader) = last {
                        self.tell(tell, leader).await;
                    }
                    if is_gone {
                        return Ok(());
                    }
                }
                Update::Progress { .. } => {}
                Update::Resync { .. } => return Ok(()),
            }
        }
        Ok(())
    }

    async fn tell(&mut self, tell: &Tell, leader: KeyValue) {
        // The same value is found again after a temporary failure; it was reported already.
        let word = Some((leader.create_revision, leader.mod_revision));
        if self.told != word {
            self.told = word;
            // If the receiver is gone, the whole task ends soon.
            let _gone = tell.send(Ok(leader.into())).await;
        }
    }
}

/// The leader's last value, and whether its key was deleted, even if it was created again since.
fn last_word(events: Vec<Event>) -> (Option<KeyValue>, bool) {
    let mut last = None;
    for event in events {
        if event.r#type() == EventType::Delete {
            return (last, true);
        }
        last = event.kv.or(last);
    }
    (last, false)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(kind: EventType, mod_revision: i64) -> Event {
        let kv = Some(KeyValue { mod_revision, ..Default::default() });
        Event { r#type: kind.into(), kv, ..Default::default() }
    }

    #[test]
    fn the_last_word_before_the_end_is_told() {
        use EventType::{Delete, Put};
        let told = |events: Vec<Event>| {
            let (last, is_gone) = last_word(events);
            (last.map(|kv| kv.mod_revision), is_gone)
        };
        assert_eq!(told(vec![event(Put, 2), event(Put, 3)]), (Some(3), false));
        assert_eq!(told(vec![event(Put, 2), event(Delete, 3), event(Put, 4)]), (Some(2), true));
        assert_eq!(told(vec![event(Delete, 3)]), (None, true));
    }
}
