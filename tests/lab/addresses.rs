//! Virtual addresses with the files of `kvctl generate`: they move to healthy hosts, and no two hosts answer for one
//! address. With BIRD all healthy hosts do, and a router chooses.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use kvd_client::proto::etcdserverpb::RangeRequest;
use kvd_kit::settings::runs;
use kvd_kit::wait;
use parking_lot::Mutex;

use crate::measure::Measured;
use crate::site::{LOOK, MEMBERS, Role, Site, by_bird, holders};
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

/// The script works on a file here, which Pacemaker's tools take for the cluster's configuration.
#[test]
fn pacemakers_script_changes_only_its_own_resources() -> Result<()> {
    let site = site(&["cibadmin"], 0, "address-manager: pacemaker")?;
    let script = r#"export CIB_file=$PWD/cib.xml; cibadmin --empty >cib.xml
        cibadmin --create --scope resources --xml-text '<primitive id="database" class="ocf" provider="heartbeat" type="Dummy"/>'
        sh pacemaker.sh | grep -q Fencing && exit 1
        cibadmin --create --scope constraints \
          --xml-text '<rsc_colocation id="beside" rsc="database" with-rsc="kvd-address-10.77.0.200" score="1"/>'
        crm_resource --resource kvd-address-10.77.0.200 --meta --set-parameter target-role --parameter-value Stopped
        (cat cluster.yaml; echo name: second) | sed s/0.20/0.21/g >second.yaml
        kvctl generate --topology=external --output=second second.yaml >/dev/null; sh second/pacemaker.sh
        sorted() { cibadmin --query --scope configuration | sort; }
        sorted >before; sh pacemaker.sh; sorted | diff before -
        sed -i 's/, {address: 10.77.0.201[^}]*}//' cluster.yaml
        kvctl generate --topology=external cluster.yaml >/dev/null; sh pacemaker.sh; sorted"#;
    let found = site.run(0, script)?;
    for kept in
        ["id=\"database", "id=\"beside", "10.77.0.200", "10.77.0.211", "Stopped", "has no device"]
    {
        ensure!(found.contains(kept), "{kept}: {found}");
    }
    ensure!(!found.contains("10.77.0.201") && !found.contains("stonith"), "{found}");
    Ok(())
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
    let settings = format!("virtual-addresses: [{{address: {address}}}]\n{}", by_bird());
    let mut site = Site::new(&["bird", "curl"], 0, &settings)?;
    (0..MEMBERS).try_for_each(|place| site.start(Role::Addresses, place))?;
    site.start_router(0..MEMBERS)?;
    let leads_to = |site: &Site, hosts: usize| {
        let what = format!("the router knows {hosts} hosts");
        wait::until(&what, || Ok(site.routes(address)? == hosts))
    };
    leads_to(&site, MEMBERS)?;
    let writer = write(&site.network, address)?;
    let mut measured = Measured::new(("a member is killed", LIMITS[0]));
    for place in 0..MEMBERS {
        writer.wait_acknowledged(20)?;
        let begin = Instant::now();
        site.kill(Role::Member, place)?;
        leads_to(&site, MEMBERS - 1)?;
        wait::let_pass(AFTER);
        measured.add(writer.gap(begin));
        site.start(Role::Member, place)?;
        leads_to(&site, MEMBERS)?;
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
                let without = *without.lock();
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
        *self.ignored.lock() = place;
    }

    /// The longest time that several hosts held the address.
    fn end(self) -> Result<Duration> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().map_err(|_| anyhow!("the guard panicked"))?.context("the guard")
    }
}
