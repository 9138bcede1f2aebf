//! kvctl on a terminal: questions, progress, the screen of `top`, and completion. `tmux` is the terminal.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::programs;
use kvd_kit::wait::{self, TIMEOUT};
use serde_json::Value;
use tempfile::TempDir;

use crate::kvctl::support::{self, KVCTL, start_of, works};

/// The shell's prompt.
const PROMPT: &str = "ready>";

/// A shell on a terminal that exists only for this test.
struct Terminal {
    tmux: PathBuf,
    folder: TempDir,
}

impl Terminal {
    fn open(endpoints: &[String]) -> Result<Self> {
        let terminal = Self { tmux: programs::find("tmux")?, folder: TempDir::new()? };
        let path = programs::path_with(Path::new(*KVCTL).parent().map(Path::to_owned))?;
        let shell = [
            "env",
            "--ignore-environment",
            "TERM=screen",
            "LC_ALL=C.UTF-8",
            &format!("PATH={}", path.display()),
            &format!("PS1={PROMPT} "),
            &format!("KVCTL_ENDPOINTS={}", endpoints.join(",")),
            &format!("KVCTL_COMMAND_TIMEOUT={}s", TIMEOUT.as_secs()),
            "bash",
            "--norc",
            "--noprofile",
        ];
        let window = ["-f", "/dev/null", "new-session", "-d", "-x", "160", "-y", "40"];
        terminal.tmux(&[&window[..], &shell[..]].concat())?;
        terminal.wait("the prompt", |screen| screen.ends_with(PROMPT))?;
        Ok(terminal)
    }

    fn tmux(&self, arguments: &[&str]) -> Result<String> {
        let socket = self.folder.path().join("socket");
        let mut command = Command::new(&self.tmux);
        let output = command.arg("-u").arg("-S").arg(socket).args(arguments).output()?;
        ensure!(output.status.success(), "{arguments:?}: {output:?}");
        Ok(String::from_utf8(output.stdout)?)
    }

    fn types(&self, text: &str) -> Result<()> {
        self.tmux(&["send-keys", "-l", text]).map(drop)
    }

    /// Presses a key by its name, such as `Enter`.
    fn press(&self, key: &str) -> Result<()> {
        self.tmux(&["send-keys", key]).map(drop)
    }

    /// Runs a command on an empty screen.
    fn run(&self, line: &str) -> Result<()> {
        self.types(&format!("clear; {line}"))?;
        self.press("Enter")
    }

    fn screen(&self) -> Result<String> {
        Ok(self.tmux(&["capture-pane", "-p"])?.trim_end().to_owned())
    }

    /// Waits until the screen is as expected, and returns it.
    fn wait(&self, what: &str, is_there: impl Fn(&str) -> bool) -> Result<String> {
        wait::ok(&format!("{what} appears"), || {
            let screen = self.screen()?;
            ensure!(is_there(&screen), "the screen:\n{screen}");
            Ok(screen)
        })
    }

    /// Waits until the command has ended, and returns what is left on the screen.
    fn end(&self) -> Result<String> {
        self.wait("the prompt", |screen| screen.ends_with(PROMPT))
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // If it fails, the server has ended already.
        let _ended = self.tmux(&["kill-server"]);
    }
}

fn kvctl(cluster: &Cluster, line: &str) -> Result<String> {
    works(support::kvctl(cluster).args(line.split(' ')))
}

#[test]
fn a_person_is_asked_before_many_keys_are_deleted() -> Result<()> {
    asks(&Program::kvd()?)?;
    asks(&Program::etcd()?)
}

fn asks(server: &Program) -> Result<()> {
    let cluster = start_of(server, 1)?;
    for key in ["a/1", "a/2", "b"] {
        kvctl(&cluster, &format!("put {key} x"))?;
    }
    let terminal = Terminal::open(&cluster.endpoints())?;
    for (answer, left) in [("n", "a/1\na/2\nb"), ("y", "b")] {
        terminal.run("kvctl del --prefix a/")?;
        let asked = terminal.wait("the question", |screen| screen.ends_with("[y/N]"))?;
        ensure!(asked.contains("2 keys"), "{asked}");
        terminal.types(answer)?;
        terminal.press("Enter")?;
        let end = terminal.end()?;
        ensure!(end.contains("nothing was deleted") == (answer == "n"), "{end}");
        let keys = kvctl(&cluster, "get --from-key a --keys-only")?;
        let keys: Vec<&str> = keys.lines().filter(|line| !line.is_empty()).collect();
        assert_eq!(keys.join("\n"), left);
    }
    let screen = terminal.screen()?;
    let way_back = screen.lines().find_map(|line| line.split_once("deleted: "));
    terminal.run(way_back.with_context(|| screen.clone())?.1)?;
    terminal.wait("the result", |screen| screen.contains("restored 2"))?;
    assert_eq!(kvctl(&cluster, "get --prefix a/")?, "a/1\nx\na/2\nx\n");
    Ok(())
}

#[test]
fn a_long_command_shows_its_progress_until_it_ends() -> Result<()> {
    shows_progress(&Program::kvd()?)?;
    shows_progress(&Program::etcd()?)
}

fn shows_progress(server: &Program) -> Result<()> {
    let cluster = start_of(server, 1)?;
    let terminal = Terminal::open(&cluster.endpoints())?;
    let is_shown = |screen: &str| screen.contains("writing") && screen.contains("of 9,000");
    terminal.run("kvctl check perf")?;
    terminal.wait("the progress", is_shown)?;
    terminal.press("C-c")?;
    let end = terminal.end()?;
    ensure!(end.contains("context canceled") && !end.contains("writing"), "{end}");

    // Programs that read stderr get only the error, however long the command takes.
    let errors = terminal.folder.path().join("errors");
    terminal.run(&format!("kvctl check perf 2>{}", errors.display()))?;
    let written = || -> Result<Option<i64>> {
        let json = kvctl(&cluster, "get /etcdctl-check-perf/ --prefix --count-only -o json")?;
        Ok(serde_json::from_str::<Value>(&json)?["count"].as_i64())
    };
    // That takes three seconds.
    wait::until("the check writes", || Ok(written()?.context("a number")? >= 450))?;
    terminal.press("C-c")?;
    terminal.end()?;
    assert_eq!(fs::read_to_string(errors)?, "Error: context canceled\n");
    Ok(())
}

#[test]
fn top_shows_every_member_until_q() -> Result<()> {
    shows_members(&Program::kvd()?)?;
    shows_members(&Program::etcd()?)
}

fn shows_members(server: &Program) -> Result<()> {
    let mut cluster = start_of(server, 3)?;
    kvctl(&cluster, "put a x")?;
    let terminal = Terminal::open(&cluster.endpoints())?;
    terminal.run("kvctl top --command-timeout 5s --interval 200ms")?;
    let screen = terminal.wait("a leader and two followers", |screen| {
        let count = |part: &str| screen.lines().filter(|line| line.contains(part)).count();
        count("  leader  ") == 1 && count("  follower  ") == 2
    })?;
    let names = ["m0", "m1", "m2"].map(|name| screen.matches(&format!("\n{name}  ")).count());
    assert_eq!(names, [1; 3], "{screen}");

    cluster.member(0).kill()?;
    terminal.wait("a silent member", |screen| screen.contains("m0 does not answer: "))?;
    terminal.tmux(&["resize-window", "-x", "20", "-y", "3"])?;
    terminal.wait("a small screen", |screen| screen.lines().all(|line| line.len() <= 20))?;
    terminal.press("q")?;
    let end = terminal.end()?;
    ensure!(!end.contains("leader"), "the screen is as before: {end}");
    Ok(())
}

#[test]
fn top_by_keeps_its_last_ranking_while_the_cluster_is_down() -> Result<()> {
    let mut cluster = start_of(&Program::kvd()?, 1)?;
    let terminal = Terminal::open(&cluster.endpoints())?;
    terminal.run("kvctl top --by prefix --over 1h --command-timeout 5s --interval 200ms")?;
    terminal.wait("the titles", |screen| screen.contains("REQUESTS/S"))?;
    kvctl(&cluster, "put /a/b/c x")?;
    terminal.wait("the new prefix", |screen| screen.contains("\n/a/b/  "))?;
    cluster.member(0).kill()?;
    let screen = terminal.wait("the reason", |screen| screen.contains("this is out of date: "))?;
    assert!(screen.contains("\n/a/b/  "), "{screen}");
    terminal.press("q")?;
    terminal.end().map(drop)
}

#[test]
fn bash_completes_commands_and_flags() -> Result<()> {
    let terminal = Terminal::open(&[])?;
    terminal.run("source <(kvctl completion bash)")?;
    terminal.end()?;
    terminal.types("kvctl snapsh\tsav\t--comm\t")?;
    terminal.wait("the whole line", |screen| screen.contains("snapshot save --command-timeout"))?;
    Ok(())
}
