//! Data directories that are copied, swapped, moved and damaged.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Output;

use anyhow::{Context as _, Result, ensure};
use kvd_kit::programs;

use super::{Nemesis, Refusal};
use crate::cluster::flags;
use crate::nemesis::files;

/// Writes between a copy of a folder and its use.
const WRITES_BETWEEN: u64 = 100;

/// An offset in the first frame of a segment of kvd's log.
const FIRST_FRAME: u64 = 520;

fn copy(from: &Path, to: &Path) -> Result<Output> {
    programs::command("cp").arg("-a").args([from, to]).output().context("running cp")
}

impl Nemesis<'_> {
    pub(super) fn start_copy(&mut self, at: usize) -> Result<Refusal> {
        let mut guest = self.cluster.guest(at, &self.shared.orders.server);
        // A running member may remove files while they are copied.
        let _may_lack_files = copy(self.member(at).data_dir(), &guest.data_dir)?;
        flags::set(&mut guest.plan.arguments, "name", format!("m{at}"));
        let initial =
            self.member(at).arguments().iter().filter(|it| it.starts_with("--initial-cluster"));
        guest.plan.arguments.extend(initial.cloned());
        let mut twin = guest.plan.start()?;
        let refusal = self.answer_of(&twin)?;
        if refusal.is_none() {
            self.probe(&twin)?;
            self.wait_writes(WRITES_BETWEEN).context("while a copy runs")?;
            self.probe(&twin)?;
        }
        twin.kill()?;
        fs::remove_dir_all(twin.data_dir())?;
        Ok(refusal)
    }

    /// If the member refuses the copy, its newest data is put back.
    pub(super) fn start_on_old_copy(&mut self, at: usize) -> Result<Refusal> {
        let folder = self.member(at).data_dir().to_owned();
        let (old, newest) = (folder.with_extension("old"), folder.with_extension("newest"));
        self.stop(at)?;
        let copied = copy(&folder, &old)?;
        ensure!(copied.status.success(), "cp: {}", String::from_utf8_lossy(&copied.stderr));
        self.start(at)?;
        self.wait_writes(WRITES_BETWEEN)?;
        self.stop(at)?;
        fs::rename(&folder, &newest)?;
        fs::rename(&old, &folder)?;
        self.member(at).spawn()?;
        let refusal = self.answer_of(&self.cluster.seats[at].member)?;
        if refusal.is_none() {
            return Ok(fs::remove_dir_all(newest).map(|()| None)?);
        }
        fs::remove_dir_all(&folder)?;
        fs::rename(&newest, &folder)?;
        self.start(at).context("with its newest data").map(|()| refusal)
    }

    /// Starts two members on each other's data directory, and then on their own.
    pub(super) fn swap(&mut self, two: [usize; 2]) -> Result<Refusal> {
        let [one, other] = two.map(|at| self.member(at).data_dir().to_owned());
        two.into_iter().try_for_each(|at| self.stop(at))?;
        let start_on = |this: &mut Self, folders: [&Path; 2]| {
            two.into_iter().try_for_each(|at| this.member(at).kill())?;
            two.into_iter().zip(folders).try_for_each(|(at, folder)| {
                this.set_flag(at, "data-dir", folder.display());
                this.member(at).spawn()
            })
        };
        start_on(self, [&other, &one])?;
        let [first, second] = two.map(|at| self.answer_of(&self.cluster.seats[at].member));
        let refusal = first?.or(second?);
        start_on(self, [&one, &other]).map(|()| refusal)
    }

    /// Moves a part of a data directory to the folder that a flag names, and back.
    pub(super) fn relocate(&mut self, at: usize, part: &str, flag: &str) -> Result<()> {
        let (folder, before) =
            (self.member(at).data_dir().to_owned(), self.member(at).arguments().to_vec());
        let (home, away) = (folder.join(part), folder.with_extension("moved"));
        self.stop(at)?;
        fs::rename(&home, &away)?;
        self.set_flag(at, flag, away.display());
        self.start(at).context("after the move")?;
        self.stop(at)?;
        fs::rename(&away, &home)?;
        *self.member(at).arguments_mut() = before;
        self.start(at).context("after the move back")
    }

    /// Damages all members at once, so that none has an intact state to send.
    pub(super) fn damage_states(&mut self, order: &[usize]) -> Result<()> {
        for &at in order {
            // A stop makes a checkpoint.
            self.member(at).terminate()?;
        }
        for (position, &at) in order.iter().enumerate() {
            let data_dir = self.member(at).data_dir().to_owned();
            // One member keeps its values, or the run could rightly lose some.
            files::spoil_state(&data_dir, position > 0, &mut self.random)?;
        }
        order.iter().try_for_each(|at| self.member(*at).spawn())
    }

    /// Damages a quorum at once, so that no leader can help.
    pub(super) fn damage_logs(&mut self, order: &[usize]) -> Result<()> {
        let quorum = &order[..=order.len() / 2];
        quorum.iter().try_for_each(|at| self.member(*at).kill())?;
        for &at in quorum {
            for file in fs::read_dir(self.member(at).data_dir().join("member/wal"))? {
                let path = file?.path();
                if path.extension().is_some_and(|extension| extension == "seg") {
                    let (segment, mut byte) =
                        (fs::File::options().read(true).write(true).open(path)?, [0]);
                    segment.read_exact_at(&mut byte, FIRST_FRAME)?;
                    segment.write_all_at(&[byte[0] ^ 8], FIRST_FRAME)?;
                }
            }
        }
        quorum.iter().try_for_each(|at| self.member(*at).spawn())?;
        quorum.iter().try_for_each(|at| self.member(*at).wait_log("no usable log"))
    }
}
