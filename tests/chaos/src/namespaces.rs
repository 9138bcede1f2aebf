//! Moves this process into private network and mount namespaces, so that no fault reaches the host and no device or
//! mount outlives the run.

use std::os::unix::process::{CommandExt as _, parent_id};
use std::process::Command;
use std::{env, fs};

use anyhow::{Context as _, Result, ensure};
use kvd_cluster::disk;
use rustix::thread::{CapabilitySet, capabilities};

/// The interfaces of a new namespace: loopback, and those that each loaded tunnel driver adds.
const BUILT_IN_INTERFACES: [&str; 10] = [
    "lo", "tunl0", "sit0", "gre0", "gretap0", "erspan0", "ip_vti0", "ip6_vti0", "ip6tnl0",
    "ip6gre0",
];

/// Replaces this process by the same command in private network and mount namespaces. Returns in the new process,
/// with `lo` up. Call it once, before starting threads or children.
pub fn enter() -> Result<()> {
    if disk::origin().is_some() {
        ensure!(disk::has_private_mounts(), "unshare did not create a mount namespace");
        ensure_private_network()?;
        return ip("link set lo up");
    }
    run(unshare().arg("true")).context(
        "cannot create namespaces; install util-linux, then run as root (in a container: with \
         --privileged) or allow user namespaces (sysctl user.max_user_namespaces=1000, on Ubuntu \
         also kernel.apparmor_restrict_unprivileged_userns=0)",
    )?;
    let mut again = unshare();
    again.arg(env::current_exe()?).args(env::args_os().skip(1));
    disk::note_origin(&mut again).context("reading the mount namespace in /proc")?;
    Err(again.exec()).context("running unshare")
}

/// Whether this process is root of the initial user namespace and has `CAP_SYS_ADMIN`. [`enter`] does not change the
/// result.
pub fn is_real_root() -> bool {
    rustix::process::geteuid().is_root()
        && fs::read_to_string("/proc/self/uid_map").is_ok_and(|map| maps_all_users(&map))
        && capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::SYS_ADMIN))
}

/// Fails unless the network namespace is empty and differs from the parent process's.
pub(crate) fn ensure_private_network() -> Result<()> {
    let table = fs::read_to_string("/proc/thread-self/net/dev").context("listing interfaces")?;
    let added = added_interfaces(&table);
    ensure!(added.is_empty(), "the network namespace is in use: it has {}", added.join(", "));
    let own = fs::read_link("/proc/thread-self/ns/net")?;
    // A process in a user namespace may not read the link of a parent outside it.
    let parents = fs::read_link(format!("/proc/{}/ns/net", parent_id())).ok();
    ensure!(parents != Some(own), "the network namespace is shared with the parent process");
    Ok(())
}

/// Runs `ip` with these words in the calling thread's network namespace.
pub(crate) fn ip(words: &str) -> Result<()> {
    // An ordinary user's PATH often lacks the directories of administration tools.
    let mut path = env::var_os("PATH").unwrap_or_else(|| "/usr/bin:/bin".into());
    path.push(":/usr/sbin:/sbin");
    run(Command::new("ip").args(words.split(' ')).env("PATH", path))
        .with_context(|| format!("`ip {words}` failed (it needs iproute2 and CAP_NET_ADMIN)"))
}

fn unshare() -> Command {
    let mut command = Command::new("unshare");
    if !is_real_root() {
        command.args(["--user", "--map-root-user"]);
    }
    command.args(["--net", "--mount", "--propagation=private", "--"]);
    command
}

fn run(command: &mut Command) -> Result<()> {
    let output =
        command.output().with_context(|| format!("running {}", command.get_program().display()))?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}

fn maps_all_users(uid_map: &str) -> bool {
    uid_map.split_whitespace().eq(["0", "0", "4294967295"])
}

/// The interfaces in the text of `/proc/net/dev` that a new namespace would not have.
fn added_interfaces(table: &str) -> Vec<&str> {
    let names = table.lines().filter_map(|line| Some(line.split_once(':')?.0.trim()));
    names.filter(|name| !BUILT_IN_INTERFACES.contains(name)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_of_a_user_namespace_is_not_real() {
        assert!(maps_all_users("         0          0 4294967295\n"));
        assert!(!maps_all_users("         0       1000          1\n"));
        assert!(!maps_all_users("         0          0          1\n"));
    }

    #[test]
    fn only_built_in_interfaces_count_as_empty() {
        let empty = "Inter-| Receive\n face |bytes\n    lo: 0 0\n tunl0: 0 0\n";
        assert!(added_interfaces(empty).is_empty());
        assert_eq!(added_interfaces(&format!("{empty}  eth0: 1 2\n")), ["eth0"]);
    }
}
