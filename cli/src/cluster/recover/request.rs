//! Leaves a request in a member's data directory, and waits for its effect.

use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use kvd_backup::Rescue;
use kvd_client::proto::members::{FactsReply, KnownMember};
use kvd_inspect::doctor::{answering, moved};
use kvd_inspect::metrics::value;
use kvd_inspect::survey::{Leadership, Row, View};
use kvd_inspect::survivor::Survivor;
use tempfile::NamedTempFile;
use tokio::time::{Instant, sleep};

use crate::failure::Failure;
use crate::global::Global;
use crate::survey::Reader;

const POLL: Duration = Duration::from_millis(200);

/// The member stops, opens its state again, and waits for the others to respond.
const RESTART_TIMEOUT: Duration = Duration::from_secs(300);

/// A member's stop ends within 30 s, and its next start answers probes after 2 s.
const STOP_TIMEOUT: Duration = Duration::from_secs(45);

/// Returns whether a member has taken the request within its life.
pub(super) async fn is_taken(data_dir: &Path, request: &Rescue) -> Result<bool, Failure> {
    let file = request.file(data_dir);
    let failed = |error: io::Error| Failure::error(format!("{}: {error}", data_dir.display()));
    let write = || {
        let mut new = NamedTempFile::new_in(file.parent().unwrap_or(data_dir))?;
        // The member may run as another user.
        new.as_file().set_permissions(Permissions::from_mode(0o644))?;
        new.write_all(request.text().as_bytes())?;
        Ok(new.persist(&file)?)
    };
    write().map_err(failed)?;
    let deadline = Instant::now() + Rescue::LIFE;
    while file.exists() && Instant::now() < deadline {
        sleep(POLL).await;
    }
    match fs::remove_file(&file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(failed(error)),
        Ok(()) => Ok(false),
    }
}

pub(super) async fn until_alone(
    global: &Global,
    row: &Row,
    best: &Survivor,
) -> Result<(), Failure> {
    let (reader, deadline) = (Reader::new(global)?, Instant::now() + RESTART_TIMEOUT);
    let client = global.client()?.at(&row.endpoint)?;
    // `None` while it has no leader.
    let is_alone = async || {
        if best.cluster.is_some() {
            let facts = reader.facts(&row.endpoint, None).await?;
            let has_applied = facts.status.as_ref()?.raft_applied_index > best.last.index.0;
            return (has_leader(&facts) && has_applied).then_some(facts.members.len() == 1);
        }
        // 0.3.0 has only metrics without a login.
        let text = reader.metrics(&client, &row.endpoint).await?;
        let Leadership { reached, unreached, .. } = Leadership::parse(&text);
        (value(&text, "etcd_server_has_leader")? > 0.0)
            .then_some(reached.is_empty() && unreached.is_empty())
    };
    let (mut led_since, mut started_at) = (None, Instant::now());
    while Instant::now() < deadline && started_at.elapsed() < STOP_TIMEOUT {
        let is_starting = match reader.facts(&row.endpoint, None).await {
            Some(facts) => facts.members.len() == 1,
            None => reader.is_alive(&row.endpoint).await,
        };
        if is_starting {
            started_at = Instant::now();
        }
        match is_alone().await {
            Some(true) => return Ok(()),
            // The process that took the request may still run.
            Some(false) if led_since.get_or_insert_with(Instant::now).elapsed() > Rescue::LIFE => {
                return Err(Failure::error(
                    "the quorum has returned; `kvctl member list` shows its members",
                ));
            }
            _ => sleep(POLL).await,
        }
    }
    Err(Failure::error(format!(
        "{} does not serve alone yet, and may have ended; its log says why",
        best.name
    )))
}

/// Waits until each member that gave facts has a leader, and all new URLs in its log.
pub(super) async fn until_moved(global: &Global, view: &View) -> Result<(), Failure> {
    let (reader, deadline) = (Reader::new(global)?, Instant::now() + Rescue::MOVE_TIMEOUT);
    let is_done = |facts: &FactsReply| {
        let is_listed = |new: &KnownMember| {
            facts.members.iter().all(|it| it.id != new.id || it.peer_urls == new.peer_urls)
        };
        has_leader(facts) && moved(view).all(is_listed)
    };
    while Instant::now() < deadline {
        let members = answering(view).filter(|(_, state)| state.facts.is_some());
        let facts = join_all(members.map(|(row, _)| reader.facts(&row.endpoint, None))).await;
        if facts.iter().all(|it| it.as_ref().is_some_and(is_done)) {
            return Ok(());
        }
        sleep(POLL).await;
    }
    Err(Failure::error(
        "not all members reach each other at these peer URLs; no write was lost. Check the network, and their logs for \
         refused certificates: those, and --initial-cluster, must name the new hosts",
    ))
}

pub(super) fn has_leader(facts: &FactsReply) -> bool {
    facts.status.as_ref().is_some_and(|status| status.leader != 0)
}
