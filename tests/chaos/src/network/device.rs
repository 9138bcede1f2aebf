//! Creates TUN devices and the network namespaces around them.

use std::fs::File;
use std::net::Ipv4Addr;
use std::thread;

use anyhow::{Context as _, Result, anyhow};
use nix::sched::{CloneFlags, unshare};
use tun_rs::{DeviceBuilder, SyncDevice};

use crate::namespaces::ip;

/// The largest packet, in bytes. The router's cost is per packet, so large packets make snapshots cheap.
pub(super) const MTU: usize = 16_000;
/// The packets that wait in a device for the router. The kernel drops further ones.
const QUEUE_PACKETS: usize = 4096;
const NAME: &str = "chaos0";

/// Creates a network namespace with one device. The namespace exists as long as the file or the device is open.
pub(super) fn in_new_namespace(address: Ipv4Addr) -> Result<(File, SyncDevice)> {
    // A namespace belongs to a thread, so a temporary thread leaves the caller's unchanged.
    let thread = thread::Builder::new().spawn(move || {
        unshare(CloneFlags::CLONE_NEWNET).context("creating a member's network namespace")?;
        Ok((File::open("/proc/thread-self/ns/net")?, create(address)?))
    })?;
    thread.join().map_err(|_| anyhow!("creating a member's network namespace panicked"))?
}

/// Creates a non-blocking device in the calling thread's namespace.
pub(super) fn create(address: Ipv4Addr) -> Result<SyncDevice> {
    // Besides giving a clear error, this keeps the library from creating a missing device file on the host.
    File::options().read(true).write(true).open("/dev/net/tun").context(
        "cannot open /dev/net/tun; run as root, or ask the administrator for its usual mode 0666 \
         (in a container: --device /dev/net/tun)",
    )?;
    let device = DeviceBuilder::new().name(NAME).build_sync().context("creating a TUN device")?;
    device.set_nonblocking(true)?;
    ip("link set lo up")?;
    ip(&format!("address add {address}/24 dev {NAME}"))?;
    ip(&format!("link set {NAME} mtu {MTU} txqueuelen {QUEUE_PACKETS} up"))?;
    Ok(device)
}
