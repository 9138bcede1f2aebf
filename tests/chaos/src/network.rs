//! A network with faults between members.
//!
//! Each member has a network namespace with one TUN device, and this process's namespace has one for the clients. A
//! thread copies IPv4 packets between the devices, and drops or delays them. So the programs see the kernel's real TCP,
//! and the kernel needs neither netem nor a firewall. Only file descriptors hold the namespaces and devices, so they
//! disappear with the processes.

mod device;
mod router;
mod switch;
#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::fs::File;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd as _;
use std::process;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use parking_lot::Mutex;

use self::router::Router;
use self::switch::Switch;
use crate::namespaces;

/// The first three bytes of every address.
const SUBNET: [u8; 3] = [10, 77, 0];
/// The clients' address. The members' addresses are below it.
const CLIENTS: Ipv4Addr = Ipv4Addr::new(SUBNET[0], SUBNET[1], SUBNET[2], 254);
const MAX_MEMBERS: usize = 253;

/// What happens to the packets from one member to another. The default is a healthy link.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Link {
    /// Drops all packets, without telling the sender.
    pub is_cut: bool,
    /// The probability that a packet is dropped.
    pub loss_percent: u8,
    /// The minimum latency of a packet.
    pub delay: Duration,
    /// Each packet gets a random extra latency up to this, which also reorders packets.
    pub jitter: Duration,
}

/// The namespaces of the members and the links between them. Packets flow until it is dropped.
pub struct Network {
    namespaces: Vec<File>,
    switch: Arc<Mutex<Switch>>,
    _router: Router,
}

impl Network {
    /// Creates a healthy network. `seed` determines the random numbers for loss and jitter.
    ///
    /// Fails unless the process has an empty network namespace of its own, as after [`namespaces::enter`]. So only one
    /// network exists at a time.
    pub fn new(members: usize, seed: u64) -> Result<Self> {
        ensure!((1..=MAX_MEMBERS).contains(&members), "a network has 1 to {MAX_MEMBERS} members");
        namespaces::ensure_private_network().context("refusing to change this network")?;
        let isolated = (0..members).map(|member| device::in_new_namespace(Self::address(member)));
        let (namespaces, mut devices): (Vec<_>, Vec<_>) = isolated.collect::<Result<_>>()?;
        devices.push(device::create(CLIENTS)?);
        let switch = Arc::new(Mutex::new(Switch::new(members, seed)));
        let router = Router::start(devices, Arc::clone(&switch))?;
        Ok(Self { namespaces, switch, _router: router })
    }

    /// The address of a member. Members are numbered from 0.
    pub fn address(member: usize) -> Ipv4Addr {
        let host = u8::try_from(member).unwrap_or(u8::MAX).saturating_add(1);
        Ipv4Addr::new(SUBNET[0], SUBNET[1], SUBNET[2], host)
    }

    /// The words before a program that run it in a member's namespace. They exec the program, so the child's process
    /// id is the program's.
    ///
    /// # Panics
    ///
    /// If the network has no such member.
    pub fn enter_words(&self, member: usize) -> Vec<OsString> {
        let descriptor = self.namespaces[member].as_raw_fd();
        let namespace = format!("--net=/proc/{}/fd/{descriptor}", process::id());
        vec!["nsenter".into(), namespace.into(), "--".into()]
    }

    /// Replaces all links between members by `link(from, to)`. The clients' links are never faulty. Packets that are
    /// already delayed keep their arrival time.
    pub fn set(&self, link: impl Fn(usize, usize) -> Link) {
        let members = self.namespaces.len();
        let row = |from| (0..members).map(|to| link(from, to)).collect();
        let links = (0..members).map(row).collect();
        self.switch.lock().set(links);
    }

    /// The number of packets that faults have dropped or delayed so far.
    pub fn harmed(&self) -> u64 {
        self.switch.lock().harmed()
    }
}
