//! The command line of a run, and what follows from it on this machine.

use std::env;
use std::ffi::OsStr;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use clap::{Args, ValueEnum, value_parser};
use humantime::{format_duration, parse_duration};
use kvd_kit::programs;

use crate::fault::Fault;
use crate::workload_kind::Workload;
use crate::{clock, go, namespaces};

/// The longest fault. The checker waits [five times as long](crate::recorder) for a write of unknown outcome.
pub(crate) const FAULT_TIME_MAX: Duration = Duration::from_secs(120);

/// The flags of `run`.
#[derive(Args, Clone, Debug)]
pub struct Settings {
    /// Workloads that run together: register, large, set, append, wr, lock, lock-unfenced, watch, lease, request-id,
    /// kubernetes, backup; or all, which leaves out lock-unfenced
    #[arg(long, value_delimiter = ',', default_value = "register", value_name = "NAMES")]
    workload: Vec<String>,
    /// Faults that take turns: kill, kill-all, pause, partition-{majority,bridge,ring,one-way,flap}, delay, loss,
    /// clock-{jump,drift}, power-cut, file-{flip,cut}, disk-{slow,stall,full}, members, compact, upgrade; a family such
    /// as partition; all of these; or none. The steps of an operator: restart, restart-wrong-list, pause-{majority,all},
    /// replace, replace-by-kvctl, grow, learner-{promote,drop}, url-{update,move}-first,
    /// join-{wrong-list,as-new,wrong-token,elsewhere}, data-{copy,old,swap,move}, log-{move,damage}, swallow, no-space, no-volume,
    /// force-{in-turn,at-once}, restore, restore-unraised; or operator for all steps
    #[arg(long, value_delimiter = ',', default_value = "kill,pause", value_name = "NAMES")]
    faults: Vec<String>,
    /// Up to this many faults at a time
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u8).range(1..=3), value_name = "N")]
    pub(crate) mix: u8,
    /// How long the clients work; a fault that has begun is completed
    #[arg(long, default_value = "1m", value_parser = parse_duration)]
    pub(crate) time: Duration,
    /// Instead of --time: end when each fault has had this many turns
    #[arg(long, conflicts_with = "time", value_parser = value_parser!(u16).range(1..), value_name = "N")]
    pub(crate) rounds: Option<u16>,
    /// How long a fault lasts; half as much time without a fault comes before it
    #[arg(long, default_value = "5s", value_parser = parse_duration, value_name = "TIME")]
    pub(crate) fault_time: Duration,
    /// The members' program [default: kvd beside this program]
    #[arg(long, value_name = "PATH")]
    server: Option<PathBuf>,
    /// One more flag for all members, such as --server-flag=--unsafe-no-fsync; can be repeated
    #[arg(long, allow_hyphen_values = true, value_name = "FLAG")]
    pub(crate) server_flag: Vec<String>,
    /// The program with which the members begin, such as the previous release; the fault upgrade replaces it by --server
    #[arg(long, value_name = "PATH")]
    pub(crate) upgrade_from: Option<PathBuf>,
    /// Number of members
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u8).range(1..=9), value_name = "N")]
    members: u8,
    /// Use mTLS for clients and between members
    #[arg(long)]
    pub(crate) tls: bool,
    /// Turn authentication on; the workloads log in as a user who is not root
    #[arg(long)]
    pub(crate) users: bool,
    /// Set quotas on the workloads' keys, and check their usage at the end; the workload set fills its quota
    #[arg(long)]
    pub(crate) quotas: bool,
    /// Operations per second of all clients together, at most
    #[arg(long, default_value_t = 200, value_parser = value_parser!(u32).range(1..=100_000), value_name = "N")]
    pub(crate) rate: u32,
    /// How long a client waits for a response
    #[arg(long, default_value = "1s", value_parser = parse_duration, value_name = "TIME")]
    pub(crate) timeout: Duration,
    /// Ask for serializable reads, which may be stale
    #[arg(long)]
    pub(crate) serializable: bool,
    /// Determines the faults and the clients' choices, but not the timing [default: random]
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// The directory for the results; it must be new or empty [default: store/TIME-SEED]
    #[arg(long, value_name = "DIRECTORY")]
    pub(crate) out: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) judges: Judges,
}

/// The flags that choose the checkers.
#[derive(Args, Clone, Debug)]
pub struct Judges {
    /// Do not ask Porcupine, even if it is at hand
    #[arg(long)]
    no_porcupine: bool,
}

impl Judges {
    /// Finds or builds Porcupine, or notes why there is no second verdict.
    pub fn porcupine(&self, notes: &mut Vec<String>) -> Option<PathBuf> {
        let note = |error| notes.push(format!("Porcupine gave no verdict; it needs Go: {error:#}"));
        (!self.no_porcupine).then(go::porcupine)?.map_err(note).ok()
    }
}

/// The settings, with all names and defaults resolved.
#[derive(Clone, Debug)]
pub(crate) struct Orders {
    pub(crate) settings: Settings,
    pub(crate) workloads: Vec<Workload>,
    pub(crate) faults: Vec<Fault>,
    pub(crate) members: usize,
    pub(crate) seed: u64,
    pub(crate) server: PathBuf,
    /// The server and its release, such as `kvd 0.2.0`.
    pub(crate) version: String,
    pub(crate) is_kvd: bool,
    /// What `all` left out, and why.
    pub(crate) notes: Vec<String>,
}

impl Orders {
    /// Fails if the run cannot do what a flag names.
    pub(crate) fn new(mut settings: Settings) -> anyhow::Result<Self> {
        let times = [settings.time, settings.fault_time, settings.timeout];
        ensure!(!times.contains(&Duration::ZERO), "--time, --fault-time and --timeout cannot be 0");
        let longest = settings.fault_time.max(settings.timeout);
        ensure!(longest <= FAULT_TIME_MAX, "--fault-time and --timeout are at most 2m");
        ensure!(settings.time.as_secs() <= 365 * 86_400, "--time is at most 365d");
        let beside = env::current_exe()?.with_file_name("kvd");
        let (server, version) = identify(settings.server.as_ref().unwrap_or(&beside))
            .context("--server names no program that runs; `cargo build --release` builds kvd")?;
        if let Some(old) = &mut settings.upgrade_from {
            *old = identify(old).context("--upgrade-from names no program that runs")?.0;
        }
        let mut orders = Self {
            workloads: Vec::new(),
            faults: Vec::new(),
            members: settings.members.into(),
            seed: settings.seed.unwrap_or_else(|| fresh_seed().into()),
            server,
            is_kvd: version.starts_with("kvd "),
            version,
            notes: Vec::new(),
            settings,
        };
        let mut notes = Vec::new();
        let (words, notes_of) = (&orders.settings.workload, &mut notes);
        orders.workloads =
            choose("workload", words, Workload::named, |it| orders.allows(it), notes_of)?;
        let (words, notes_of) = (&orders.settings.faults, &mut notes);
        orders.faults = choose("fault", words, Fault::named, |it| orders.can_cause(it), notes_of)?;
        let is_upgraded = orders.faults.contains(&Fault::Upgrade);
        ensure!(
            is_upgraded || orders.settings.upgrade_from.is_none(),
            "--upgrade-from needs the fault upgrade"
        );
        ensure!(orders.is_kvd || !orders.settings.quotas, "--quotas needs kvd as --server");
        let has_turns = orders.settings.rounds.is_none() || !orders.faults.is_empty();
        ensure!(has_turns, "--rounds needs a fault");
        Ok(Self { notes, ..orders })
    }

    /// The run in a few words.
    pub(crate) fn title(&self) -> String {
        let (workloads, faults) =
            (self.settings.workload.join(", "), self.settings.faults.join(", "));
        let reads = if self.settings.serializable { " with serializable reads" } else { "" };
        format!("{}{reads}: workload {workloads}; faults {faults}", self.version)
    }

    /// The settings with which no store promises a valid history.
    pub(crate) fn provocations(&self) -> Vec<String> {
        let has_no_sync = self
            .settings
            .server_flag
            .iter()
            .any(|it| it.contains("unsafe-no-fsync") && !it.ends_with("=false"));
        let all = [
            (
                self.settings.serializable,
                "the clients asked for serializable reads, which may be stale",
            ),
            (
                self.workloads.contains(&Workload::LockUnfenced),
                "the clients used a lock without fencing",
            ),
            (has_no_sync, "the members were told not to sync"),
        ];
        all.iter().filter(|(is_set, _)| *is_set).map(|(_, text)| (*text).to_owned()).collect()
    }

    /// The program that restores, and replaces members.
    pub(crate) fn kvctl(&self) -> PathBuf {
        self.server.with_file_name("kvctl")
    }

    /// Whether the run counts the merged files and the removed dictionaries in the members' logs.
    pub(crate) fn counts_upkeep(&self) -> bool {
        self.is_kvd && self.workloads.contains(&Workload::Large)
    }

    /// The command that repeats the run.
    pub(crate) fn command(&self) -> String {
        let settings = &self.settings;
        let time = |time| format_duration(time).to_string().replace(' ', "");
        let mut words = vec![
            quoted(env::current_exe().unwrap_or_else(|_| "kvd-chaos".into())),
            format!("run --workload {} --faults {}", names(&self.workloads), names(&self.faults)),
            format!("--mix {}", settings.mix),
            match settings.rounds {
                Some(rounds) => format!("--rounds {rounds}"),
                None => format!("--time {}", time(settings.time)),
            },
            format!("--fault-time {} --members {}", time(settings.fault_time), self.members),
            format!("--rate {} --timeout {}", settings.rate, time(settings.timeout)),
            format!("--seed {} --server {}", self.seed, quoted(&self.server)),
        ];
        let flags = settings.server_flag.iter();
        words.extend(flags.map(|flag| format!("--server-flag={}", quoted(flag))));
        let old = settings.upgrade_from.iter();
        words.extend(old.map(|old| format!("--upgrade-from {}", quoted(old))));
        let switches = [
            (settings.tls, "--tls"),
            (settings.users, "--users"),
            (settings.quotas, "--quotas"),
            (settings.serializable, "--serializable"),
            (settings.judges.no_porcupine, "--no-porcupine"),
        ];
        words.extend(switches.iter().filter(|(is_on, _)| *is_on).map(|(_, it)| (*it).to_owned()));
        words.join(" ")
    }

    fn allows(&self, workload: Workload) -> anyhow::Result<()> {
        if matches!(workload, Workload::RequestId | Workload::Backup) {
            ensure!(self.is_kvd, "it needs kvd as --server");
        }
        if workload == Workload::Backup {
            ensure!(self.settings.upgrade_from.is_none(), "earlier releases write other backups");
            ensure!(self.kvctl().is_file(), "it needs {}", self.kvctl().display());
        }
        Ok(())
    }

    fn can_cause(&self, fault: Fault) -> anyhow::Result<()> {
        let needs_others = fault.is_of_network() || fault.costs_data() || fault.is_step();
        ensure!(self.members >= 3 || !needs_others, "it needs three members or more");
        ensure!(!fault.needs_disks() || namespaces::is_real_root(), "it needs root");
        let has_backups = self.workloads.contains(&Workload::Backup);
        ensure!(!fault.is_disaster() || !has_backups, "the workload backup knows only one history");
        match fault {
            Fault::NoVolume if !self.is_kvd => bail!("it needs kvd as --server"),
            Fault::ReplaceByKvctl if self.settings.tls => bail!("it does not work with --tls"),
            Fault::ReplaceByKvctl | Fault::Restore | Fault::RestoreUnraised => {
                ensure!(self.is_kvd, "it needs kvd as --server");
                ensure!(self.kvctl().is_file(), "it needs {}", self.kvctl().display());
                Ok(())
            }
            Fault::LogDamage | Fault::Sectors if !self.is_kvd => bail!("it needs kvd as --server"),
            Fault::Swallow => {
                let mut all =
                    self.settings.faults.iter().filter_map(|it| Fault::named(it)).flatten();
                ensure!(!all.any(Fault::is_of_network), "it cannot run with faults of the network");
                Ok(())
            }
            Fault::Upgrade if self.settings.upgrade_from.is_none() => {
                bail!("it needs --upgrade-from")
            }
            Fault::DiskSlow => go::slowsync().map(drop).context("it needs Go"),
            _ if fault.is_of_network() => {
                let opened = File::options().read(true).write(true).open("/dev/net/tun");
                opened.map(drop).context("it needs access to /dev/net/tun")
            }
            _ if fault.is_of_clock() => clock::ensure_supported(),
            _ => Ok(()),
        }
    }
}

/// The kinds that these words name. `all` and `operator` leave out those that are impossible; any other word fails then.
fn choose<T: ValueEnum + Copy + Ord>(
    noun: &str,
    words: &[String],
    named: fn(&str) -> Option<Vec<T>>,
    check: impl Fn(T) -> anyhow::Result<()>,
    notes: &mut Vec<String>,
) -> anyhow::Result<Vec<T>> {
    let mut chosen = Vec::new();
    for word in words {
        let unknown = || format!("there is no {noun} {word:?}: {}", names(T::value_variants()));
        let (kinds, before) = (named(word).with_context(unknown)?, chosen.len());
        for kind in kinds.iter().copied() {
            let name = names(&[kind]);
            match check(kind) {
                Ok(()) => chosen.push(kind),
                Err(why) if word == "all" || word == "operator" => {
                    notes.push(format!("The {noun} {name} was left out: {why:#}."));
                }
                Err(why) => bail!("the {noun} {name} is not possible: {why:#}"),
            }
        }
        if let Some(why) = notes.last().filter(|_| chosen.len() == before && !kinds.is_empty()) {
            bail!("nothing of {word} is possible. {why}");
        }
    }
    chosen.sort_unstable();
    chosen.dedup();
    Ok(chosen)
}

/// The kinds as the command line names them.
pub(crate) fn names<T: ValueEnum>(kinds: &[T]) -> String {
    let values = kinds.iter().filter_map(T::to_possible_value);
    let names: Vec<String> = values.map(|value| value.get_name().to_owned()).collect();
    if names.is_empty() { "none".to_owned() } else { names.join(",") }
}

/// The absolute path of a server, and its version.
fn identify(program: &Path) -> anyhow::Result<(PathBuf, String)> {
    let on_path = env::var_os("PATH").filter(|_| program.components().count() == 1);
    let mut found = on_path.iter().flat_map(env::split_paths).map(|folder| folder.join(program));
    let path = std::path::absolute(found.find(|path| path.is_file()).unwrap_or(program.into()))?;
    ensure!(path.is_file(), "{} is no file", path.display());
    let version = ask(&path, "--version")?;
    // kvd answers as etcd does, with its own release in place of the commit.
    let field = |name: &str| version.lines().find_map(|line| line.strip_prefix(name));
    let kvd = field("Git SHA: kvd-").map(|release| format!("kvd {release}"));
    let etcd = || field("etcd Version: ").map(|release| format!("etcd {release}"));
    Ok((path, kvd.or_else(etcd).unwrap_or_else(|| version.lines().take(1).collect())))
}

/// What a server prints for a flag such as `--help`.
pub(crate) fn ask(program: &Path, flag: &str) -> anyhow::Result<String> {
    let mut command = programs::command("timeout");
    let output = command.args(["--signal=KILL", "10"]).arg(program).arg(flag).output()?;
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    ensure!(
        output.status.success(),
        "`{} {flag}` failed, or took 10 s: {}",
        program.display(),
        printed.trim()
    );
    Ok(printed)
}

fn fresh_seed() -> u32 {
    rand::RngExt::random(&mut rand::make_rng::<rand::rngs::StdRng>())
}

/// One word for a shell.
fn quoted(word: impl AsRef<OsStr>) -> String {
    let word = word.as_ref().to_string_lossy();
    let is_plain = word.chars().all(|c| c.is_ascii_alphanumeric() || "-_./=:,".contains(c));
    if is_plain { word.into_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}
