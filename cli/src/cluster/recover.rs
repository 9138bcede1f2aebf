//! `cluster recover`: after the loss of the quorum, compares what is left, and lets the best survivor continue alone.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use clap::Args;
use humantime::format_rfc3339_seconds;
use kvd_backup::Rescue;
use kvd_core::ids::{Index, MemberId};
use kvd_inspect::doctor::{answering, best_survivor, lost_quorum, refusal};
use kvd_inspect::metrics::{label, value};
use kvd_inspect::survey::{Row, View, name};
use kvd_inspect::{address, shell};
use tokio::time::{Instant, sleep};

use crate::failure::Failure;
use crate::global::Global;
use crate::output::progress::note;
use crate::output::question::{agrees, has_person};
use crate::output::{Format, Outcome, terminal};
use crate::survey::{Reader, refused_certificates};
use crate::transfer::snapshot::backups;

const POLL: Duration = Duration::from_millis(200);
/// The member stops, opens its state again, and waits for the others to respond.
const RESTART_TIMEOUT: Duration = Duration::from_secs(300);

/// Continue with the best surviving member after the quorum is lost for good
///
/// Compares the members that answer, and says which has the most. It refuses if a quorum answers. Without --data-dir, it
/// changes nothing. With it, on that member's host, the member restarts itself as the only member of the cluster; nothing
/// remains that could act again. Writes that only the silent members have are lost, so start these instead if you can.
/// The revision rises as after a restore, so that all clients read again.
#[derive(Args)]
#[command(after_help = "\
Example:
  kvctl cluster recover || echo 'there is nothing to recover'")]
pub(super) struct Recover {
    /// Data directory of the best survivor, on this host
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Also compare the scheduled backups in this location
    #[arg(long, value_name = "URL")]
    backups: Option<PathBuf>,
    /// Continue although the cluster's scheduled backups may have later writes
    #[arg(long, conflicts_with = "backups")]
    without_backups: bool,
    /// Keep the revision and the history; revisions may then repeat with other writes, unnoticed by clients that watch
    #[arg(long)]
    keep_revision: bool,
    /// Confirm that the silent members are stopped, and will stay stopped
    #[arg(long)]
    yes: bool,
}

impl Recover {
    pub(super) async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        global.printer.allow(&[Format::Simple])?;
        let view = View::new(None, &Reader::new(global)?.read().await);
        if let Some((endpoint, remedy)) = refused_certificates(global, &view).await.first() {
            let endpoint = terminal::key(endpoint.as_bytes());
            return Err(Failure::error(format!(
                "nothing was changed: a member runs at {endpoint}, and may have a quorum, but a certificate is refused: {remedy}"
            )));
        }
        let best = choose(&view)?;
        let mut text = comparison(&view, &best);
        if let Some(location) = &self.backups {
            let (revision, time) = newest_backup(location).await?;
            let time = format_rfc3339_seconds(time);
            text += &format!("The newest backup ends with revision {revision}, at {time}.\n");
            if revision > best.revision {
                let advice = "nothing was changed: the backup has more than any survivor. See \"Restoring a whole cluster\" in \
                              recover.md; to give up its later writes instead, use --without-backups";
                return Ok(Outcome::failed(text.into(), Failure::error(advice)));
            }
        }
        let has_backups = answering(&view).any(|(_, state)| state.backups.is_some());
        if has_backups && self.backups.is_none() && !self.without_backups {
            let advice = "nothing was changed: this cluster writes backups, which may have later writes. Add --backups with \
                          the value of its --backup-to, or --without-backups";
            return Ok(Outcome::failed(text.into(), Failure::error(advice)));
        }
        let revisions = match (best.can_skip, self.keep_revision) {
            (true, true) => 0,
            (false, false) => {
                let advice = "nothing was changed: 0.3.0 cannot raise the revision, so clients that watch could miss \
                              writes. Upgrade that member; or add --keep-revision, and restart those clients afterwards";
                return Ok(Outcome::failed(text.into(), Failure::error(advice)));
            }
            // 0.3.0 knows only this request.
            _ => kvd_core::limits::REVISIONS_SKIPPED.into(),
        };
        let Some(data_dir) = &self.data_dir else {
            return Ok(Outcome::printed(text + &self.steps(global, &best)));
        };
        text.lines().for_each(note);
        if !self.yes && !has_person() {
            return Err(Failure::bad_args(
                "add --yes to confirm that the silent members stay stopped",
            ));
        }
        if !self.yes
            && !agrees("Are all silent members stopped, and will they stay stopped?").await?
        {
            return Err(Failure::error("nothing was changed"));
        }
        if !request(data_dir, &best, revisions).await? {
            let now = View::new(None, &Reader::new(global)?.read().await);
            let reason = match choose(&now) {
                Err(changed) => return Err(changed),
                Ok(now) if (now.id, now.last_index) != (best.id, best.last_index) => {
                    "the survivors have changed meanwhile; repeat the command".to_owned()
                }
                Ok(_) => {
                    format!("{} is not the data directory of {}", data_dir.display(), best.name)
                }
            };
            return Err(Failure::error(format!("nothing was changed: {reason}")));
        }
        note(&format!("{} restarts", best.name));
        until_alone(global, &best).await?;
        Ok(Outcome::printed(format!(
            "{} is now the only member, and serves. Add new members with `kvctl member token` and `kvctl member join`.\n",
            best.name
        )))
    }
}

/// The member that is to continue.
struct Best {
    id: u64,
    name: String,
    endpoint: String,
    last_index: u64,
    revision: i64,
    can_skip: bool,
}

fn choose(view: &View) -> Result<Best, Failure> {
    let refuse = |reason: &str| Err(Failure::error(format!("nothing was changed: {reason}")));
    if let Some((row, reason)) = view.rows.iter().find_map(|row| Some((row, refusal(row)?))) {
        let (name, reason) = (name(row), terminal::key(reason.as_bytes()));
        return refuse(&format!(
            "{name} runs, and may have a quorum, but says: {reason}. Add --user"
        ));
    }
    let Some((row, state)) = best_survivor(view) else {
        let reason = view.rows.iter().find_map(|row| row.state.as_ref().err());
        let reason = terminal::key(reason.map_or(&b"there is no endpoint"[..], String::as_bytes));
        return refuse(&format!(
            "no member answers at these endpoints ({reason}). Give the members' client URLs in --endpoints; only if none \
             of them starts, use `kvctl salvage`"
        ));
    };
    if lost_quorum(view).is_none() {
        return refuse(
            "a quorum answers, as far as these endpoints show. `kvctl doctor` says what else is wrong",
        );
    }
    let is_compared =
        |id: &&String| answering(view).any(|(row, _)| format!("{:x}", row.id) == **id);
    let mut reached = answering(view).flat_map(|(_, state)| &state.leadership.reached);
    if let Some(id) = reached.find(|id| !is_compared(id)) {
        let id = terminal::key(id.as_bytes());
        return refuse(&format!(
            "the member {id} runs too, and may have more. Add its client URL to --endpoints"
        ));
    }
    match state.last_entry.filter(|_| answering(view).all(|(_, it)| it.last_entry.is_some())) {
        Some((_, last_index)) => Ok(Best {
            id: row.id,
            name: name(row),
            endpoint: row.endpoint.clone(),
            last_index,
            revision: state.revision,
            can_skip: !state.release.as_ref().is_some_and(|it| it.starts_with("0.3.")),
        }),
        None => refuse(
            "this needs the metrics of kvd 0.3.0 or later. Start a survivor once with --force-new-cluster instead",
        ),
    }
}

fn comparison(view: &View, best: &Best) -> String {
    let line = |row: &Row| match &row.state {
        Ok(state) => {
            let (term, index) = state.last_entry.unwrap_or_default();
            format!(
                "{}: revision {}, last entry {index} of term {term}\n",
                name(row),
                state.revision
            )
        }
        Err(reason) => format!("{}: silent: {}\n", name(row), terminal::key(reason.as_bytes())),
    };
    let Best { name, revision, .. } = best;
    let mut lines = String::from_iter(view.rows.iter().map(line));
    let own = view.rows.iter().filter(|row| row.id == best.id).flat_map(|row| &row.state);
    let is_unlisted = |id: &&String| !view.rows.iter().any(|row| format!("{:x}", row.id) == **id);
    for id in own.flat_map(|state| &state.leadership.unreached).filter(is_unlisted) {
        lines += &format!("{name} does not reach the member {}\n", terminal::key(id.as_bytes()));
    }
    format!(
        "{lines}{name} has the most. Acknowledged writes after revision {revision} are lost if only silent members have them.\n"
    )
}

/// The revision and the time at which the newest backup ends.
async fn newest_backup(location: &Path) -> Result<(i64, SystemTime), Failure> {
    let histories = async { backups::open(location, None)?.histories().await }.await;
    let histories = histories.map_err(|error| Failure::error(format!("{error:#}")))?;
    let newest = histories.into_iter().flat_map(|(_, spans)| spans).max_by_key(|span| span.to);
    let span =
        newest.ok_or_else(|| Failure::error(format!("{} has no backup", location.display())))?;
    Ok((span.last_revision.unwrap_or(span.revision), span.to))
}

impl Recover {
    /// The commands that act, with the flags of this one.
    fn steps(&self, global: &Global, Best { name, endpoint, .. }: &Best) -> String {
        let word = |text: &str| shell::word(text.as_bytes());
        let backups = match &self.backups {
            Some(location) => format!(" --backups={}", word(&location.to_string_lossy())),
            None => if self.without_backups { " --without-backups" } else { "" }.to_owned(),
        };
        let keep = if self.keep_revision { " --keep-revision" } else { "" };
        let recover = format!(
            "kvctl cluster recover --endpoints={}{backups}{keep}",
            word(&global.options.endpoints.join(","))
        );
        // The hosts of the chart's members are named after their pods.
        let host = address::host(endpoint);
        let commands = match host.split_once('.').filter(|_| host.contains("-members.")) {
            Some((pod, _)) => format!(
                "  Helm: kubectl exec -it {} -- {recover} --data-dir=/var/lib/kvd/data",
                word(pod)
            ),
            None => format!(
                "  systemd: {recover} --data-dir=/var/lib/kvd\n  kubeadm: {recover} --data-dir=/var/lib/etcd"
            ),
        };
        format!(
            "To continue with {name}, make sure that the silent members stay stopped. Then run on its host, with the same certificates:\n{commands}\n"
        )
    }
}

/// Leaves the request in the data directory for its life, and returns whether the member has taken it.
async fn request(data_dir: &Path, best: &Best, skipped: u64) -> Result<bool, Failure> {
    let request =
        Rescue::GoAlone { member: MemberId(best.id), last: Index(best.last_index), skipped };
    let file = request.file(data_dir);
    let failed = |error| Failure::error(format!("{}: {error}", file.display()));
    fs::write(&file, request.text()).map_err(failed)?;
    let deadline = Instant::now() + Rescue::LIFE;
    while file.exists() && Instant::now() < deadline {
        sleep(POLL).await;
    }
    match fs::remove_file(&file) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(failed(error)),
        Ok(()) => Ok(false),
    }
}

/// Polls the metrics, which need no login.
async fn until_alone(global: &Global, best: &Best) -> Result<(), Failure> {
    let (reader, deadline) = (Reader::new(global)?, Instant::now() + RESTART_TIMEOUT);
    let (client, mut led_since) = (global.client()?, None);
    while Instant::now() < deadline {
        for endpoint in global.options.endpoints.iter().chain([&best.endpoint]) {
            let Ok(client) = client.at(endpoint) else { continue };
            let text = reader.metrics(&client, endpoint).await.unwrap_or_default();
            let is_best = label(&text, "etcd_server_id") == Some(format!("{:x}", best.id));
            if is_best && value(&text, "etcd_server_has_leader") == Some(1.0) {
                // This metric has one series for each member in its membership, reachable or not.
                if text.matches("\nkvd_state_hash_diverged{").count() == 1 {
                    return Ok(());
                }
                // It leads for a moment before it has applied the removal of the others.
                if led_since.get_or_insert_with(Instant::now).elapsed() > Rescue::LIFE {
                    return Err(Failure::error(
                        "the quorum has returned; `kvctl member list` shows its members",
                    ));
                }
            }
        }
        sleep(POLL).await;
    }
    Err(Failure::error(format!("{} does not serve yet; its log says why", best.name)))
}
