//! Runs kvctl where it must fail, and looks for its explanation.

use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use anyhow::{Result, ensure};
use kvd_kit::{running, wait};
use rustix::net::listen;

use crate::kvctl::support::{KVCTL, bare};

/// Repeats a check with a growing command timeout in seconds. kvctl gives its diagnosis little time, so on a busy
/// machine a command can end without one.
pub(crate) fn with_enough_time(mut check: impl FnMut(u64) -> Result<()>) -> Result<()> {
    let mut seconds = 1;
    wait::ok("kvctl explains the mistake", || {
        seconds += 2;
        check(seconds)
    })
}

/// The errors of a command that must fail, at the latest after its timeout.
pub(crate) fn errors(seconds: u64, endpoint: &str, arguments: &[&str]) -> Result<String> {
    let mut command = bare(*KVCTL);
    command.arg(format!("--command-timeout={seconds}s")).args(["--endpoints", endpoint]);
    let output = running::output(command.args(arguments), b"")?;
    assert!(!output.status.success(), "{endpoint} {arguments:?}: {output:?}");
    Ok(String::from_utf8(output.stderr)?)
}

/// The error must name the endpoint, the reason and what helps, in one line.
pub(crate) fn explains(endpoint: &str, arguments: &[&str], reason: &str, cure: &str) -> Result<()> {
    with_enough_time(|seconds| explains_within(seconds, endpoint, arguments, reason, cure))
}

/// Like [`explains`], with one attempt.
pub(crate) fn explains_within(
    seconds: u64,
    endpoint: &str,
    arguments: &[&str],
    reason: &str,
    cure: &str,
) -> Result<()> {
    let errors = errors(seconds, endpoint, &[arguments, &["get", "a"]].concat())?;
    let is_it = |line: &str| {
        line.starts_with(&format!("{endpoint}: ")) && line.contains(reason) && line.contains(cure)
    };
    ensure!(errors.lines().filter(|line| is_it(line)).count() == 1, "{reason}, {cure}: {errors}");
    Ok(())
}

/// A port whose queue of connections is full. The kernel drops further ones, like a firewall.
pub(crate) struct Silent {
    pub(crate) endpoint: String,
    _sockets: (std::net::TcpListener, Vec<TcpStream>),
}

impl Silent {
    pub(crate) fn new() -> Result<Self> {
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        listen(&listener, 0)?;
        let address = listener.local_addr()?;
        let connect = |_| TcpStream::connect_timeout(&address, Duration::from_millis(100)).ok();
        let queued = (0..4).filter_map(connect).collect();
        Ok(Self { endpoint: address.to_string(), _sockets: (listener, queued) })
    }
}
