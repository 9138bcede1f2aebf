//! Names and keys of any form stay text: on a terminal, in lines for a shell, and however long they are.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use kvd_kit::cluster::{Cluster, memory_folder};
use kvd_kit::running::Running;

use crate::kvctl::support::{KVCTL, connect, endpoint, kvctl, patient, start, works};

/// A name that would clear the screen, add a line, overwrite one, reverse the text, and run commands.
const NAME: &str = "a\x1b[2J\nforged\r\u{9b}\u{202e}'\"$(echo ran)`echo ran`z";

/// Command lines that show [`NAME`], which the shell has in `$N`.
const NAMING: &[&str] = &[
    r#"user add "$N" --no-password --dry-run"#,
    r#"user add "$N" --no-password"#,
    r#"role add "$N""#,
    r#"role grant-permission "$N" read --prefix "$N""#,
    r#"user grant-role "$N" "$N""#,
    r#"user get "$N""#,
    r#"user get "$N" --detail"#,
    r#"user delete "$N" --dry-run"#,
    r#"role delete "$N" --dry-run"#,
    r#"auth can "$N" get "$N""#,
    r#"auth can "$N" put "$N""#,
    r#"role revoke-permission "$N" --prefix "$N""#,
    "user list",
    "user list -w json",
    "role list",
    "role list -o json",
    "member list",
    "member list -w table",
    "member list -w fields",
    "member list -w json",
    "member list -o json",
    "endpoint status --progress -w table",
    "endpoint status --progress -o json",
    "top --once --interval 200ms",
    "trace put k v",
    "--member other get k",
    r#"context add "$N" --endpoints a:1"#,
    "context list",
    r#"member add "$N" --learner --peer-urls "unix://$PWD/$N""#,
    "member list -w table",
];

/// Starts a member with this name.
fn named(name: &str) -> Result<Cluster> {
    let mut cluster = start(1)?;
    cluster.member(0).arguments_mut().push(format!("--name={name}"));
    cluster.member(0).restart()?;
    Ok(cluster)
}

/// What a command line writes to a terminal.
fn on_terminal(cluster: &Cluster, folder: &Path, program: &Path, line: &str) -> Result<String> {
    let line = format!("{} {line}", program.display());
    let mut terminal = patient("script");
    terminal.args(["-qec", &line, "/dev/null"]).stdin(Stdio::null()).stdout(Stdio::piped());
    terminal.env("N", NAME).env("KVCTL_ENDPOINTS", endpoint(cluster)).env("SHELL", "/bin/sh");
    terminal.env("XDG_CONFIG_HOME", folder).current_dir(folder);
    let shown = Running::start(&mut terminal)?.finish()?.stdout;
    Ok(String::from_utf8(shown)?.replace("\r\n", "\n"))
}

fn ensure_escaped(line: &str, shown: &str) -> Result<()> {
    let obeyed = ["\x1b", "\nforged", "\r", "\u{9b}", "\u{202e}"];
    let is_escaped = shown.contains("forged") && !obeyed.iter().any(|it| shown.contains(it));
    ensure!(is_escaped, "{line}: {shown:?}");
    Ok(())
}

#[test]
fn a_terminal_shows_names_and_does_not_obey_them() -> Result<()> {
    let folder = memory_folder()?;
    let cluster = named(NAME)?;
    for line in NAMING {
        ensure_escaped(line, &on_terminal(&cluster, folder.path(), KVCTL.as_ref(), line)?)?;
    }
    let etcdctl = folder.path().join("etcdctl");
    symlink(*KVCTL, &etcdctl)?;
    for line in ["user list", "role list -w json", "member list -w table"] {
        ensure_escaped(line, &on_terminal(&cluster, folder.path(), &etcdctl, line)?)?;
    }
    assert_eq!(works(kvctl(&cluster).args(["user", "list"]))?, format!("{NAME}\n"), "piped");
    Ok(())
}

/// The output of a script in bash.
fn bash(script: &str) -> Result<String> {
    works(Command::new("bash").args(["-c", script]))
}

#[test]
fn a_shell_reads_names_and_does_not_run_them() -> Result<()> {
    let (folder, first) = (memory_folder()?, "$(echo ran)`echo ran`");
    let cluster = named(first)?;
    let (own, url) = (cluster.members()[0].peer_url(), cluster.place()?.peer_url());
    let add = ["member", "add", NAME, "--learner", "--peer-urls", &url];
    let added = works(kvctl(&cluster).args(add))?;
    let (_, variables) = added.split_once("\n\n").context("variables")?;
    let read = bash(&format!("{variables}printf %s \"$ETCD_NAME,$ETCD_INITIAL_CLUSTER\""))?;
    let mut read: Vec<&str> = read.split(',').collect();
    read.sort_unstable();
    assert_eq!(read, [&format!("{first}={own}"), NAME, &format!("{NAME}={url}")]);

    let token = works(kvctl(&cluster).args(["member", "token"]))?;
    let join = ["member", "join", token.trim(), "--print", "--name", NAME, "--peer-url", &url];
    let start = works(kvctl(&cluster).args(join))?;
    ensure_escaped("member join", &start)?;
    assert_eq!(bash(&format!("kvd() {{ printf %s \"$1\"; }}; {start}"))?, format!("--name={NAME}"));

    let key = format!("--{NAME}");
    works(kvctl(&cluster).args(["put", "--", &key, "back"]))?;
    let deleted = on_terminal(&cluster, folder.path(), KVCTL.as_ref(), r#"del -- "--$N""#)?;
    let (_, hint) = deleted.split_once("deleted: kvctl ").context("a hint")?;
    let undelete = format!("{} --endpoints {} {hint}", *KVCTL, endpoint(&cluster));
    works(patient("bash").args(["-c", &undelete]))?;
    assert_eq!(works(kvctl(&cluster).args(["get", "--raw", "--", &key]))?, "back");
    Ok(())
}

#[tokio::test]
async fn a_key_with_many_slashes_makes_little_output() -> Result<()> {
    let cluster = start(1)?;
    let key = "/a".repeat(40_000);
    connect(&cluster).await?.put(key.clone(), "").await?;
    let run = |line: &str| works(kvctl(&cluster).args(line.split(' ')));
    let tree = run("tree")?;
    assert_eq!(tree.split_whitespace().collect::<String>(), key);
    ensure!(tree.len() < 2 * key.len(), "{} bytes", tree.len());
    assert_eq!(run("ls")?, "/a/\n");
    let usage = run("du --depth 100000")?;
    ensure!(
        usage.ends_with("1\t80000\ttotal\n") && usage.len() < key.len(),
        "{} bytes",
        usage.len()
    );
    Ok(())
}

#[tokio::test]
async fn values_without_a_common_line_are_compared_in_time() -> Result<()> {
    let cluster = start(1)?;
    let client = connect(&cluster).await?;
    for letter in ["a\n", "b\n"] {
        client.put("k", letter.repeat(100_000)).await?;
    }
    let difference = works(kvctl(&cluster).args(["history", "k", "--diff"]))?;
    assert_eq!(["+a\n", "-a\n", "+b\n"].map(|it| difference.matches(it).count()), [100_000; 3]);
    Ok(())
}

#[tokio::test]
async fn long_keys_are_brought_back() -> Result<()> {
    let cluster = start(1)?;
    let client = connect(&cluster).await?;
    for at in 0..50 {
        client.put(format!("k/{at}{}", "a".repeat(45_000)), "").await?;
    }
    let run = |line: &str| works(kvctl(&cluster).args(line.split(' ')));
    run("del --prefix k/")?;
    assert_eq!(run("undelete k/ --at 51")?, "restored 50 keys, skipped 0\n");
    Ok(())
}
