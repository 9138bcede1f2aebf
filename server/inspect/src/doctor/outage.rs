//! The diagnosis of a cluster without a leader, and of members that do not answer.

use super::{Finding, advice, problem};
use crate::survey::{Leadership, Row, State, View, name};
use crate::text;

/// The members that answer, with their states.
pub fn answering(view: &View) -> impl Iterator<Item = (&Row, &State)> {
    view.rows.iter().filter_map(|row| Some((row, row.state.as_ref().ok()?)))
}

/// Why a member gives no status, if the member itself has said so. It then runs, and may be a part of a quorum.
#[must_use]
pub fn refusal(row: &Row) -> Option<&str> {
    row.state.as_ref().err().map(String::as_str).filter(|reason| reason.contains("etcdserver: "))
}

/// The voters that run, and all voters, if the former are no quorum.
#[must_use]
pub fn lost_quorum(view: &View) -> Option<(usize, usize)> {
    let voters = || view.rows.iter().filter(|row| !row.is_learner);
    let mut alive = voters().filter(|row| row.state.is_ok() || refusal(row).is_some()).count();
    let mut all = voters().count();
    // Without a list of members, the rows are only the endpoints that the user has named.
    if view.rows.iter().all(|row| row.name.is_empty()) {
        for Leadership { reached, unreached, .. } in answering(view).map(|(_, it)| &it.leadership) {
            alive = alive.max(1 + reached.len());
            all = all.max(1 + reached.len() + unreached.len());
        }
    }
    (view.leader.is_none() && (alive > 0 || view.has_answer()) && 2 * alive <= all)
        .then_some((alive, all))
}

/// The member with the newest log among those that answer. A learner counts, because it may have acknowledged writes that
/// the surviving voters lack.
#[must_use]
pub fn best_survivor(view: &View) -> Option<(&Row, &State)> {
    // Equal logs must give the same member in each run, in whichever order the endpoints are named.
    answering(view).max_by_key(|(row, state)| {
        (
            state.last_entry,
            state.last_entry.is_none().then_some(state.raft_index),
            !row.is_learner,
            row.id,
        )
    })
}

/// Why no member leads, and then each member that waits for a quorum.
pub(super) fn diagnosis(view: &View) -> Vec<Finding> {
    if view.leader.is_some() || !view.has_answer() {
        return Vec::new();
    }
    let Some((alive, voters)) = lost_quorum(view) else {
        if view.rows.iter().any(|row| refusal(row).is_some()) {
            let lone = answering(view).map(|(row, _)| {
                problem(
                    format!("{} has no leader", name(row)),
                    "check the network between it and the others",
                )
            });
            return lone.collect();
        }
        let has_expired =
            answering(view).any(|(_, it)| it.certificate_seconds.is_some_and(|left| left <= 0.0));
        let remedy = match has_expired {
            true => "renew the expired certificates below: members refuse each other without them",
            false => {
                "check the members' disks, the network between them, and their logs for refused certificates; a quorum of them must run and be healthy"
            }
        };
        return vec![problem("no member leads, so writes wait".to_owned(), remedy)];
    };
    let how = match best_survivor(view) {
        Some((_, State { last_entry: Some(_), .. })) => "run `kvctl cluster recover`".to_owned(),
        best => {
            let best = best.map(|(row, _)| name(row)).unwrap_or_default();
            format!("start {best} once with --force-new-cluster")
        }
    };
    let lost = problem(
        format!(
            "the quorum is lost: {alive} of {voters} members answer, so no member leads, and writes wait"
        ),
        format!(
            "start the others, or mend the network to them; that loses nothing. If they are lost for good, keep them stopped, and {how}: see \"Quorum loss\" in recover.md"
        ),
    );
    let waiting = answering(view).map(|(row, _)| {
        advice(
            format!("{} is alive, but has no quorum", name(row)),
            "keep it running, and keep its data",
        )
    });
    std::iter::once(lost).chain(waiting).collect()
}

/// The finding about a member that gives no status.
pub(super) fn silent(view: &View, row: &Row, refused: &[(&str, &str)]) -> Option<Finding> {
    let reason = text::key(row.state.as_ref().err()?.as_bytes());
    let id = format!("{:x}", row.id);
    let is_reached = answering(view).any(|(_, state)| state.leadership.reached.contains(&id));
    let is_dead = reason.to_lowercase().contains("connection refused");
    let step = match refused.iter().find(|(endpoint, _)| *endpoint == row.endpoint) {
        Some((_, remedy)) => (*remedy).to_owned(),
        None if ["user name is empty", "permission denied"].iter().any(|it| reason.ends_with(it)) => "authentication is on: add --user".to_owned(),
        None if row.id != 0 && row.name.is_empty() => {
            format!("start it, or take its addition back with `kvctl member remove {id}`")
        }
        None if is_reached => {
            "unless it has just died, it runs, because other members reach it: check its client URL, and the network from this host; its /readyz says if it waits".to_owned()
        }
        None => {
            let step = match is_dead {
                true => "it is dead, because its host refuses connections: start it, and read its log if it ends again",
                false => "it is unreachable: check its host and the network; if it runs, its log and /readyz say why it waits",
            };
            // A replacement needs a quorum.
            let replace = view.leader.filter(|_| row.id != 0).map(|_| {
                format!(". If its data is lost for good, run `kvctl member remove {id}`, and add a member: see \"Adding a member\" in members.md")
            });
            format!("{step}{}", replace.unwrap_or_default())
        }
    };
    Some(problem(format!("{} does not answer: {reason}", name(row)), step))
}
