//! The process of the new member: kvd, with the flags for this member.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use kvd_client::proto::etcdserverpb::Member;
use kvd_config::EXIT_WITH_STDIN;
use rustix::process::{Pid, Signal, kill_process};

use super::Host;
use crate::failure::Failure;
use crate::output::shell;
use crate::system::{ending, not_started};

/// The default port for clients.
const CLIENT_PORT: &str = "2379";

/// The flags for the member with this id.
pub(super) fn flags(host: &Host, own: u64, members: &[Member]) -> Vec<String> {
    // Names the other members by their ids, because names may be missing, or occur twice during a replacement.
    let named = |member: &Member| {
        let name = if member.id == own { host.name.clone() } else { format!("{:x}", member.id) };
        member.peer_ur_ls.iter().map(|url| format!("{name}={url}")).collect::<Vec<_>>()
    };
    let cluster: Vec<String> = members.iter().flat_map(named).collect();
    let client_url = host.client_url.clone().unwrap_or_else(|| {
        let (before, _port) = host.peer_url.rsplit_once(':').unwrap_or((&host.peer_url, ""));
        format!("{before}:{CLIENT_PORT}")
    });
    let data_dir = host.data_dir.clone().unwrap_or_else(|| format!("{}.kvd", host.name));
    let mut flags = vec![
        format!("--name={}", host.name),
        format!("--data-dir={data_dir}"),
        format!("--listen-peer-urls={}", listened(&host.peer_url)),
        format!("--initial-advertise-peer-urls={}", host.peer_url),
        format!("--listen-client-urls={}", listened(&client_url)),
        format!("--advertise-client-urls={client_url}"),
        format!("--initial-cluster={}", cluster.join(",")),
        "--initial-cluster-state=existing".to_owned(),
    ];
    // Added last, because the last occurrence of a flag wins.
    flags.extend_from_slice(&host.flags);
    flags
}

/// The URL to listen on. Sockets are bound to addresses, so a host name is replaced by all of the host's addresses.
fn listened(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else { return url.to_owned() };
    let (name, port) = rest.trim_end_matches('/').rsplit_once(':').unwrap_or((rest, ""));
    let is_address = name.starts_with('[') || name.parse::<std::net::Ipv4Addr>().is_ok();
    if is_address || name == "localhost" {
        return url.to_owned();
    }
    format!("{scheme}://0.0.0.0:{port}")
}

/// The flags quoted for a shell.
pub(super) fn shown(flags: &[String]) -> String {
    let quoted = flags.iter().map(|flag| shell::urls(flag));
    let words: Vec<String> = ["kvd".to_owned()].into_iter().chain(quoted).collect();
    words.join(" ")
}

/// A running kvd process.
pub(super) struct Process {
    child: Child,
}

impl Process {
    /// Starts the kvd next to this program, or else the one on the path. The process ends with this one.
    pub(super) fn start(flags: &[String]) -> Result<Self, Failure> {
        let beside = std::env::current_exe().ok().map(|own| own.with_file_name("kvd"));
        let program = beside.filter(|path| path.is_file()).unwrap_or_else(|| PathBuf::from("kvd"));
        let child = Command::new(&program)
            .args(flags)
            // kvd ends when this pipe is closed.
            .env(EXIT_WITH_STDIN, "1")
            .stdin(Stdio::piped())
            .spawn();
        let failed = |error| Failure::error(not_started(program.as_os_str(), &error));
        Ok(Self { child: child.map_err(failed)? })
    }

    /// Returns kvd's exit code once it has ended.
    pub(super) fn ended(&mut self) -> Result<Option<u8>, Failure> {
        let status = self.child.try_wait()?;
        let Some(status) = status else { return Ok(None) };
        match status.code() {
            Some(code) => Ok(Some(u8::try_from(code).unwrap_or(u8::MAX))),
            None => Err(Failure::error(format!("kvd ended: {}", ending(status)))),
        }
    }

    /// Forwards a signal.
    pub(super) fn signal(&self, number: i32) {
        if let Some(signal) = Signal::from_named_raw(number) {
            // If the process has ended already, the next check notices it.
            let _ended = kill_process(Pid::from_child(&self.child), signal);
        }
    }
}
