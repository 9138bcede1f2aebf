//! The cluster of `kvd dev` and `kvd demo`: starts members on loopback, waits for them, and finds the leader.
//!
//! Uses etcd's flags and client services only, so the members can also be real etcd processes.

pub(crate) mod certificates;

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use kvd_client::{Client, Options};
use kvd_cluster::{Member, Plan, free_addresses, start_cluster};
use tempfile::TempDir;

/// How long members may take to stop before they are killed.
pub(crate) const STOP_MAX: Duration = Duration::from_secs(5);

/// How long a member may take until its first answer.
const ANSWER_MAX: Duration = Duration::from_secs(30);

/// How long a member may take for one answer.
const ATTEMPT_MAX: Duration = Duration::from_millis(500);

/// The file with the members' ports.
const ADDRESSES: &str = "addresses";

/// The pause between two requests to a member that does not answer yet.
const POLL: Duration = Duration::from_millis(10);

/// Creates a folder that only this user can read. It is removed when the result is dropped.
pub(crate) fn temporary(prefix: &str) -> io::Result<TempDir> {
    tempfile::Builder::new().prefix(prefix).permissions(Permissions::from_mode(0o700)).tempdir()
}

/// Starts members of `program`, named a, b, c…, with their data and their logs in `folder`. With `tls`, all connections are encrypted.
pub(crate) fn start(
    program: &Path,
    count: usize,
    folder: &Path,
    tls: bool,
) -> anyhow::Result<Vec<Member>> {
    let is_known = folder.join(ADDRESSES).exists();
    let ports = ports(folder, count)?;
    if is_known && tls != certificates::folder(folder).exists() {
        let made = if tls { "without" } else { "with" };
        bail!("{} was made {made} --tls; start it {made} --tls again", folder.display());
    }
    if tls {
        certificates::make(folder)?;
    }
    let scheme = if tls { "https" } else { "http" };
    let url = |port: u16| format!("{scheme}://127.0.0.1:{port}");
    let plan = |(name, ports): (char, &[u16])| {
        let data_dir = folder.join(format!("{name}.kvd"));
        let (client, peer) = (url(ports[0]), url(ports[1]));
        let mut plan = Plan::new(Command::new(program), name.into(), data_dir, client, peer);
        plan.log_file = Some(folder.join(format!("{name}.log")));
        // Overrides a token from the environment.
        plan.arguments.push("--initial-cluster-token=kvd-local".to_owned());
        if tls {
            plan.arguments.extend(certificates::flags(folder));
        }
        plan
    };
    start_cluster(('a'..='z').zip(ports.chunks(2)).map(plan).collect())
}

/// Two ports for each member. A file in the folder keeps them, because members with data know each other's addresses.
fn ports(folder: &Path, count: usize) -> anyhow::Result<Vec<u16>> {
    let path = folder.join(ADDRESSES);
    let name = path.display().to_string();
    if !path.exists() {
        let free = free_addresses(2 * count)?;
        let lines = free.chunks(2).map(|pair| format!("{} {}\n", pair[0].port(), pair[1].port()));
        fs::write(&path, lines.collect::<String>()).context(name.clone())?;
    }
    let text = fs::read_to_string(&path).context(name.clone())?;
    let ports: Option<Vec<u16>> = text.split_whitespace().map(|port| port.parse().ok()).collect();
    ports.filter(|ports| ports.len() == 2 * count).with_context(|| {
        format!("{name} does not describe a cluster of {count} members; give another --data-dir")
    })
}

/// A client of all members.
pub(crate) fn client(members: &[Member]) -> Result<Client, kvd_client::Error> {
    let options = Options::new(members.iter().map(Member::client_url));
    let folder = members.first().and_then(|member| member.data_dir().parent());
    Client::lazy(match folder.filter(|folder| certificates::folder(folder).exists()) {
        Some(folder) => options.tls(certificates::client(folder)),
        None => options,
    })
}

/// Waits until a member has answered a linearizable read, and so has applied every write acknowledged before.
pub(crate) async fn wait_for(member: &mut Member) -> anyhow::Result<()> {
    let begin = Instant::now();
    loop {
        // A new client each time, because a client waits longer before each new attempt to connect.
        let client = client(std::slice::from_ref(member))?;
        let Err(error) = client.with_timeout(ATTEMPT_MAX).get("kvd").await else { return Ok(()) };
        if member.has_ended() {
            let status = member.wait_end()?;
            bail!("member {} ended: {status}; {}", member.name(), last_words(member));
        }
        let (name, waited) = (member.name(), begin.elapsed());
        ensure!(waited < ANSWER_MAX, "member {name} did not respond in {waited:?}: {error}");
        tokio::time::sleep(POLL).await;
    }
}

/// The last line in the log of a member that has ended. A temporary log is gone before its user can read it.
pub(crate) fn last_words(member: &Member) -> String {
    format!("its log ends with: {}", member.log().pop().unwrap_or_default())
}

/// The number of the running member that reports itself as the leader, if there is one.
pub(crate) async fn leader(members: &[Member]) -> Option<usize> {
    let client = client(members).ok()?.with_timeout(ATTEMPT_MAX);
    for (number, member) in members.iter().enumerate().filter(|(_, member)| !member.has_ended()) {
        // A member that cannot answer does not lead.
        let Ok(status) = client.status(member.client_url()).await else { continue };
        if status.header.map(|header| header.member_id) == Some(status.leader) {
            return Some(number);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_end_with_the_process_that_started_them() {
        assert_eq!(kvd_config::EXIT_WITH_STDIN, kvd_cluster::EXIT_WITH_STDIN);
    }

    #[test]
    fn a_folder_remembers_its_addresses_and_its_size() {
        let folder = tempfile::tempdir().unwrap();
        let first = ports(folder.path(), 3).unwrap();
        assert_eq!(ports(folder.path(), 3).unwrap(), first);
        assert!(ports(folder.path(), 5).unwrap_err().to_string().contains("5 members"));
        fs::write(folder.path().join("addresses"), "1 2\n3 x\n").unwrap();
        assert!(ports(folder.path(), 2).is_err());
    }
}
