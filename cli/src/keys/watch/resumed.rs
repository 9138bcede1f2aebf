//! A watch that survives its member: if the stream breaks, it resumes at another endpoint without a gap.

use std::time::Duration;

use kvd_client::proto::etcdserverpb::WatchCreateRequest;
use kvd_client::{Client, Error, EtcdError, WatchAnswer, WatchStream};

/// Pause before the next attempt when no endpoint answers.
const PAUSE: Duration = Duration::from_millis(200);

/// One watch on a stream of its own.
pub(super) struct Resumed {
    client: Client,
    /// The request that resumes the watch at its present position.
    request: WatchCreateRequest,
    stream: WatchStream,
}

impl Resumed {
    /// Opens the watch. Errors are returned at once.
    pub(super) async fn open(client: Client, request: WatchCreateRequest) -> Result<Self, Error> {
        let stream = client.watch_stream(request.clone()).await?;
        Ok(Self { client, request, stream })
    }

    /// The next answer. After an error, the watch is over.
    pub(super) async fn next(&mut self) -> Result<WatchAnswer, Error> {
        loop {
            match self.stream.next().await {
                Ok(Some(answer)) => {
                    self.follow(&answer);
                    return Ok(answer);
                }
                Ok(None) => {}
                Err(error) if passes(&error) => {}
                Err(error) => return Err(error),
            }
            self.stream = self.reopen().await?;
        }
    }

    async fn reopen(&self) -> Result<WatchStream, Error> {
        loop {
            match self.client.watch_stream(self.request.clone()).await {
                Err(error) if passes(&error) => tokio::time::sleep(PAUSE).await,
                other => return other,
            }
        }
    }

    /// Advances the revision at which the watch would resume.
    fn follow(&mut self, answer: &WatchAnswer) {
        let next = match answer {
            // The watch delivers events from now on.
            WatchAnswer::Created(response) if self.request.start_revision == 0 => {
                response.header.map(|header| header.revision)
            }
            WatchAnswer::Progress(response) => response.header.map(|header| header.revision),
            WatchAnswer::Events(response) => {
                let kv = response.events.last().and_then(|event| event.kv.as_ref());
                kv.map(|kv| kv.mod_revision)
            }
            WatchAnswer::Created(_) | WatchAnswer::Ended { .. } => None,
        };
        self.request.start_revision = next.map_or(self.request.start_revision, |seen| seen + 1);
    }
}

/// Whether another member, or the same one later, may accept the request.
fn passes(error: &Error) -> bool {
    matches!(
        error,
        Error::Unavailable { .. }
            | Error::Unknown { .. }
            | Error::Etcd(EtcdError::Stopped | EtcdError::AuthOldRevision)
    )
}
