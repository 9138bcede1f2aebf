//! A command that runs while a lock is held ends when the lock may be lost. `lab.rs` has the limits on time.

use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use kvd_kit::running::Running;
use kvd_kit::wait;
use rustix::process::{Signal, kill_process};

use crate::kvctl::holder::{IGNORES_TERM, LONG, SHORT, SLEEPS, Scene};
use crate::kvctl::support::kvctl;

#[test]
fn a_killed_kvctl_takes_its_group_along() -> Result<()> {
    let scene = Scene::new()?;
    let holder = scene.hold(LONG, SLEEPS)?;
    wait::until("the shell and two `sleep` processes run", || Ok(holder.alive()? >= 3))?;
    holder.kvctl.signal(Signal::KILL)?;
    holder.until_gone()?;
    assert_eq!(scene.taken()?, 1, "the lease was not given back, and has not ended");
    Ok(())
}

#[test]
fn a_kvctl_that_stands_still_loses_its_group() -> Result<()> {
    let scene = Scene::new()?;
    let holder = scene.hold(SHORT, IGNORES_TERM)?;
    holder.kvctl.signal(Signal::STOP)?;
    holder.until_gone()?;
    Ok(())
}

#[test]
fn a_killed_guard_takes_its_group_along() -> Result<()> {
    let scene = Scene::new()?;
    let mut holder = scene.hold(LONG, IGNORES_TERM)?;
    let guard = holder.guard()?;
    // The guard starts its third thread once it has reported the group.
    let threads = format!("/proc/{}/task", guard.as_raw_nonzero());
    wait::until("kvctl knows the group", || Ok(std::fs::read_dir(&threads)?.count() >= 3))?;
    kill_process(guard, Signal::KILL)?;
    assert!(!holder.kvctl.wait()?.success());
    assert_eq!((holder.alive()?, scene.taken()?), (0, 0), "given back when nobody used it");
    Ok(())
}

#[test]
fn a_store_that_stands_still_ends_the_group() -> Result<()> {
    let scene = Scene::new()?;
    let mut holder = scene.hold(SHORT, SLEEPS)?;
    scene.cluster.members()[0].pause()?;
    holder.until_gone()?;
    scene.cluster.members()[0].resume()?;
    assert!(!holder.kvctl.wait()?.success());
    Ok(())
}

#[test]
fn signals_are_handed_on_and_the_lock_is_given_back() -> Result<()> {
    let scene = Scene::new()?;
    let mut holder = scene.hold(LONG, ("trap 'exit 7' TERM", "while :; do sleep 0.1; done"))?;
    holder.kvctl.signal(Signal::TERM)?;
    assert_eq!(holder.kvctl.wait()?.code(), Some(7));
    assert_eq!((holder.alive()?, scene.taken()?), (0, 0));
    Ok(())
}

#[test]
fn a_deleted_lock_ends_its_group() -> Result<()> {
    let scene = Scene::new()?;
    let holder = scene.hold(LONG, SLEEPS)?;
    scene.works(&["del", "held/", "--prefix"])?;
    holder.until_gone()?;
    Ok(())
}

#[test]
fn tokens_grow_and_stand_in_the_environment() -> Result<()> {
    let scene = Scene::new()?;
    let mut last = 0;
    for command in [["lock", "a"], ["lock", "a"], ["elect", "a"], ["elect", "a"]] {
        let proposal: &[&str] = if command[0] == "elect" { &["me"] } else { &[] };
        let script = ["--", "sh", "-c", "echo $KVD_FENCING_TOKEN"];
        let token: i64 = scene.works(&[&command, proposal, &script].concat())?.trim().parse()?;
        assert!(token > last, "{token} after {last}");
        last = token;
    }
    Ok(())
}

/// The leader's kvctl is killed, so that it cannot end its command itself.
#[test]
fn a_renewed_leadership_moves_after_its_command_ended() -> Result<()> {
    let scene = Scene::new()?;
    let candidate = |identity: &str| -> Result<Running> {
        let times = ["lease-duration=6s", "renew-deadline=5s", "retry-period=200ms"];
        let times = times.map(|time| format!("--leader-elect-{time}"));
        let script = "echo $$ $KVD_FENCING_TOKEN; exec sleep 1000";
        let mut command = kvctl(&scene.cluster);
        command.args(["elect", "--leader-elect"]).args(times).args(["scheduler", identity]);
        command.args(["--", "sh", "-c", script]);
        Running::start(command.stdin(Stdio::null()).stdout(Stdio::piped()))
    };
    let led = |candidate: &mut Running| -> Result<(String, i64)> {
        let line = candidate.lines(1)?;
        let (process, token) = line.trim().split_once(' ').context("two words")?;
        Ok((format!("/proc/{process}"), token.parse()?))
    };
    let mut first = candidate("a")?;
    let (process, token) = led(&mut first)?;
    ensure!(Path::new(&process).exists(), "the first leader's command runs");
    let mut second = candidate("b")?;
    first.signal(Signal::KILL)?;
    first.wait()?;
    let (_, later) = led(&mut second)?;
    assert!(!Path::new(&process).exists(), "two commands run at once");
    assert!(later > token, "{later} after {token}");
    second.signal(Signal::TERM)?;
    second.wait()?;
    Ok(())
}
