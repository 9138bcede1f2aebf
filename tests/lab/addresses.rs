//! Virtual addresses with the files of `kvctl generate`: they move to healthy hosts, and no two hosts answer for one
//! address. With BIRD all healthy hosts do, and a router chooses.

use std::fs;
use std::net::Ipv4Addr;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use kvd_client::proto::etcdserverpb::RangeRequest;
use kvd_kit::settings::runs;
use kvd_kit::wait;

use crate::measure::Measured;
use crate::network::{CLIENTS, Network};
use crate::site::{LOOK, MEMBERS, Process, Role, Site, holders, shell};
use crate::writer::{client, write};

/// Longest time without an answer when the program on the holder is killed, and when the holder loses its network.
const LIMITS: [Duration; 2] = [Duration::from_secs(3), Duration::from_secs(5)];
/// How long two hosts may hold an address, as the old holder learns of the new one only from its message.
const SHARED_MAX: Duration = Duration::from_secs(1);
/// How long answers are awaited after a fault.
const AFTER: Duration = Duration::from_secs(6);

const ADDRESSES: [Ipv4Addr; 2] = [Ipv4Addr::new(10, 77, 0, 200), Ipv4Addr::new(10, 77, 0, 201)];

#[test]
fn a_virtual_address_moves_from_member_to_member() -> Result<()> {
    let site = site(&["keepalived", "curl"], 0, "")?;
    moves(site, Role::Member, 0)
}

#[test]
fn a_virtual_address_moves_from_balancer_to_balancer() -> Result<()> {
    let needed = ["keepalived", "curl", "haproxy"];
    let balancers = "balancers:\n  program: haproxy";
    let mut site = site(&needed, 2, balancers)?;
    for place in MEMBERS..MEMBERS + 2 {
        site.start(Role::Balancer, place)?;
        site.until_healthy(place)?;
    }
    moves(site, Role::Balancer, MEMBERS)
}

#[test]
fn pacemaker_moves_a_virtual_address() -> Result<()> {
    let needed = ["pacemakerd", "corosync", "curl"];
    let site = site(&needed, 0, "address-manager: pacemaker")?;
    moves(site, Role::Member, 0)
}

/// It has no favourite host, so the address stays where it went.
#[test]
fn kvd_moves_a_virtual_address_itself() -> Result<()> {
    let [address, _] = ADDRESSES;
    let settings = format!("virtual-addresses: [{{address: {address}}}]\naddress-manager: kvd");
    let mut site = Site::new(&["arping"], 0, &settings)?;
    (0..MEMBERS).try_for_each(|place| site.start(Role::Addresses, place))?;
    let names: Vec<String> = (0..MEMBERS).map(|place| site.network.name(place)).collect();
    let holder = || {
        wait::until("one host holds it", || Ok(holders(&names, address)?.len() == 1))?;
        holders(&names, address)?.pop().context("it has moved")
    };
    holder()?;
    let writer = write(&site.network, address)?;
    let guard = Guard::start(names.clone(), address);
    let faults = [
        ("the holder's member is killed", LIMITS[0]),
        ("the holder is cut off", LIMITS[1]),
        ("the holder's `kvd vip` is killed", LIMITS[1]),
    ];
    let mut measured = faults.map(Measured::new);
    for _ in 0..runs(1) {
        for (fault, measured) in measured.iter_mut().enumerate() {
            writer.wait_acknowledged(20)?;
            let place = holder()?;
            let begin = Instant::now();
            match fault {
                0 => site.kill(Role::Member, place)?,
                1 => site.network.cut_off(place)?,
                _ => site.kill(Role::Addresses, place)?,
            }
            wait::let_pass(AFTER);
            measured.add(writer.gap(begin));
            match fault {
                0 => site.start(Role::Member, place)?,
                1 => site.network.heal()?,
                _ => site.start(Role::Addresses, place)?,
            }
            site.until_healthy(place)?;
        }
    }
    writer.stop()?;
    let shared = guard.end()?;
    eprintln!("two holders for at most {shared:.2?}");
    ensure!(shared <= SHARED_MAX, "two hosts held {address} for {shared:?}");
    measured.iter().try_for_each(Measured::judge)
}

#[test]
fn bird_announces_healthy_hosts() -> Result<()> {
    let [address, _] = ADDRESSES;
    let router = Network::address(CLIENTS);
    let settings = format!(
        "virtual-addresses: [{{address: {address}}}]\naddress-manager: bird\n\
         bgp: {{as-number: 64512, routers: [{{address: {router}, as-number: 64513}}]}}"
    );
    let mut site = Site::new(&["bird", "curl"], 0, &settings)?;
    (0..MEMBERS).try_for_each(|place| site.start(Role::Addresses, place))?;
    // The clients' host is the router.
    let neighbour = |place: usize| {
        let member = Network::address(place);
        format!(
            "protocol bgp {{ local {router} as 64513; neighbor {member} as 64512; ipv4 {{ import all; export none; }}; }}\n"
        )
    };
    let neighbours: String = (0..MEMBERS).map(neighbour).collect();
    let config = format!(
        "router id {router};\nprotocol device {{ }}\n\
         protocol kernel {{ merge paths on; ipv4 {{ import none; export all; }}; }}\n{neighbours}"
    );
    let file = site.files(0).join("router.conf");
    fs::write(&file, config)?;
    let words = ["bird", "-f", "-c", &file.display().to_string(), "-s", "router.ctl"];
    let words = shell(&format!("cd /run\nexec {}", words.join(" ")));
    let _router = Process::start(&site.network, CLIENTS, &words)?;
    let clients = site.network.name(CLIENTS);
    // The route has a line for each of several hosts.
    let leads_to = |hosts: usize| {
        wait::until(&format!("the router knows {hosts} hosts"), || {
            let mut ip = Command::new("ip");
            ip.args(["-n", &clients, "route", "show", &address.to_string()]);
            let route = String::from_utf8(ip.output()?.stdout)?;
            Ok(route.matches(" via ").count() == hosts)
        })
    };
    leads_to(MEMBERS)?;
    let writer = write(&site.network, address)?;
    let mut measured = Measured::new(("a member is killed", LIMITS[0]));
    for place in 0..MEMBERS {
        writer.wait_acknowledged(20)?;
        let begin = Instant::now();
        site.kill(Role::Member, place)?;
        leads_to(MEMBERS - 1)?;
        wait::let_pass(AFTER);
        measured.add(writer.gap(begin));
        site.start(Role::Member, place)?;
        leads_to(MEMBERS)?;
    }
    writer.stop()?;
    measured.judge()
}

#[test]
fn the_last_host_keeps_an_address() -> Result<()> {
    let mut site = site(&["keepalived", "curl"], 0, "")?;
    (0..MEMBERS).try_for_each(|place| site.start(Role::Addresses, place))?;
    let names: Vec<String> = (0..MEMBERS).map(|place| site.network.name(place)).collect();
    let held_by = |at: usize, place: usize| {
        let what = format!("host {place} holds {}", ADDRESSES[at]);
        wait::until(&what, || Ok(holders(&names, ADDRESSES[at])? == [place]))
    };
    held_by(0, 0)?;
    held_by(1, 1)?;
    site.kill(Role::Member, 0)?;
    site.kill(Role::Member, 1)?;
    // The last member has no majority, but still answers some reads.
    wait::until("the last member is unhealthy", || Ok(!site.is_healthy(2)?))?;
    held_by(0, 2)?;
    site.network.run(move || async move {
        let range = RangeRequest { key: "a".into(), serializable: true, ..Default::default() };
        client(ADDRESSES[0])?.range(range).await?;
        Ok(())
    })?;
    // The second address is strict.
    wait::until("no host holds it", || Ok(holders(&names, ADDRESSES[1])?.is_empty()))?;
    site.start(Role::Member, 1)?;
    held_by(0, 1)?;
    held_by(1, 1)
}

/// Hosts with two virtual addresses, of which the second is strict.
fn site(needed: &[&str], balancers: usize, settings: &str) -> Result<Site> {
    let [first, second] = ADDRESSES;
    let addresses = format!(
        "virtual-addresses: [{{address: {first}}}, {{address: {second}, interface: eth0, strict: true}}]\n"
    );
    Site::new(needed, balancers, &format!("{addresses}{settings}"))
}

/// Kills the program on the holder, and then cuts the holder off, while a client writes through the address.
fn moves(mut site: Site, role: Role, first: usize) -> Result<()> {
    let places = first..first + if role == Role::Member { MEMBERS } else { 2 };
    places.clone().try_for_each(|place| site.start(Role::Addresses, place))?;
    let names: Vec<String> = places.map(|place| site.network.name(place)).collect();
    let [address, _] = ADDRESSES;
    let returned =
        || wait::until("the first host holds it", || Ok(holders(&names, address)? == [0]));
    returned()?;
    let writer = write(&site.network, address)?;
    let faults = ["the holder's program is killed", "the holder is cut off"];
    let mut measured = [(faults[0], LIMITS[0]), (faults[1], LIMITS[1])].map(Measured::new);
    let guard = Guard::start(names.clone(), address);
    for _ in 0..runs(1) {
        writer.wait_acknowledged(20)?;
        let begin = Instant::now();
        site.kill(role, first)?;
        wait::let_pass(AFTER);
        measured[0].add(writer.gap(begin));
        site.start(role, first)?;
        returned()?;

        writer.wait_acknowledged(20)?;
        let begin = Instant::now();
        // A holder that is cut off from the clients harms none of them.
        guard.ignore(Some(0));
        site.network.cut_off(first)?;
        wait::let_pass(AFTER);
        measured[1].add(writer.gap(begin));
        site.network.heal()?;
        guard.ignore(None);
        site.until_healthy(first)?;
        returned()?;
    }
    writer.stop()?;
    let shared = guard.end()?;
    eprintln!("two holders for at most {shared:.2?}");
    ensure!(shared <= SHARED_MAX, "two hosts held {address} for {shared:?}");
    measured.iter().try_for_each(Measured::judge)
}

/// Measures how long several hosts hold an address.
struct Guard {
    ignored: Arc<Mutex<Option<usize>>>,
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Result<Duration>>,
}

impl Guard {
    fn start(names: Vec<String>, address: Ipv4Addr) -> Self {
        let ignored = Arc::new(Mutex::new(None));
        let stop = Arc::new(AtomicBool::new(false));
        let (without, stopped) = (Arc::clone(&ignored), Arc::clone(&stop));
        let thread = std::thread::spawn(move || {
            let (mut longest, mut since) = (Duration::ZERO, None);
            while !stopped.load(Ordering::Relaxed) {
                let now = Instant::now();
                let found = holders(&names, address)?;
                let without = *without.lock().unwrap_or_else(PoisonError::into_inner);
                if found.into_iter().filter(|place| Some(*place) != without).count() > 1 {
                    longest = longest.max(since.get_or_insert(now).elapsed());
                } else {
                    since = None;
                }
                wait::let_pass(LOOK);
            }
            Ok(longest)
        });
        Self { ignored, stop, thread }
    }

    /// Does not count this host.
    fn ignore(&self, place: Option<usize>) {
        *self.ignored.lock().unwrap_or_else(PoisonError::into_inner) = place;
    }

    /// The longest time that several hosts held the address.
    fn end(self) -> Result<Duration> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().map_err(|_| anyhow!("the guard panicked"))?.context("the guard")
    }
}
