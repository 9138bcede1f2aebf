//! `kvctl member join` and `member replace`, as operators use them: on the new host, interrupted, and again.

use std::env;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Instant;

use anyhow::{Context as _, Result, bail, ensure};
use kvd_client::proto::members::Part;
use kvd_kit::cluster::{Cluster, Place, Program};
use kvd_kit::programs;
use kvd_kit::wait::TIMEOUT;
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::load::{Load, Shape};
use rustix::process::{Pid, Signal, kill_process};

/// kvctl, running.
pub(crate) struct Kvctl {
    process: Child,
    lines: Receiver<String>,
    said: Vec<String>,
}

impl Kvctl {
    pub(crate) fn start(arguments: &[&str]) -> Result<Self> {
        // It starts the kvd in its own folder, or else the first in PATH.
        let kvd = programs::kvd()?;
        let path = env::var_os("PATH").unwrap_or_default();
        let paths = kvd.parent().map(Path::to_owned).into_iter().chain(env::split_paths(&path));
        let mut command = programs::command(programs::kvctl()?);
        command.args(arguments).env("PATH", env::join_paths(paths)?);
        let command = command.stdout(Stdio::piped()).stderr(Stdio::null());
        let mut process = command.spawn()?;
        let stdout = BufReader::new(process.stdout.take().context("stdout is piped")?);
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            stdout.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        Ok(Self { process, lines, said: Vec::new() })
    }

    /// Waits until it prints a line with this text.
    pub(crate) fn says(&mut self, what: &str) -> Result<String> {
        let end = Instant::now() + TIMEOUT;
        loop {
            let left = end.saturating_duration_since(Instant::now());
            let Ok(line) = self.lines.recv_timeout(left) else {
                bail!("kvctl never said {what:?}, but {:#?}", self.said);
            };
            self.said.push(line.clone());
            if line.contains(what) {
                return Ok(line);
            }
        }
    }

    fn terminate(mut self) -> Result<()> {
        kill_process(Pid::from_child(&self.process), Signal::TERM)?;
        let end = self.process.wait()?;
        ensure!(end.success(), "kvctl ended with {end:?}: {:#?}", self.said);
        Ok(())
    }
}

impl Drop for Kvctl {
    fn drop(&mut self) {
        // It may have ended; its kvd ends with it.
        let _ended = self.process.kill();
        let _ended = self.process.wait();
    }
}

fn token(endpoints: &[String]) -> Result<String> {
    let endpoints = format!("--endpoints={}", endpoints.join(","));
    Kvctl::start(&["member", "token", &endpoints])?.says("kvd1,")
}

/// The arguments for a new member, after those of the command.
fn host<'a>(flags: &'a [String; 4], what: &[&'a str], token: &'a str) -> Vec<&'a str> {
    let flags = flags.iter().map(String::as_str);
    ["member"].into_iter().chain(what.iter().copied()).chain([token]).chain(flags).collect()
}

fn flags(place: &Place, name: &str) -> [String; 4] {
    [
        format!("--name={name}"),
        format!("--data-dir={}", place.folder.join(name).display()),
        format!("--peer-url={}", place.peer_url()),
        format!("--client-url=http://{}:2379", place.address),
    ]
}

/// Names and roles of the members.
fn parts(caller: &Caller) -> Result<Vec<(String, Part)>> {
    let progress = caller.run(|client| async move { client.member_progress().await })?;
    let mut parts: Vec<_> =
        progress.members.iter().map(|member| (member.name.clone(), member.part())).collect();
    parts.sort();
    Ok(parts)
}

#[test]
fn a_dead_member_is_replaced_by_one_command() -> Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    let dead = (caller.leader()? + 1) % 3;
    let token = token(&cluster.endpoints())?;
    let living: Vec<usize> = (0..3).filter(|at| *at != dead).collect();
    let endpoints: Vec<String> = living.iter().map(|at| cluster.endpoints()[*at].clone()).collect();
    let shape = Shape { prefix: "a".to_owned(), writers: 4, value_bytes: 200 };
    let load = Load::start(&endpoints, shape)?;
    load.wait_acknowledged(200)?;
    cluster.member(dead).kill()?;
    load.wait_acknowledged(50)?;

    let (place, old) = (cluster.place()?, format!("m{dead}"));
    let flags = flags(&place, "new");
    let arguments = host(&flags, &["replace", &old], &token);
    let mut first = Kvctl::start(&arguments)?;
    first.says("new is starting")?;
    drop(first);
    let caller = Caller::new(&endpoints)?;
    let listed = parts(&caller)?;
    ensure!(listed.iter().any(|(name, _)| *name == old), "it left before: {listed:?}");

    // The server of the first call ends a moment later, and occupies its address until then.
    let begun = Instant::now();
    let second = loop {
        let mut next = Kvctl::start(&arguments)?;
        match next.says("new took the place of") {
            Ok(_line) => break next,
            Err(error) => ensure!(begun.elapsed() < TIMEOUT, "{error}"),
        }
    };
    let left: Vec<String> = living.iter().map(|at| format!("m{at}")).collect();
    let wanted = [left[0].as_str(), &left[1], "new"].map(|name| (name.to_owned(), Part::Voter));
    ensure!(parts(&caller)? == wanted, "{:?}", parts(&caller)?);
    // Now a majority needs the new member's vote.
    cluster.member(living[0]).kill()?;
    load.wait_acknowledged(100)?;
    cluster.member(living[0]).restart()?;
    let ledger = load.stop()?;
    let new = format!("http://{}:2379", place.address);
    let (kvs, revision) = Caller::new(std::slice::from_ref(&new))?.all(&new, "a")?;
    ledger.ensure_holds(&kvs, revision)?;
    second.terminate()
}

#[test]
fn a_host_joins_by_one_command_and_only_the_right_cluster() -> Result<()> {
    let cluster = Cluster::start(&Program::kvd()?, 1, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    let (token, place) = (token(&cluster.endpoints())?, cluster.place()?);
    let flags = flags(&place, "new");
    let printed = host(&flags, &["join", "--print"], &token);
    let line = Kvctl::start(&printed)?.says("kvd --name=new")?;
    ensure!(line.contains("--initial-cluster-state=existing"), "{line}");
    ensure!(parts(&caller)?.len() == 2, "it was added");
    let mut joining = Kvctl::start(&host(&flags, &["join"], &token))?;
    joining.says("new votes")?;
    ensure!(parts(&caller)?.iter().all(|(_, part)| *part == Part::Voter));
    caller.put("k", "v")?;

    let other = Cluster::start(&Program::kvd()?, 1, &[])?;
    let theirs = cluster.endpoints()[0].replace("http://", "");
    let elsewhere = other.endpoints()[0].replace("http://", "");
    let forged = token.replace(&theirs, &elsewhere);
    let refused =
        programs::command(programs::kvctl()?).args(host(&flags, &["join"], &forged)).output()?;
    let stderr = String::from_utf8_lossy(&refused.stderr).into_owned();
    ensure!(refused.status.code() == Some(128) && stderr.contains("member token"), "{stderr}");
    joining.terminate()
}
