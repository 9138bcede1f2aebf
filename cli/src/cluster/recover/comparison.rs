//! Gathers everything that is left of a cluster, and says whether a running member has the most.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::Path;

use futures_util::future::join_all;
use kvd_backup::Salvage;
use kvd_inspect::doctor::{answering, lost_quorum, moved, refusal, survivors};
use kvd_inspect::survey::{Row, View, name};
use kvd_inspect::survivor::{Choice, Kind, Survivor, choose};

use super::request::has_leader;
use super::{Recover, unchanged};
use crate::failure::Failure;
use crate::global::Global;
use crate::output::terminal;
use crate::survey::{Reader, refused_certificates};
use crate::transfer::snapshot::backups;

/// Entries before each survivor's last committed one that are compared.
const COMPARED: u64 = 32;

pub(super) struct Comparison {
    pub(super) view: View,
    /// The members that answer, in the order of the view; then stopped directories and backups.
    pub(super) survivors: Vec<Survivor>,
    pub(super) choice: Choice,
    /// The highest revision that was found, also in a history that is given up.
    pub(super) revision_max: i64,
    /// Why members that run could not be compared.
    uncompared: Vec<String>,
}

impl Comparison {
    pub(super) async fn of_members(global: &Global, flags: &Recover) -> Result<Self, Failure> {
        let mut reader = Reader::new(global)?;
        let reading = reader.read().await;
        let all = View::new(None, &reading);
        let (given_up, kept): (Vec<_>, _) = reading
            .into_iter()
            .zip(&all.rows)
            .partition(|(_, row)| flags.without.contains(&name(row)));
        // Such a member may accept writes, and the survivor would refuse to go on without it.
        if let Some((_, row)) = given_up.iter().find(|(_, row)| row.state.is_ok())
            && (lost_quorum(&all).is_none()
                || answering(&all).any(|(_, it)| it.facts.as_ref().is_some_and(has_leader)))
        {
            return Err(unchanged(&format!("with {}, a quorum runs: stop it first", name(row))));
        }
        let view = View::new(None, &kept.into_iter().map(|(seen, _)| seen).collect());
        check_access(global, &view).await?;
        let survivors = survivors(&view);
        let Some(choice) = choose(&survivors) else {
            let reason = view.rows.iter().find_map(|row| row.state.as_ref().err());
            let reason =
                terminal::key(reason.map_or(&b"there is no endpoint"[..], String::as_bytes));
            return Err(unchanged(&format!(
                "no member answers at these endpoints ({reason}). Give the members' client URLs in --endpoints; only if \
                 none of them starts, use `kvctl salvage`"
            )));
        };
        if let Some(unknown) =
            flags.members_given_up().find(|it| !all.rows.iter().any(|row| name(row) == **it))
        {
            return Err(Failure::bad_args(format!(
                "--without: {unknown:?} is no member, and not in --stopped"
            )));
        }
        let uncompared = uncompared(&reader, &view, given_up.iter().map(|(seen, _)| seen.id)).await;
        Ok(Self { view, survivors, choice, revision_max: all.revision, uncompared })
    }

    /// Adds the stopped directories and the backups, and compares the logs' entries.
    pub(super) async fn with_others(
        mut self,
        global: &Global,
        flags: &Recover,
    ) -> Result<Self, Failure> {
        for directory in &flags.stopped {
            let read = Salvage::read(std::slice::from_ref(directory), &std::env::temp_dir(), false);
            for survivor in read.map_err(|error| unchanged(&format!("{error:#}")))?.survivors() {
                self.revision_max = self.revision_max.max(survivor.revision);
                if !flags.without.iter().any(|name| directory == Path::new(name)) {
                    self.survivors.push(survivor);
                }
            }
        }
        if let Some(location) = &flags.backups {
            let journals = backups::journals(location, self.best()).await?;
            self.survivors
                .extend(journals.survivors.into_iter().filter(|_| !flags.without_backups));
            self.revision_max = self.revision_max.max(journals.revision_max);
        }
        // A response with large entries ends early.
        let ends = self.survivors.iter().map(|it| it.committed.index.0);
        let starts = BTreeSet::from_iter(ends.flat_map(|end| [end.saturating_sub(COMPARED), end]));
        let reader = Reader::new(global)?;
        for (survivor, (row, state)) in self.survivors.iter_mut().zip(answering(&self.view)) {
            for from in starts.iter().filter(|_| state.facts.is_some()) {
                let facts = reader.facts(&row.endpoint, Some(*from)).await;
                let silent =
                    || unchanged(&format!("{} answers no longer; repeat the command", name(row)));
                survivor.note_entries(&facts.ok_or_else(silent)?);
            }
        }
        self.choice = choose(&self.survivors).expect("a member answers");
        Ok(self)
    }

    pub(super) fn best(&self) -> &Survivor {
        &self.survivors[self.choice.best]
    }

    /// The row of a survivor that is a running member.
    pub(super) fn row(&self, at: usize) -> &Row {
        answering(&self.view).nth(at).expect("the members come first").0
    }

    pub(super) fn writes_backups(&self) -> bool {
        answering(&self.view)
            .any(|(_, it)| it.facts.as_ref().map_or(it.backups.is_some(), |it| it.writes_backups))
    }

    /// The running member that has the most; or why there is none, and how to get the rest.
    pub(super) fn best_member(&self) -> Result<&Row, String> {
        if let Some(reason) = self.uncompared.first() {
            return Err(reason.clone());
        }
        if answering(&self.view).any(|(_, it)| it.facts.is_none() && it.last_entry.is_none()) {
            return Err("this needs kvd 0.3.0 or later. Start a survivor once with --force-new-cluster instead".to_owned());
        }
        if let Some(rival) = self.choice.rivals.first() {
            let [one, other] = [rival.at, rival.of].map(|at| way_to_give_up(&self.survivors[at]));
            return Err(format!(
                "{}. Only one history can go on: {one}; or {other}",
                rival.describe(&self.survivors)
            ));
        }
        let (name, give_up) = (&self.best().name, way_to_give_up(self.best()));
        match self.best().kind {
            Kind::Backup => Err(format!(
                "the backup has more than any survivor. See \"Restoring a whole cluster\" in recover.md; or {give_up}"
            )),
            Kind::Directory => Err(format!(
                "{name} has more than any running member. Start its member, and repeat this command; if it does not \
                 start, stop all, and give their directories to `kvctl salvage`; or {give_up}"
            )),
            Kind::Learner | Kind::Voter => Ok(self.row(self.choice.best)),
        }
    }

    /// One line for each survivor, and for each member that is silent.
    pub(super) fn text(&self) -> String {
        let mut text = String::new();
        let mut line = |line: String| writeln!(text, "{line}").expect("a string takes any text");
        for Survivor { name, revision, last, lineage, .. } in &self.survivors {
            let history = lineage.id().map(|_| format!(", in {lineage}")).unwrap_or_default();
            line(format!(
                "{name}: revision {revision}, last entry {} of term {}{history}",
                last.index, last.term
            ));
        }
        for row in &self.view.rows {
            if let Err(reason) = &row.state {
                line(format!("{}: silent: {}", name(row), terminal::key(reason.as_bytes())));
            }
        }
        if moved(&self.view).next().is_some() {
            line("A member has a new peer URL. If the silent ones have moved too, give their new client URLs in --endpoints.".to_owned());
        }
        text
    }
}

/// A member that refuses this client runs, and may have a quorum.
async fn check_access(global: &Global, view: &View) -> Result<(), Failure> {
    if let Some((endpoint, remedy)) = refused_certificates(global, view).await.first() {
        let endpoint = terminal::key(endpoint.as_bytes());
        return Err(unchanged(&format!(
            "a member runs at {endpoint}, and may have a quorum, but a certificate is refused: {remedy}"
        )));
    }
    let Some((row, reason)) = view.rows.iter().find_map(|row| Some((row, refusal(row)?))) else {
        return Ok(());
    };
    let (name, reason) = (name(row), terminal::key(reason.as_bytes()));
    Err(unchanged(&format!("{name} runs, and may have a quorum, but says: {reason}. Add --user")))
}

/// The members that give no facts, although another member reaches them, or their process answers probes.
async fn uncompared(
    reader: &Reader<'_>,
    view: &View,
    given_up: impl Iterator<Item = u64>,
) -> Vec<String> {
    let mut reached = BTreeSet::new();
    for (_, state) in answering(view) {
        let members = state.facts.iter().flat_map(|facts| &facts.members);
        reached.extend(members.filter(|it| it.is_reached).map(|it| it.id));
        reached.extend(state.leadership.reached.iter().flat_map(|id| u64::from_str_radix(id, 16)));
    }
    let known = answering(view).map(|(row, _)| row.id).chain(given_up).collect();
    let hidden = reached.difference(&known).map(|id| {
        format!("the member {id:x} runs too, and may have more. Add its client URL to --endpoints")
    });
    let waiting = view.rows.iter().filter(|row| row.id != 0 && row.state.is_err()).map(async |row| {
        let name = name(row);
        reader.is_alive(&row.endpoint).await.then(|| {
            format!(
                "{name} runs and may have more, but has not started yet; its /readyz says why. Wait for it; or stop it, \
                 and name its directory in --stopped; or give it up with --without={name}"
            )
        })
    });
    hidden.chain(join_all(waiting).await.into_iter().flatten()).collect()
}

fn way_to_give_up(Survivor { name, kind, .. }: &Survivor) -> String {
    match kind {
        Kind::Backup => format!("add --without-backups to give up {name}"),
        Kind::Directory => {
            format!("add --without={name} to give it up (`kvctl salvage` can read it later)")
        }
        Kind::Learner | Kind::Voter => {
            format!("save {name} with `kvctl snapshot save`, and give it up with --without={name}")
        }
    }
}
