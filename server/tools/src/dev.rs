//! `kvd dev`: starts a local cluster for experiments and for tests of applications.
//!
//! All members end with this process, however it ends. Temporary data is removed when it stops, but not if it is killed
//! with SIGKILL. Any program that can reach loopback can use the cluster, unless it is started with `--tls`.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use kvd_cluster::{Member, stop};
use tokio::signal::unix::{SignalKind, signal};

use crate::local_cluster::{
    STOP_MAX, certificates, last_words, leader, start, temporary, wait_for,
};
use crate::{block_on, say};

/// The largest number of members. More of them only make writes slower; etcd advises at most seven.
const MEMBERS_MAX: i64 = 9;

/// The interval of checks whether a member has ended.
const WATCH_INTERVAL: Duration = Duration::from_millis(200);

/// Starts a cluster on free loopback ports and keeps it running until Ctrl-C.
#[derive(Debug, PartialEq, Eq, clap::Parser)]
#[command(name = "kvd dev")]
pub(crate) struct Flags {
    /// Number of members, 1 to 9
    #[arg(long, value_name = "N", default_value_t = 3)]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=MEMBERS_MAX))]
    members: u8,
    /// Keep the data in this directory for the next run; by default it is temporary
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Use mTLS for all connections
    #[arg(long)]
    tls: bool,
}

/// Runs a cluster until a signal ends it.
pub(crate) fn run(flags: &Flags) -> anyhow::Result<()> {
    block_on(Box::pin(keep_running(&std::env::current_exe()?, flags, stop_signal())))
}

/// Returns on Ctrl-C, SIGTERM or SIGHUP.
async fn stop_signal() {
    let signals = (signal(SignalKind::terminate()), signal(SignalKind::hangup()));
    let (Ok(mut terminate), Ok(mut hangup)) = signals else { return };
    tokio::select! {
        _ = tokio::signal::ctrl_c() => {}
        _ = terminate.recv() => {}
        _ = hangup.recv() => {}
    }
}

/// Starts the cluster and keeps it running until `told` returns or all members have ended.
async fn keep_running(
    program: &Path,
    flags: &Flags,
    told: impl Future<Output = ()>,
) -> anyhow::Result<()> {
    // Declared before the members, so that their data is removed after they end.
    let mut removed = None;
    let (folder, fate) = match &flags.data_dir {
        Some(path) => (lasting(path).with_context(|| path.display().to_string())?, "kept"),
        None => {
            let folder = removed.insert(temporary("kvd-dev-")?);
            (folder.path().to_owned(), "removed at the end")
        }
    };
    let mut members = start(program, flags.members.into(), &folder, flags.tls)?;
    let data = format!("data and logs in {}, {fate}", folder.display());
    let variables = if flags.tls { certificates::variables(&folder) } else { String::new() };
    let done = tokio::select! {
        done = watch(&mut members, &data, &variables) => done,
        () = told => Ok(()),
    };
    say("ending all members");
    stop(members, STOP_MAX);
    done
}

/// Creates a folder if it does not exist. Returns its absolute path, which is valid in every process.
fn lasting(path: &Path) -> io::Result<PathBuf> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    path.canonicalize()
}

/// Prints when the cluster is up and when a member ends. Returns only on an error, such as the end of the last member.
async fn watch(members: &mut [Member], data: &str, variables: &str) -> anyhow::Result<()> {
    for member in &mut *members {
        wait_for(member).await?;
    }
    announce(members, data, variables).await;
    let mut running: Vec<&mut Member> = members.iter_mut().collect();
    loop {
        tokio::time::sleep(WATCH_INTERVAL).await;
        while let Some(at) = running.iter().position(|member| member.has_ended()) {
            let member = running.remove(at);
            let (status, name) = (member.wait_end()?, member.name());
            if running.is_empty() {
                bail!("member {name} ended: {status}; {}", last_words(member));
            }
            say(&format!("member {name} ended: {status}; {} are still running", running.len()));
        }
    }
}

async fn announce(members: &[Member], data: &str, variables: &str) {
    let leader = leader(members).await;
    let mut text = format!("cluster of {} members is up\n", members.len());
    for (number, member) in members.iter().enumerate() {
        let role = if leader == Some(number) { "  leader" } else { "" };
        text.push_str(&format!("  {}  {}{role}\n", member.name(), member.client_url()));
    }
    let urls: Vec<&str> = members.iter().map(Member::client_url).collect();
    let urls = urls.join(",");
    // A browser lacks the client certificate that a cluster with TLS asks for.
    let console = match members.first().map(Member::client_url) {
        Some(url) if url.starts_with("http://") => format!("{url}/console/"),
        _ => "run `kvctl console` with the variables below".to_owned(),
    };
    say(&format!(
        "{text}console: {console}\n{data}\nCtrl-C ends all members\n\nexport ETCDCTL_ENDPOINTS={urls}\n{variables}"
    ));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse_line;

    #[test]
    fn flags_take_their_value_either_way() {
        let flags = Flags { members: 5, data_dir: Some("/x".into()), tls: true };
        assert_eq!(parse_line::<Flags>("--members=5 --data-dir /x --tls").unwrap(), flags);
        let flags = Flags { members: 3, data_dir: None, tls: false };
        assert_eq!(parse_line::<Flags>("").unwrap(), flags);
        let help = parse_line::<Flags>("-h").unwrap_err();
        assert_eq!(help.kind(), clap::error::ErrorKind::DisplayHelp);
    }

    #[test]
    fn what_makes_no_sense_is_refused() {
        for line in [
            "--members 0",
            "--members 10",
            "--members",
            "--members=three",
            "--data-dir=",
            "--data-dir",
            "--listen x",
        ] {
            assert!(parse_line::<Flags>(line).is_err(), "{line}");
        }
    }

    #[tokio::test]
    async fn a_cluster_that_ends_is_an_error() {
        let flags = Flags { members: 1, data_dir: None, tls: false };
        let never = std::future::pending();
        let done = Box::pin(keep_running(Path::new("/bin/false"), &flags, never)).await;
        assert!(done.is_err_and(|error| error.to_string().starts_with("member a ended")));
    }
}
