//! The thread that moves packets between the devices and the switch.

use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Instant;

use anyhow::{Context as _, Result};
use parking_lot::Mutex;
use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
use rustix::io::Errno;
use tun_rs::SyncDevice;

use super::device::MTU;
use super::switch::Switch;

/// The packets read from one device before the next device gets its turn.
const BATCH_PACKETS: usize = 64;

/// Routes packets until it is dropped.
pub(super) struct Router {
    stop: OwnedFd,
    thread: Option<JoinHandle<()>>,
}

impl Router {
    /// Starts the thread. A device's index is its port in the switch.
    pub(super) fn start(devices: Vec<SyncDevice>, switch: Arc<Mutex<Switch>>) -> Result<Self> {
        let stop = eventfd(0, EventfdFlags::CLOEXEC)?;
        let stopped = stop.try_clone()?;
        let thread = thread::Builder::new().name("router".into()).spawn(move || {
            if let Err(error) = route(&devices, &switch, &stopped) {
                eprintln!("the network stopped routing packets: {error:#}");
            }
        })?;
        Ok(Self { stop, thread: Some(thread) })
    }
}

impl Drop for Router {
    fn drop(&mut self) {
        // The devices must be gone before the caller creates the next network.
        if rustix::io::write(&self.stop, &1_u64.to_ne_bytes()).is_ok() {
            let _ = self.thread.take().map(JoinHandle::join);
        }
    }
}

fn route(devices: &[SyncDevice], switch: &Mutex<Switch>, stop: &OwnedFd) -> Result<()> {
    let mut polled: Vec<_> = devices.iter().map(|one| PollFd::new(one, PollFlags::IN)).collect();
    polled.push(PollFd::new(stop, PollFlags::IN));
    let mut buffer = vec![0; MTU];
    loop {
        match poll(&mut polled, deliver_due(devices, switch).as_ref()) {
            Err(Errno::INTR) => continue,
            result => result.context("waiting for packets")?,
        };
        for (from, _) in polled.iter().enumerate().filter(|(_, one)| !one.revents().is_empty()) {
            if from == devices.len() {
                return Ok(());
            }
            forward(from, devices, switch, &mut buffer).context("reading a packet")?;
        }
    }
}

/// Delivers the delayed packets that are due. Returns the time until the next one is due.
fn deliver_due(devices: &[SyncDevice], switch: &Mutex<Switch>) -> Option<Timespec> {
    let mut switch = switch.lock();
    let now = Instant::now();
    while let Some((to, packet)) = switch.pop_due(now) {
        deliver(&devices[to], &packet);
    }
    switch.next_due()?.saturating_duration_since(Instant::now()).try_into().ok()
}

fn forward(
    from: usize,
    devices: &[SyncDevice],
    switch: &Mutex<Switch>,
    buffer: &mut [u8],
) -> io::Result<()> {
    for _ in 0..BATCH_PACKETS {
        let packet = match devices[from].recv(buffer) {
            Ok(length) => &buffer[..length],
            Err(error) if error.kind() == ErrorKind::WouldBlock => break,
            Err(error) => return Err(error),
        };
        let to = switch.lock().accept(from, packet, Instant::now());
        if let Some(to) = to {
            deliver(&devices[to], packet);
        }
    }
    Ok(())
}

fn deliver(device: &SyncDevice, packet: &[u8]) {
    // If the receiving kernel refuses a packet, the packet is lost, as in a real network.
    let _ = device.send(packet);
}
