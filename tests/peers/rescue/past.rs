//! Makes a random past with real programs, and notes the writes that each directory and each backup has.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::wait;
use kvd_tests::fault::caller::Caller;
use kvd_tests::operator::Operator;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::Value;

/// Acknowledged writes in their order: each has its own key, and its revision.
pub(super) type Writes = Vec<(String, i64)>;

/// A stopped data directory.
#[derive(Clone, Debug)]
pub(super) struct Disk {
    pub(super) path: PathBuf,
    pub(super) member: usize,
    /// A position in [`Past::histories`].
    pub(super) history: usize,
    pub(super) writes: Writes,
}

/// The location of the backups at one moment.
#[derive(Clone, Debug)]
pub(super) struct Backup {
    pub(super) path: PathBuf,
    /// For each position in [`Past::histories`].
    pub(super) writes: BTreeMap<usize, Writes>,
}

pub(super) struct Past {
    pub(super) cluster: Cluster,
    pub(super) operator: Operator,
    pub(super) random: StdRng,
    /// A further member is a learner.
    pub(super) voters: usize,
    pub(super) story: Vec<String>,
    /// The last one goes on.
    pub(super) histories: Vec<Writes>,
    pub(super) backup: Option<Backup>,
    /// The writes that the backups have now, and the ends of their histories that were seen.
    journal: Option<(Backup, BTreeSet<String>)>,
    running: BTreeSet<usize>,
    disks: Vec<Disk>,
    snapshot: Option<Writes>,
    restores: u64,
    was_rolled_back: bool,
    names: usize,
}

impl Past {
    pub(super) fn new(seed: u64) -> Result<Self> {
        let (mut random, mut operator) = (StdRng::seed_from_u64(seed), Operator::new(&[])?);
        let (voters, folder) =
            (if random.random_ratio(1, 4) { 5 } else { 3 }, operator.directory().to_owned());
        let backup = Backup { path: folder.join("backups"), writes: BTreeMap::new() };
        fs::create_dir(&backup.path)?;
        let journal = random.random_ratio(1, 3).then_some((backup, BTreeSet::new()));
        let flags = Vec::from_iter(
            journal.iter().map(|it| format!("--backup-to=file://{}", it.0.path.display())),
        );
        let cluster = Cluster::start_in(&Program::kvd()?, &vec![folder; voters], &flags)?;
        operator.export("KVCTL_ENDPOINTS", &cluster.endpoints().join(","));
        Ok(Self {
            cluster,
            operator,
            random,
            voters,
            story: vec![format!("{voters} voters")],
            histories: vec![Writes::new()],
            backup: None,
            journal,
            running: (0..voters).collect(),
            disks: Vec::new(),
            snapshot: None,
            restores: 0,
            was_rolled_back: false,
            names: 0,
        })
    }

    /// Ends with all members stopped.
    pub(super) fn happen(&mut self) -> Result<()> {
        self.write()?;
        self.save()?;
        for _ in 0..self.random.random_range(1..=5) {
            let (name, event): (_, fn(&mut Self) -> Result<()>) =
                match self.random.random_range(0..12) {
                    0..=2 => ("lag", Self::lag),
                    3..=5 => ("learner", Self::add_learner),
                    6 => ("save", Self::save),
                    7 => ("copy", |past| past.copy_all().map(drop)),
                    8 | 9 => ("restore", Self::restore),
                    10 => ("force", Self::force),
                    _ => ("roll back", Self::roll_back),
                };
            self.story.push(name.to_owned());
            event(self)?;
            self.write()?;
        }
        self.stop_all()?;
        self.backup = self.backup.take().or(self.journal.take().map(|it| it.0));
        Ok(())
    }

    /// The flag that the manual asks for after earlier restores.
    pub(super) fn bump(&self) -> String {
        match self.restores {
            0 => String::new(),
            count => format!("--bump-revision={}000000000", count + 1),
        }
    }

    pub(super) fn some_disks(&mut self, count: RangeInclusive<usize>) -> Vec<Disk> {
        self.disks.shuffle(&mut self.random);
        self.disks.iter().take(self.random.random_range(count)).cloned().collect()
    }

    /// Starts a minority of the voters and perhaps the learner, each on one of its directories.
    pub(super) fn start_survivors(&mut self) -> Result<Vec<Disk>> {
        let mut chosen: Vec<Disk> = Vec::new();
        self.disks.shuffle(&mut self.random);
        for disk in &self.disks {
            let voters = chosen.iter().chain([disk]).filter(|it| it.member < self.voters).count();
            // Members cannot tell the two sides of a rollback apart, and would mix them before any tool runs.
            let fits = |it: &Disk| {
                it.member != disk.member && (it.history == disk.history || !self.was_rolled_back)
            };
            if 2 * voters < self.voters && chosen.iter().all(fits) {
                chosen.push(disk.clone());
            }
        }
        for disk in &chosen {
            self.mount(disk)?;
            let has_ended = || self.cluster.members()[disk.member].has_ended();
            wait::until("the survivor has started", || {
                Ok(has_ended() || self.answers(disk.member))
            })?;
        }
        Ok(chosen)
    }

    pub(super) fn answers(&self, member: usize) -> bool {
        let answer = kvd_tests::http::ask(&self.cluster.endpoints()[member], "GET", "/version", "");
        answer.is_ok_and(|it| it.body.contains("etcdserver"))
    }

    /// Brings all voters back to a single one, with their old flags and empty disks, by the printed steps if there are any.
    pub(super) fn grow(&mut self, survivor: usize, steps: Option<&str>) -> Result<()> {
        self.story.push("grow".to_owned());
        let (operator, voters) =
            (Operator::new(&self.cluster.endpoints()[survivor..=survivor])?, self.voters);
        for at in (0..self.cluster.members().len()).filter(|at| *at != survivor) {
            self.cluster.member(at).kill()?;
        }
        for at in (0..voters).filter(|at| *at != survivor) {
            let member = self.cluster.member(at);
            let add = format!("member add m{at} --peer-urls={}", member.peer_url());
            let printed =
                steps.map(|it| it.lines().find(|line| line.contains(&add)).context(it.to_owned()));
            operator.run(printed.transpose()?.unwrap_or(&format!("kvctl {add}")))?;
            remove(member.data_dir())?;
            let state = ["new", "existing"][self.random.random_range(0..2)];
            member.arguments_mut().push(format!("--initial-cluster-state={state}"));
            member.restart().context("a lost member does not return")?;
        }
        operator.insist(&format!(
            "[ $(kvctl endpoint status --progress | grep -c ', voter') = {voters} ]"
        ))?;
        self.running = (0..voters).collect();
        self.write()
    }

    fn present(&self) -> &Writes {
        self.histories.last().expect("there is a first one")
    }

    fn new_name(&mut self, prefix: &str) -> String {
        self.names += 1;
        format!("{prefix}{:03}", self.names)
    }

    /// Writes, and waits until all running members have that.
    fn write(&mut self) -> Result<()> {
        let endpoints = self.cluster.endpoints();
        let voters = self.running.range(..self.voters).map(|at| endpoints[*at].clone());
        let caller = Caller::new(&Vec::from_iter(voters))?;
        let mut key = String::new();
        for _ in 0..self.random.random_range(1..12) {
            key = self.new_name("w");
            let revision = caller.put(&key, "value")?;
            self.histories.last_mut().expect("there is a first one").push((key.clone(), revision));
        }
        self.running.iter().try_for_each(|at| {
            wait::until("a member has it", || {
                Ok(caller.raw_get(&endpoints[*at], &key, true).is_ok_and(|it| it.count == 1))
            })
        })
    }

    fn lag(&mut self) -> Result<()> {
        let has_spare = 2 * (self.running.range(..self.voters).count() - 1) > self.voters;
        let mut able = Vec::from_iter(
            self.running.iter().copied().filter(|at| has_spare || *at >= self.voters),
        );
        able.shuffle(&mut self.random);
        able.first().map_or(Ok(()), |at| self.stop(*at).map(drop))
    }

    /// A voter may stop just before, so that it does not know the learner's client URL.
    fn add_learner(&mut self) -> Result<()> {
        if self.cluster.members().len() > self.voters || self.running.len() < self.voters {
            return self.lag();
        }
        let (place, others) = (self.cluster.place()?, Vec::from_iter(0..self.voters));
        self.operator.insist(&format!(
            "kvctl member add m{} --learner --peer-urls={}",
            self.voters,
            place.peer_url()
        ))?;
        if self.random.random() {
            self.lag()?;
        }
        let at = self.cluster.join(&place, &others, &[])?;
        self.running.insert(at);
        self.cluster.members()[at].wait_ready()
    }

    fn save(&mut self) -> Result<()> {
        let endpoint = &self.cluster.endpoints()[*self.running.first().context("a member runs")?];
        self.operator.run(&format!("KVCTL_ENDPOINTS={endpoint} kvctl snapshot save saved.db"))?;
        self.snapshot = Some(self.present().clone());
        Ok(())
    }

    fn restore(&mut self) -> Result<()> {
        self.stop_all()?;
        self.histories.push(self.snapshot.clone().context("the past begins with a snapshot")?);
        self.restores += 1;
        for at in 0..self.voters {
            let member = self.cluster.member(at);
            let is_needed = |flag: &&String| {
                ["--name", "--data-dir", "--initial-cluster=", "--initial-adv"]
                    .iter()
                    .any(|it| flag.starts_with(it))
            };
            let flags =
                Vec::from_iter(member.arguments().iter().filter(is_needed).cloned()).join(" ");
            self.operator.run(&format!("kvctl snapshot restore saved.db {flags}"))?;
            member.spawn()?;
            self.running.insert(at);
        }
        self.wait_ready()
    }

    fn force(&mut self) -> Result<()> {
        self.stop_all()?;
        self.disks.shuffle(&mut self.random);
        let disk = self
            .disks
            .iter()
            .find(|it| it.member < self.voters)
            .context("a voter has stopped")?
            .clone();
        self.histories.push(disk.writes.clone());
        self.cluster.member(disk.member).arguments_mut().push("--force-new-cluster".to_owned());
        self.mount(&disk)?;
        let member = self.cluster.member(disk.member);
        member.wait_ready()?;
        // Without the flag, so that it acts on a copy again.
        member.arguments_mut().pop();
        member.restart()?;
        self.grow(disk.member, None)
    }

    /// Returns to copies of all directories, after further writes.
    fn roll_back(&mut self) -> Result<()> {
        let copies = self.copy_all()?;
        self.write()?;
        self.stop_all()?;
        self.histories.push(copies[0].writes.clone());
        self.was_rolled_back = true;
        copies.iter().try_for_each(|disk| self.mount(disk))?;
        self.wait_ready()
    }

    fn copy_all(&mut self) -> Result<Vec<Disk>> {
        let copies = self.stop_all()?;
        copies.iter().try_for_each(|disk| self.mount(disk))?;
        self.wait_ready().map(|()| copies)
    }

    fn wait_ready(&self) -> Result<()> {
        self.running.iter().try_for_each(|at| self.cluster.members()[*at].wait_ready())
    }

    /// Also notes the writes in the backups, and perhaps keeps a copy of those.
    fn stop_all(&mut self) -> Result<Vec<Disk>> {
        let disks = self.running.clone().into_iter().map(|at| self.stop(at)).collect();
        let (present, name) = (self.present().clone(), self.new_name("backups"));
        let Some((backup, seen)) = &mut self.journal else { return disks };
        let listed = self.operator.run(&format!(
            "kvctl snapshot list -o json file://{} 2>/dev/null",
            backup.path.display()
        ))?;
        for span in serde_json::from_str::<Vec<Value>>(&listed)? {
            if seen.insert(span.to_string()) {
                let saved =
                    present.iter().filter(|it| Some(it.1) <= span["last_revision"].as_i64());
                backup.writes.insert(self.histories.len() - 1, saved.cloned().collect());
            }
        }
        if self.random.random_ratio(1, 3) {
            self.operator.run(&format!("cp -a {} {name}", backup.path.display()))?;
            self.backup =
                Some(Backup { path: self.operator.directory().join(name), ..backup.clone() });
        }
        disks
    }

    fn stop(&mut self, member: usize) -> Result<Disk> {
        let name = self.new_name(&format!("m{member}."));
        let (path, process) = (self.operator.directory().join(name), self.cluster.member(member));
        if self.random.random() { process.kill() } else { process.terminate().map(drop) }?;
        fs::rename(process.data_dir(), &path)?;
        // The reserve would make copies slow.
        self.operator.run(&format!("rm -f {}/member/ballast", path.display()))?;
        self.running.remove(&member);
        let disk = Disk {
            path,
            member,
            history: self.histories.len() - 1,
            writes: self.present().clone(),
        };
        self.disks.push(disk.clone());
        Ok(disk)
    }

    /// Starts a member on a copy of the directory.
    fn mount(&mut self, disk: &Disk) -> Result<()> {
        let member = self.cluster.member(disk.member);
        self.operator.run(&format!(
            "cp -aT {} {}",
            disk.path.display(),
            member.data_dir().display()
        ))?;
        self.running.insert(disk.member);
        member.spawn()
    }
}

fn remove(directory: &Path) -> Result<()> {
    if directory.exists() {
        fs::remove_dir_all(directory)?;
    }
    Ok(())
}
