//! Watches: those of workloads, and the witnesses from which the checker learns each member's log.

use std::sync::Arc;
use std::time::Duration;

use kvd_check::{KeyRange, Response, Revision, WatchRequest};
use rand::RngExt as _;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::keys::Lane;
use super::session::{BACKOFF, Session};
use crate::{convert, wire};

/// A witness without a response for this time opens its stream again, because its member may be gone.
const SILENCE: Duration = Duration::from_secs(2);

/// Streams that one watch uses in turn.
const STREAMS: usize = 4;

/// Watches the workload's keys again and again, from now or from the past, with and without previous values.
pub(super) async fn watch(mut session: Session, lane: Arc<Lane>) {
    while session.shared.rest(BACKOFF).await {
        let (first, newest) = session.shared.recorder.with(|it| (it.first, it.checker.revision()));
        let past = (newest - session.random.random_range(0..500)).max(first);
        let start = if session.random.random() { past } else { 0 };
        let keys = KeyRange::prefix(lane.prefix.as_bytes());
        let request = WatchRequest::of(session.caller().member, keys, start);
        let request = WatchRequest { prev_kv: session.random.random(), ..request };
        follow(&mut session, request).await;
    }
}

/// Follows a watch for some seconds. Each stream resumes where the one before ended, on any member.
pub(super) async fn follow(session: &mut Session, mut request: WatchRequest) {
    let shared = Arc::clone(&session.shared);
    for _ in 0..STREAMS {
        let id = shared.recorder.with(|it| it.checker.watch(it.now, request.clone()));
        let until = Instant::now() + Duration::from_millis(session.random.random_range(200..2_000));
        let endpoint = &shared.options.endpoints[usize::try_from(request.member).unwrap_or(0)];
        let mut is_over = false;
        if let Ok(client) = session.client.at(endpoint)
            && let Ok(mut stream) = client.watch_stream(convert::watch(&request)).await
        {
            while !is_over && let Ok(Ok(Some(answer))) = timeout_at(until, stream.next()).await {
                let response;
                (response, is_over) = wire::watch_response(answer);
                let Some(response) = response else { break };
                request.start_revision = resume_at(request.start_revision, &response);
                shared.recorder.with(|it| {
                    it.checker.watch_response(id, Response { at: it.now, ..response });
                });
                if session.random.random_ratio(1, 20) {
                    // A broken stream also ends the loop.
                    let _asked = timeout_at(until, stream.request_progress()).await;
                }
            }
        }
        shared.recorder.with(|it| it.checker.watch_end(it.now, id));
        if is_over || shared.is_stopped() {
            return;
        }
        request.resumes = (request.start_revision > 0).then_some(id);
        request.member = session.random.random_range(0..shared.orders.members as u64);
    }
}

/// The first revision that a watch needs after this response.
fn resume_at(start: Revision, response: &Response) -> Revision {
    let is_complete = response.is_progress() || response.created && start == 0;
    let last = response.events.last().map(|event| event.kv.mod_revision);
    last.or(is_complete.then_some(response.revision)).map_or(start, |last| start.max(last + 1))
}

/// Follows the whole log of the session's member, until the task is dropped.
pub(super) async fn witness(session: Session) {
    let (recorder, member) = (&session.shared.recorder, session.caller().member);
    loop {
        let next = recorder.with(|it| it.checker.witness_next(member));
        let request = convert::watch(&WatchRequest::of(member, KeyRange::all(), next));
        if let Ok(mut stream) = session.client.watch_stream(request).await {
            while let Ok(Ok(Some(answer))) = timeout(SILENCE, stream.next()).await {
                let (response, is_last) = wire::watch_response(answer);
                if let Some(response) = response {
                    recorder.with(|it| {
                        it.checker.witness(member, &[Response { at: it.now, ..response }]);
                    });
                }
                if is_last {
                    break;
                }
            }
        }
        sleep(BACKOFF).await;
    }
}
