//! Clusters with users and roles, set up by kvctl.

use std::process::Stdio;

use anyhow::ensure;
use kvd_kit::cluster::Cluster;
use kvd_kit::programs;
use kvd_kit::wait::TIMEOUT;

/// Runs kvctl, and returns its output and whether it succeeded.
pub fn kvctl(endpoints: &[String], arguments: &str) -> anyhow::Result<(bool, String)> {
    let mut command = programs::command(programs::kvctl()?);
    command.arg(format!("--endpoints={}", endpoints.join(","))).args(arguments.split(' '));
    command.env("KVCTL_COMMAND_TIMEOUT", format!("{}s", TIMEOUT.as_secs()));
    let output = command.stdin(Stdio::null()).output()?;
    let text = [output.stdout, output.stderr].concat();
    Ok((output.status.success(), String::from_utf8_lossy(&text).into_owned()))
}

/// Runs commands of kvctl, all of which must succeed.
pub fn run_all(cluster: &Cluster, commands: &[&str]) -> anyhow::Result<()> {
    for arguments in commands {
        let (succeeded, text) = kvctl(&cluster.endpoints(), arguments)?;
        ensure!(succeeded, "{arguments}: {text}");
    }
    Ok(())
}

/// A cluster with `root`, and with `alice`, who may read `a` and write `w`.
pub fn guarded(cluster: &Cluster) -> anyhow::Result<()> {
    let commands = [
        "user add root:r",
        "user add alice:a",
        "role add reader",
        "role grant-permission reader read a",
        "role grant-permission reader write w",
        "user grant-role alice reader",
        "put a 1",
        "auth enable",
    ];
    run_all(cluster, &commands)
}

/// Whether the member at this endpoint still allows and refuses what [`guarded`] says.
pub fn ensure_guarded(endpoint: &str) -> anyhow::Result<()> {
    let endpoints = [endpoint.to_owned()];
    for (arguments, expected) in [
        ("--user alice:a get a", "a\n1\n"),
        ("--user alice:a put w 1", "OK\n"),
        ("--user alice:a put a 1", "Error: etcdserver: permission denied\n"),
        ("--user alice:a get b", "Error: etcdserver: permission denied\n"),
        ("get a", "Error: etcdserver: user name is empty\n"),
        ("--user root:r put b 1", "OK\n"),
    ] {
        let (_, text) = kvctl(&endpoints, arguments)?;
        // Advice may come before the error.
        ensure!(text.ends_with(expected), "{endpoint}: {arguments}: {text}");
    }
    Ok(())
}
