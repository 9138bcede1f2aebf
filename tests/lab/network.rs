//! A switch in a network namespace, with one namespace per member and one for the clients. The machine's own network is
//! not changed.

use std::fs::File;
use std::net::Ipv4Addr;
use std::os::fd::AsFd as _;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread::JoinHandle;

use anyhow::{Context as _, Result, anyhow, ensure};
use kvd_kit::programs;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tokio::runtime::Builder;

/// The clients' position on the switch.
pub(crate) const CLIENTS: usize = 100;

/// The network; dropping it removes the namespaces.
pub(crate) struct Network {
    prefix: String,
    members: usize,
}

impl Network {
    /// A network for this many members, and for clients.
    pub(crate) fn new(members: usize) -> Result<Self> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        programs::ensure_root()?;
        programs::find("ip").and(programs::find("nft"))?;
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let prefix = format!("kvd{}x{count}", std::process::id());
        let network = Self { prefix, members };
        let switch = network.switch();
        run("ip", &["netns", "add", &switch])?;
        run("ip", &["-n", &switch, "link", "add", "br0", "type", "bridge"])?;
        run("ip", &["-n", &switch, "link", "set", "br0", "up"])?;
        for place in (0..members).chain([CLIENTS]) {
            network.connect(place)?;
        }
        let table = "table bridge fault {
            set cut { typeof iifname . oifname; }
            chain forward { type filter hook forward priority 0; iifname . oifname @cut counter drop; }
        }";
        run("ip", &["netns", "exec", &switch, "nft", table])?;
        Ok(network)
    }

    fn connect(&self, place: usize) -> Result<()> {
        let (switch, name, port) = (self.switch(), self.name(place), format!("p{place}"));
        let address = format!("{}/24", address(place));
        run("ip", &["netns", "add", &name])?;
        run("ip", &["-n", &name, "link", "set", "lo", "up"])?;
        let pair = ["link", "add", "eth0", "netns", &name, "type", "veth", "peer", "name", &port];
        run("ip", &[&pair[..], &["netns", &switch]].concat())?;
        run("ip", &["-n", &name, "addr", "add", &address, "dev", "eth0"])?;
        run("ip", &["-n", &name, "link", "set", "eth0", "up"])?;
        run("ip", &["-n", &switch, "link", "set", &port, "master", "br0"])?;
        run("ip", &["-n", &switch, "link", "set", &port, "up"])
    }

    /// A member's address.
    pub(crate) fn address(member: usize) -> Ipv4Addr {
        address(member)
    }

    /// Gives a member a second address, from which the system sends nothing by itself.
    pub(crate) fn add_address(&self, member: usize) -> Result<Ipv4Addr> {
        let second = address(self.members + member);
        run(
            "ip",
            &["-n", &self.name(member), "addr", "add", &format!("{second}/24"), "dev", "eth0"],
        )?;
        Ok(second)
    }

    /// A member's namespace.
    pub(crate) fn name(&self, place: usize) -> String {
        format!("{}n{place}", self.prefix)
    }

    /// Silently drops all packets from and to a member.
    pub(crate) fn cut_off(&self, member: usize) -> Result<()> {
        let others = (0..self.members).chain([CLIENTS]).filter(|other| *other != member);
        self.cut(others.map(|other| (member, other)))
    }

    /// Silently drops all packets between two members.
    pub(crate) fn separate(&self, one: usize, other: usize) -> Result<()> {
        self.cut([(one, other)])
    }

    fn cut(&self, pairs: impl IntoIterator<Item = (usize, usize)>) -> Result<()> {
        let pairs = pairs
            .into_iter()
            .flat_map(|(one, other)| [(one, other), (other, one)])
            .map(|(from, to)| format!("\"p{from}\" . \"p{to}\""));
        let pairs = pairs.collect::<Vec<_>>().join(", ");
        let command = format!("add element bridge fault cut {{ {pairs} }}");
        run("ip", &["netns", "exec", &self.switch(), "nft", &command])
    }

    /// Drops all packets from an address, as a switch does that takes it for forged.
    pub(crate) fn distrust(&self, address: Ipv4Addr) -> Result<()> {
        let rule = format!("add rule bridge fault forward ip saddr {address} drop");
        run("ip", &["netns", "exec", &self.switch(), "nft", &rule])
    }

    /// Stops dropping the packets of members.
    pub(crate) fn heal(&self) -> Result<()> {
        run("ip", &["netns", "exec", &self.switch(), "nft", "flush set bridge fault cut"])
    }

    /// Runs a task on a separate thread in the clients' namespace.
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<JoinHandle<Result<T>>> {
        let namespace = File::open(format!("/run/netns/{}", self.name(CLIENTS)))?;
        Ok(std::thread::spawn(move || {
            let network = Some(LinkNameSpaceType::Network);
            move_into_link_name_space(namespace.as_fd(), network)
                .context("entering a namespace")?;
            work()
        }))
    }

    /// Runs a task in the clients' namespace and waits for it.
    pub(crate) fn run<T: Send + 'static, F: Future<Output = Result<T>>>(
        &self,
        work: impl FnOnce() -> F + Send + 'static,
    ) -> Result<T> {
        let thread = self.spawn(|| {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(async { work().await })
        })?;
        thread.join().map_err(|_| anyhow!("it panicked"))?
    }

    /// Number of client connections that a member has now.
    pub(crate) fn connections(&self, member: usize) -> Result<usize> {
        let filter = ["-Htn", "state", "established", "sport = :2379"];
        let name = self.name(member);
        let output =
            Command::new("ip").args(["netns", "exec", &name, "ss"]).args(filter).output()?;
        ensure!(output.status.success(), "ss: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8_lossy(&output.stdout).lines().count())
    }

    fn switch(&self) -> String {
        format!("{}sw", self.prefix)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        let members = (0..self.members).chain([CLIENTS]).map(|place| self.name(place));
        for name in members.chain([self.switch()]) {
            // The network may be only partly set up.
            let _gone = run("ip", &["netns", "del", &name]);
        }
    }
}

fn address(place: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, u8::try_from(place + 1).unwrap_or(u8::MAX))
}

/// Runs a program that must succeed.
pub(crate) fn run(program: &str, arguments: &[&str]) -> Result<()> {
    let output = Command::new(program).args(arguments).stdin(Stdio::null()).output()?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} {}: {said}", arguments.join(" "));
    Ok(())
}
