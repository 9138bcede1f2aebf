//! The diagnosis of a cluster without a leader, and of members that do not answer.

use kvd_proto::members::{KnownMember, Part};

use super::{Finding, advice, problem};
use crate::survey::{Leadership, Row, State, View, name};
use crate::survivor::{Kind, Survivor, choose};
use crate::{shell, text};

/// The members that answer, with their states.
pub fn answering(view: &View) -> impl Iterator<Item = (&Row, &State)> {
    view.rows.iter().filter_map(|row| Some((row, row.state.as_ref().ok()?)))
}

/// Why a member gives no status, if the member itself has said so. It then runs, and may be a part of a quorum.
#[must_use]
pub fn refusal(row: &Row) -> Option<&str> {
    row.state.as_ref().err().map(String::as_str).filter(|reason| reason.contains("etcdserver: "))
}

/// The members that answer, in the order of [`answering`].
#[must_use]
pub fn survivors(view: &View) -> Vec<Survivor> {
    view.rows.iter().filter_map(Survivor::of_member).collect()
}

/// The members that run at other peer URLs than the cluster lists.
pub fn moved(view: &View) -> impl Iterator<Item = &KnownMember> {
    let facts = answering(view).flat_map(|(_, state)| &state.facts);
    facts.filter(|it| it.has_moved).flat_map(|it| &it.own)
}

/// The voters that run, and all voters, if the former are no quorum.
#[must_use]
pub fn lost_quorum(view: &View) -> Option<(usize, usize)> {
    let (alive, all) = voters_in_log(view).unwrap_or_else(|| listed_voters(view));
    (view.leader.is_none() && (alive > 0 || view.has_answer()) && 2 * alive <= all)
        .then_some((alive, all))
}

/// An election goes by the newest log. A list of members may be older, and shows a joining member as a voter.
fn voters_in_log(view: &View) -> Option<(usize, usize)> {
    let (_, best) = answering(view).nth(choose(&survivors(view))?.best)?;
    let voters = best.facts.as_ref()?.members.iter().filter(|it| it.part() == Part::Voter);
    let runs = |row: &Row| row.state.is_ok() || refusal(row).is_some();
    let is_alive = |it: &&KnownMember| {
        it.is_reached || view.rows.iter().any(|row| row.id == it.id && runs(row))
    };
    Some((voters.clone().filter(is_alive).count(), voters.count())).filter(|(_, all)| *all > 0)
}

fn listed_voters(view: &View) -> (usize, usize) {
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
    (alive, all)
}

/// Members of different histories, why no member leads, and then each member that waits for a quorum.
pub(super) fn diagnosis(view: &View) -> Vec<Finding> {
    let survivors = survivors(view);
    let Some(choice) = choose(&survivors) else { return Vec::new() };
    let remedy = "decide which history to keep, and replace the members of the other; before that, save their data with `kvctl snapshot save`";
    // A follower may not have learned its history yet.
    let is_led = |at| {
        let status = answering(view).nth(at).and_then(|(_, it)| it.facts.as_ref()?.status.as_ref());
        status.is_none_or(|it| it.leader != 0)
    };
    let rivals = choice.rivals.iter().filter(|it| !is_led(it.at) || !is_led(it.of));
    let mut findings = Vec::from_iter(rivals.map(|it| problem(it.describe(&survivors), remedy)));
    if view.leader.is_none() {
        findings.extend(new_addresses(view));
        if findings.is_empty() || lost_quorum(view).is_some() {
            findings.extend(without_leader(view, survivors));
        }
    } else {
        findings.extend(moved(view).map(|it| {
            let (name, urls) =
                (text::key(it.name.as_bytes()), shell::word(it.peer_urls.join(",").as_bytes()));
            advice(
                format!(
                    "{name} does not respond at its listed peer URL, and its flags have another one"
                ),
                format!(
                    "if it has moved, run `kvctl member update {:x} --peer-urls={urls}`",
                    it.id
                ),
            )
        }));
    }
    findings
}

fn new_addresses(view: &View) -> Option<Finding> {
    let at =
        |it: &KnownMember| text::key(format!("{}={}", it.name, it.peer_urls.join(",")).as_bytes());
    let moved = Vec::from_iter(moved(view).map(at)).join(", ");
    let remedy = match lost_quorum(view) {
        None => "run `kvctl cluster recover`; it stores the new URLs, and loses no write",
        Some(_) => {
            "if the others have moved too, they are not lost: give all new client URLs in --endpoints"
        }
    };
    (!moved.is_empty()).then(|| {
        problem(format!("members have new peer URLs, and do not find each other: {moved}"), remedy)
    })
}

fn without_leader(view: &View, mut survivors: Vec<Survivor>) -> Vec<Finding> {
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
    let how = match answering(view).all(|(_, it)| it.facts.is_some() || it.last_entry.is_some()) {
        true => "run `kvctl cluster recover`".to_owned(),
        false => {
            // This may be etcd. Only kvd is known to go on with a learner.
            survivors.retain(|it| it.kind == Kind::Voter);
            let best = choose(&survivors).map_or("a voter", |it| &survivors[it.best].name);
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
