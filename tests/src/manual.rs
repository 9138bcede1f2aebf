//! Runs the `sh` blocks of the manual in `server/docs`, as they are written, against real members.
//!
//! Only the addresses are replaced. A `text` block has lines that must be printed, in this order; `…` stands for any
//! text. `kubeadm.md` needs several nodes, and has its own test.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use kvd_kit::cluster::loopback_network;
use kvd_kit::programs;
use rustix::process::{Pid, Signal, kill_process_group};

/// The steps that a reader follows in one shell. A step is a whole page, or `PAGE#HEADING` for the blocks between that
/// heading and the next one.
pub type Walk = &'static [&'static str];

/// The members that most examples need.
const CLUSTER: &str = "start.md#A cluster of three members";

/// The walks that need only kvd and take seconds.
pub const OPERATIONS: &[Walk] = &[
    &["start.md"],
    &[
        "deploy.md#1. Describe the cluster",
        "deploy.md#2. Generate certificates and units",
        // In place of the hosts and systemd.
        "secure.md#Starting with mTLS",
        "deploy.md#4. Check",
    ],
    &[
        CLUSTER,
        "members.md#Listing members",
        "members.md#Adding a member",
        "members.md#Replacing a member",
        "members.md#Removing a member",
        "members.md#Moving leadership",
    ],
    &[CLUSTER, "members.md#Changing a peer URL", "members.md#Moving the log to another disk"],
    &[CLUSTER, "recover.md#Quorum loss"],
    &[CLUSTER, "monitor.md", "size.md", "recover.md#Deleted keys", "recover.md#A damaged member"],
    &[CLUSTER, "recover.md#All members have moved", "recover.md#Salvage"],
    &[CLUSTER, "upgrade.md"],
    &[CLUSTER, "quotas.md"],
];

/// Backups, and restores from them.
pub const BACKUPS: &[Walk] = &[&[
    CLUSTER,
    "backup.md#Saving a snapshot",
    "backup.md#Scheduled backups",
    "recover.md#Point-in-time recovery",
    "backup.md#Verifying backups",
    "recover.md#Restoring a whole cluster",
]];

/// Certificates and users.
pub const SECURITY: &[Walk] = &[&["secure.md"]];

/// Migrations through snapshots; they need etcd.
pub const SNAPSHOT_MIGRATIONS: &[Walk] = &[
    &[CLUSTER, "migrate.md#Through a snapshot"],
    &[CLUSTER, "migrate.md#Back to etcd through a snapshot"],
];

/// A live migration and the way back; they need etcd.
pub const LIVE_MIGRATION: &[Walk] = &[&[
    "migrate.md#1. Save and restore",
    "migrate.md#2. Follow",
    "migrate.md#3. Switch",
    "migrate.md#Back to etcd while clients write",
]];

/// A control plane; it needs the programs of Kubernetes.
pub const KUBERNETES: &[Walk] = &[&["kubernetes.md"]];

/// The commands below a heading, and their expected output.
#[derive(Debug, Default)]
struct Section {
    heading: String,
    script: String,
    printed: Vec<String>,
}

fn directory() -> PathBuf {
    programs::workspace().join("server/docs")
}

/// The sections of a page that have commands.
fn sections(page: &str) -> anyhow::Result<Vec<Section>> {
    let text = fs::read_to_string(directory().join(page)).with_context(|| page.to_owned())?;
    let mut sections = vec![Section::default()];
    let mut fence = None;
    for line in text.lines() {
        let section = sections.last_mut().expect("there is a first one");
        match (fence, line.strip_prefix("```")) {
            (None, Some(kind)) => fence = Some(kind),
            (Some(_), Some(_)) => fence = None,
            (Some("sh"), None) => section.script.push_str(&format!("{line}\n")),
            (Some("text"), None) => section.printed.push(line.to_owned()),
            (None, None) if line.starts_with('#') => {
                let heading = line.trim_start_matches(['#', ' ']).to_owned();
                sections.push(Section { heading, ..Section::default() });
            }
            (_, None) => {}
        }
    }
    sections.retain(|section| !section.script.is_empty());
    Ok(sections)
}

/// The sections that a step names.
fn sections_of(step: &str) -> anyhow::Result<Vec<Section>> {
    let (page, heading) = step.split_once('#').unwrap_or((step, ""));
    let mut sections = sections(page)?;
    sections.retain(|section| heading.is_empty() || section.heading == heading);
    ensure!(!sections.is_empty(), "{step} has no commands");
    Ok(sections)
}

/// Whether a line matches the page.
fn fits(shown: &str, line: &str) -> bool {
    let mut rest = line;
    let mut parts = shown.split('…');
    let first = parts.next().unwrap_or_default();
    let Some(after) = rest.strip_prefix(first) else { return false };
    rest = after;
    for part in parts {
        let Some(at) = rest.find(part) else { return false };
        rest = &rest[at + part.len()..];
    }
    rest.is_empty() || shown.ends_with('…')
}

/// Runs a script; its members end with it in any case.
fn run(script: &str, folder: &Path, programs: &[PathBuf]) -> anyhow::Result<String> {
    let directories = programs.iter().filter_map(|program| program.parent().map(Path::to_owned));
    let stdout = folder.join("stdout");
    let mut shell = programs::command("timeout");
    shell.args(["--foreground", "600", "bash", "-euo", "pipefail", "-c", script]);
    shell.current_dir(folder);
    shell.env("PATH", programs::path_with(directories)?).env("KVCTL_COMMAND_TIMEOUT", "60s");
    // A file instead of a pipe, because members would keep the pipe open.
    shell.stdin(Stdio::null()).stdout(fs::File::create(&stdout)?);
    shell.stderr(fs::File::create(folder.join("stderr"))?);
    let mut shell = shell.process_group(0).spawn()?;
    let group = Pid::from_child(&shell);
    let ended = shell.wait();
    // Kills all processes that are left in the group.
    let _ = kill_process_group(group, Signal::KILL);
    let said = fs::read_to_string(folder.join("stderr"))?;
    ensure!(ended?.success(), "{script}\n{said}");
    Ok(fs::read_to_string(stdout)?)
}

/// Runs a walk in a network of its own, with kvd, kvctl and `others` in `PATH`, and checks its output.
fn follow(walk: Walk, others: &[PathBuf]) -> anyhow::Result<()> {
    let mut sections = Vec::new();
    for step in walk {
        sections.extend(sections_of(step)?);
    }
    let network = loopback_network();
    let here = |text: &str| text.replace("10.0.0.", &network).replace("127.0.0.", &network);
    let script: String = sections.iter().map(|section| here(&section.script)).collect();
    let folder = tempfile::tempdir()?;
    let programs = [&[programs::kvd()?, programs::kvctl()?], others].concat();
    let found = run(&script, folder.path(), &programs)?;
    let mut lines = found.lines();
    for Section { heading, printed, .. } in &sections {
        for shown in printed.iter().map(|shown| here(shown)) {
            ensure!(lines.any(|line| fits(&shown, line)), "{heading}: no {shown:?} in\n{found}");
        }
    }
    Ok(())
}

/// Runs the walks, all at once.
pub fn check(walks: &[Walk], others: &[PathBuf]) -> anyhow::Result<()> {
    std::thread::scope(|scope| {
        let start = |&walk: &Walk| {
            scope.spawn(move || follow(walk, others).with_context(|| walk.join(", ")))
        };
        let checks: Vec<_> = walks.iter().map(start).collect();
        checks.into_iter().try_for_each(|check| check.join().expect("a check does not panic"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_block_is_in_a_walk() -> anyhow::Result<()> {
        let walks =
            [OPERATIONS, BACKUPS, SECURITY, SNAPSHOT_MIGRATIONS, LIVE_MIGRATION, KUBERNETES];
        let steps = walks.concat().concat();
        for file in fs::read_dir(directory())? {
            let page = file?.file_name().to_string_lossy().into_owned();
            // kvctl's own tests run the examples in its reference.
            let has_own_test = ["kubeadm.md", "kvctl.md"].contains(&page.as_str());
            let is_page = Path::new(&page).extension().is_some_and(|ending| ending == "md");
            if !is_page || has_own_test || steps.contains(&page.as_str()) {
                continue;
            }
            for section in sections(&page)? {
                let step = format!("{page}#{}", section.heading);
                ensure!(steps.contains(&step.as_str()), "no walk has {step}");
            }
        }
        Ok(())
    }

    #[test]
    fn lines_are_compared_as_shown() {
        assert!(
            fits("a … c", "a b c") && fits("…, 2", "x, 2") && fits("a…", "abc") && fits("a", "a")
        );
        assert!(!fits("a", "ab") && !fits("a … c", "a b") && !fits("…, 2", "x, 21"));
    }
}
