//! Restores the cluster's running backup at a random revision. The checker judges the restored keys as a read at that
//! revision.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::ensure;
use kvd_check::{KeyRange, Outcome, RangeRequest, Request, Revision};
use kvd_client::{Client, Options};
use kvd_cluster::{Member, Plan};
use kvd_kit::cluster::Place;
use kvd_kit::programs;
use rand::RngExt as _;
use tempfile::TempDir;

use super::Shared;
use super::session::{Failure, Session};
use crate::wire::send;

/// Time between choosing a revision and restoring it. The leader writes its journal every 10 s.
const JOURNAL_TIME: Duration = Duration::from_secs(12);

/// Restores until the run ends.
pub(super) async fn restore(mut session: Session) {
    let mut place = Place::new(session.shared.scratch.clone());
    loop {
        session.shared.rest(Duration::from_secs(2)).await;
        let newest = session.shared.recorder.with(|it| it.checker.revision());
        let revision = session.random.random_range((newest - 1_000).max(newest / 2 + 1)..=newest);
        if !session.shared.rest(JOURNAL_TIME).await {
            return;
        }
        let invoked = session.invoke("restore", revision.to_string());
        let result = compare(&session, &mut place, revision).await;
        // A restore may refuse, for example in a gap. The run is undecided if all do.
        session.complete(invoked, result.map_err(|error| Failure::Failed(format!("{error:#}"))));
    }
}

async fn compare(session: &Session, place: &mut Place, revision: Revision) -> anyhow::Result<()> {
    let folder = TempDir::new_in(&session.shared.scratch)?;
    folder.path().clone_into(&mut place.folder);
    let (shared, at) = (Arc::clone(&session.shared), place.clone());
    let _member = tokio::task::spawn_blocking(move || start(&shared, &at, revision)).await??;
    // Keys with leases lie elsewhere; the restored member may have deleted them already.
    let read = RangeRequest::of(KeyRange::prefix(b"data/"));
    let mut options = Options::new([place.client_url()]);
    options.credentials.clone_from(&session.shared.options.credentials);
    let answer = send(&Client::lazy(options)?, &Request::Range(read.clone())).await?;
    if let Outcome::Answered { reply, .. } = answer {
        session.shared.recorder.with(|it| it.judge_copy(read, revision, reply));
        session.shared.restores.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}

/// Restores a single member, and starts it.
fn start(shared: &Shared, place: &Place, revision: Revision) -> anyhow::Result<Member> {
    let data_dir = place.folder.join("restored");
    let cluster = format!("--initial-cluster=restored={}", place.peer_url());
    let mut kvctl = programs::command(shared.orders.kvctl());
    kvctl.args(["snapshot", "restore", &crate::cluster::backups(&shared.scratch)]);
    kvctl.args([&format!("--at={revision}"), "--name=restored", &cluster]);
    kvctl.arg(format!("--initial-advertise-peer-urls={}", place.peer_url()));
    let output = kvctl.arg("--data-dir").arg(&data_dir).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    let program = programs::command(&shared.orders.server);
    let name = "restored".to_owned();
    let mut plan = Plan::new(program, name, data_dir, place.client_url(), place.peer_url());
    plan.arguments.push(cluster);
    let member = plan.start()?;
    member.wait_ready()?;
    Ok(member)
}
