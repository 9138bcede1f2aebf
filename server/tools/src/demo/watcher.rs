//! The demo's watcher, which must see every revision of the demo's keys exactly once, even if a member dies.

use std::sync::Arc;

use anyhow::Result;
use kvd_client::proto::etcdserverpb::WatchCreateRequest;
use kvd_client::{Client, WatchAnswer, WatchStream, prefix_end};
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::{POLL, PREFIX};

/// A watch that continues at another member if its member dies.
pub(super) struct Watcher {
    seen: Arc<Mutex<Seen>>,
    task: JoinHandle<()>,
}

#[derive(Default)]
struct Seen {
    /// The watcher has seen every revision up to this one.
    revision: i64,
    events: u64,
    resumed: u64,
    wrong: Option<String>,
}

/// The events that the watcher has received.
pub(super) struct Saw {
    pub(super) events: u64,
    /// How often it had to start a new watch.
    pub(super) resumed: u64,
}

impl Watcher {
    /// Watches all changes after `revision`, at first with the client `first`. If that watch ends, `others` continues.
    pub(super) fn start(first: Client, others: Client, revision: i64) -> Self {
        let seen = Arc::new(Mutex::new(Seen { revision, ..Seen::default() }));
        let task = tokio::spawn(watch(first, others, Arc::clone(&seen)));
        Self { seen, task }
    }

    /// Waits until the watcher has seen `revision`. Fails if a revision came twice, not at all, or out of order.
    pub(super) async fn reached(&self, revision: i64) -> Result<Saw> {
        loop {
            {
                let seen = self.seen.lock();
                if let Some(wrong) = &seen.wrong {
                    anyhow::bail!("the watcher: {wrong}");
                }
                if seen.revision >= revision {
                    return Ok(Saw { events: seen.events, resumed: seen.resumed });
                }
            }
            tokio::time::sleep(POLL).await;
        }
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn watch(first: Client, others: Client, seen: Arc<Mutex<Seen>>) {
    let mut client = first;
    loop {
        let from = seen.lock().revision + 1;
        let request = WatchCreateRequest {
            key: PREFIX.into(),
            range_end: prefix_end(PREFIX),
            start_revision: from,
            ..Default::default()
        };
        if let Ok(mut stream) = client.watch_stream(request).await {
            follow(&mut stream, &seen).await;
        }
        if !goes_on(&seen) {
            return;
        }
        client = others.clone();
        tokio::time::sleep(POLL).await;
    }
}

/// Counts a watch that ended or failed, and returns whether to start a new one.
fn goes_on(seen: &Mutex<Seen>) -> bool {
    let mut seen = seen.lock();
    seen.resumed += 1;
    seen.wrong.is_none()
}

/// Records the events of a stream until it ends.
async fn follow(stream: &mut WatchStream, seen: &Mutex<Seen>) {
    while let Ok(Some(answer)) = stream.next().await {
        match answer {
            WatchAnswer::Events(response) => {
                let mut seen = seen.lock();
                let revisions = response.events.iter().filter_map(|event| event.kv.as_ref());
                for revision in revisions.map(|kv| kv.mod_revision) {
                    seen.note(revision);
                }
            }
            WatchAnswer::Created(_) | WatchAnswer::Progress(_) => {}
            WatchAnswer::Ended { reason, .. } => {
                seen.lock().wrong.get_or_insert(reason.to_string());
                return;
            }
        }
    }
}

impl Seen {
    /// Records a revision. Each write of the demo has its own, so they must come without gaps.
    fn note(&mut self, revision: i64) {
        let expected = self.revision + 1;
        if revision != expected {
            let text = format!("revision {revision} came where {expected} was due");
            self.wrong.get_or_insert(text);
        }
        self.revision = self.revision.max(revision);
        self.events += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holes_and_repeats_are_noticed() {
        let told = |revisions: &[i64]| {
            let mut seen = Seen { revision: 4, ..Seen::default() };
            for revision in revisions {
                seen.note(*revision);
            }
            seen.wrong
        };
        assert_eq!(told(&[5, 6, 7]), None);
        assert_eq!(told(&[5, 7]).unwrap(), "revision 7 came where 6 was due");
        assert_eq!(told(&[5, 5]).unwrap(), "revision 5 came where 6 was due");
        assert_eq!(told(&[5, 6, 4]).unwrap(), "revision 4 came where 7 was due");
    }
}
