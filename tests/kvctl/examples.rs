//! Every example works as it stands: those at the end of each command's `--help`, and those in the README. They run in
//! bash, in an empty folder, on a cluster of kvd with three members.
//!
//! The test finds the examples of a new command by itself. Only the addresses `10.0.0.…` and the default endpoint are
//! replaced.

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use kvd_kit::cluster::{Cluster, Place, Program, loopback_network, memory_folder};
use kvd_kit::programs;
use kvd_kit::running::Running;
use kvd_kit::wait::TIMEOUT;
use rustix::process::{Signal, kill_process_group};
use tempfile::TempDir;

use crate::kvctl::support::{KVCTL, Single, bare, flags, works};

/// The beginnings of examples that run until they are stopped, and a command that succeeds when the example has shown
/// what it should. The output is in the file `$SHOWN`.
const LASTING: &[(&str, &str)] = &[
    ("kvctl watch ", "kvctl put /config/color blue && grep blue $SHOWN"),
    ("kvctl lease keep-alive ", "grep 'keepalived with TTL' $SHOWN"),
    ("kvctl console", "grep '/console/#key=' $SHOWN"),
    ("kvctl elect ", "grep $HOSTNAME $SHOWN"),
    (
        "kvctl make-mirror 10.0.0.7:2379",
        "kvctl put copied yes && kvctl --endpoints 10.0.0.7:2379 get copied | grep yes",
    ),
    // It leaves again, because the other examples need members that run.
    (
        "kvctl member join ",
        "grep 'm4 votes' $SHOWN && kvctl member remove $(kvctl member list | grep ', m4,' | cut -d, -f1)",
    ),
    // The members that the test started are not restarted.
    ("kvctl cluster rolling-restart ", "grep 'restarting m' $SHOWN && grep '10.0.0.' $SHOWN"),
    ("kvctl check perf", "kvctl get --prefix /etcdctl-check-perf/ --limit 1 --keys-only | grep ."),
];

/// Commands whose examples need files, and a script that makes them.
const PREPARATIONS: &[(&str, &str)] = &[
    ("cluster", "printf '#!/bin/sh\\necho $@' > ssh; chmod +x ssh; PATH=.:$PATH"),
    ("elect", "printf '#!/bin/sh\\nuname -n; exec sleep 1000' > scheduler; chmod +x scheduler"),
    (
        "salvage",
        "kvctl snapshot save s.db; for m in m1 m2 m3; do kvctl snapshot restore s.db --data-dir $m; done",
    ),
    (
        "migrate",
        "mkdir -p default.etcd/member/snap; kvctl snapshot save default.etcd/member/snap/db",
    ),
];

/// The examples of a command, as one script.
struct Examples {
    /// The command's name, with those of its families.
    command: String,
    script: String,
}

/// Adds the examples of a command, and of all its subcommands.
fn collect(command: &str, all: &mut Vec<Examples>) -> Result<()> {
    let help = works(bare(*KVCTL).args(command.split_whitespace()).arg("--help"))?;
    let mut lines = help.lines().skip_while(|line| !["Example:", "Examples:"].contains(line));
    if lines.next().is_some() {
        let script = lines.map(|line| format!("{}\n", line.trim_start())).collect();
        all.push(Examples { command: command.to_owned(), script });
    }
    let sections = help.split("\n\n").filter(|section| section.starts_with("Commands"));
    for line in sections.flat_map(|section| section.lines().skip(1)) {
        // A long description continues on lines that are indented further.
        let name = line.strip_prefix("  ").and_then(|line| line.split(' ').next());
        if let Some(name) = name.filter(|name| !["", "help"].contains(name)) {
            collect(format!("{command} {name}").trim(), all)?;
        }
    }
    Ok(())
}

/// A cluster, another one with a single member, and a folder with the programs.
struct Scene {
    /// The beginning of the members' addresses.
    network: String,
    _clusters: (Cluster, Single),
    programs: TempDir,
    _data: TempDir,
}

impl Scene {
    fn new() -> Result<Self> {
        let (kvd, programs, data) = (Program::kvd()?, TempDir::new()?, memory_folder()?);
        symlink(*KVCTL, programs.path().join("kvctl"))?;
        symlink(kvd.path(), programs.path().join("kvd"))?;
        let network = loopback_network();
        let address = |host: u8| format!("{network}{host}").parse::<Ipv4Addr>();
        let place =
            |host| Ok(Place { address: address(host)?, ..Place::new(data.path().to_owned()) });
        let places = (1..=3).map(place).collect::<Result<_>>()?;
        let clusters =
            (Cluster::start_at(&kvd, places, &flags(3))?, Single::start(&kvd, address(7)?, &[])?);
        Ok(Self { network, _clusters: clusters, programs, _data: data })
    }

    /// Runs a script, which must succeed.
    fn run(&self, script: &str) -> Result<()> {
        let folder = memory_folder()?;
        let script = script.replace("127.0.0.1:2379", "10.0.0.1:2379");
        let script = script.replace("10.0.0.", &self.network);
        let path = programs::path_with([self.programs.path().to_owned()])?;
        let output = folder.path().join("output");
        let mut shell = Command::new("bash");
        shell.args(["-euo", "pipefail", "-c", &script]);
        shell.env_clear().env("PATH", path).env("HOME", folder.path());
        shell.env("KVCTL_ENDPOINTS", format!("{}1:2379", self.network)).env("EDITOR", "true");
        shell
            .env("KVCTL_COMMAND_TIMEOUT", format!("{}s", TIMEOUT.as_secs()))
            .current_dir(folder.path());
        // A file instead of a pipe, because examples that are still running would keep the pipe open.
        let file = File::create(&output)?;
        shell.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
        let mut shell = Running::start(shell.process_group(0))?;
        let group = shell.pid();
        let ended = shell.wait();
        // Ends the examples that are still running. There may be none.
        let _ended = kill_process_group(group, Signal::KILL);
        let output = fs::read_to_string(output)? + &shown(folder.path())?;
        ensure!(ended?.success(), "this failed:\n{script}\nIt printed:\n{output}");
        Ok(())
    }
}

/// The output of the lasting examples.
fn shown(folder: &Path) -> Result<String> {
    let mut all = String::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "shown") {
            all.push_str(&fs::read_to_string(path)?);
        }
    }
    Ok(all)
}

/// Lets the examples that run until they are stopped run in the background, until they have shown what they should.
fn bounded(script: &str) -> String {
    let mut bounded = String::new();
    for (number, line) in script.lines().enumerate() {
        match LASTING.iter().find(|(start, _)| line.starts_with(start)) {
            Some((_, until)) => bounded.push_str(&format!(
                "SHOWN={number}.shown\n{{\n{line}\n}} >$SHOWN 2>&1 &\nuntil {until}; do kill -0 $!; sleep 0.05; done\n"
            )),
            None => bounded.push_str(&format!("{line}\n")),
        }
    }
    bounded
}

/// The commands in the README, which start kvctl with cargo.
fn readme() -> Result<Examples> {
    const CARGO_RUN: &str = "cargo run --profile quick --bin kvctl -- ";
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../README.md");
    let text = fs::read_to_string(&path).with_context(|| path.display().to_string())?;
    let commands = text.lines().filter_map(|line| line.strip_prefix(CARGO_RUN));
    let script: String = commands.map(|command| format!("kvctl {command}\n")).collect();
    ensure!(!script.is_empty(), "the README has commands for kvctl");
    Ok(Examples { command: "README".to_owned(), script })
}

/// Whether a script needs jq, which only the tier `peers` may use.
pub(crate) fn needs_jq(script: &str) -> bool {
    script.contains("| jq ")
}

/// Runs the examples whose script is selected.
pub(crate) fn all_work(is_selected: impl Fn(&str) -> bool) -> Result<()> {
    let mut all = vec![readme()?];
    collect("", &mut all)?;
    for (start, _) in LASTING {
        let is_used = all.iter().any(|it| it.script.lines().any(|line| line.starts_with(start)));
        ensure!(is_used, "no example begins with {start:?}");
    }
    all.retain(|examples| is_selected(&examples.script));
    ensure!(!all.is_empty(), "no example is selected");
    let scene = Scene::new()?;
    for Examples { command, script } in &all {
        let family = command.split(' ').next();
        let preparation = PREPARATIONS.iter().find(|(name, _)| Some(*name) == family);
        let preparation = preparation.map_or("", |(_, preparation)| preparation);
        let ran = scene.run(&format!("{preparation}\n{}", bounded(script)));
        ran.with_context(|| format!("the examples of {command}"))?;
    }
    Ok(())
}
