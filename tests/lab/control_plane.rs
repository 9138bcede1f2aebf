//! A whole control plane from one description: balancers, virtual addresses, real API servers, and kvd with mTLS. Writes
//! through the address in the kubeconfig resume soon after each fault, the address moves once at most, and no write is
//! lost.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use kvd_kit::settings::runs;
use kvd_kit::wait;

use crate::kubernetes::{self, CONFIG_MAPS, Writer};
use crate::measure::Measured;
use crate::network::CLIENTS;
use crate::site::{CERTIFICATES, LOOK, Layout, MEMBERS, Role, Site, by_bird, holders, hosts};

/// The longest time without an acknowledged write.
const LIMIT: Duration = Duration::from_secs(5);
/// How long a fault lasts: longer than twice the limit, which a single run may take.
const FAULT: Duration = Duration::from_secs(11);
/// Longer than the hold time of BGP.
const ROUTER_OUTAGE: Duration = Duration::from_secs(4);

const NEAR: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 200);
/// Outside of the hosts' subnet, so that only a route leads to it.
const ROUTED: Ipv4Addr = Ipv4Addr::new(10, 78, 0, 200);

/// Three stacked control planes, which hold the address themselves.
const STACKED: Picture = Picture {
    layout: Layout::Stacked,
    planes: 0..MEMBERS,
    balancers: None,
    manager: Some("keepalived"),
    has_controllers: false,
};

#[test]
fn stacked_behind_two_balancers() -> Result<()> {
    Picture { balancers: Some(("haproxy", 3..5)), has_controllers: true, ..STACKED }.survives()
}

#[test]
fn external_behind_two_balancers() -> Result<()> {
    let (layout, balancers) = (Layout::External, Some(("haproxy", 5..7)));
    Picture { layout, planes: 3..5, balancers, has_controllers: true, ..STACKED }.survives()
}

/// The only balancer has the witness, and the kubeconfig has its own address.
#[test]
fn two_control_planes_survive_the_loss_of_one() -> Result<()> {
    let (layout, balancers) = (Layout::Witnessed, Some(("haproxy", 2..3)));
    let picture = Picture { layout, planes: 0..2, balancers, manager: None, has_controllers: true };
    let mut plane = picture.start()?;
    let put = "kvctl --endpoints=https://10.77.0.3:2379 --cacert=h0/pki/etcd/ca.crt --command-timeout=1s \
               --cert=h0/pki/apiserver-etcd-client.crt --key=h0/pki/apiserver-etcd-client.key put k v";
    plane.site.run(CLIENTS, &put.replace("0.3:", "0.1:"))?;
    ensure!(plane.site.run(CLIENTS, put).is_err(), "the witness serves clients");
    ensure!(plane.site.member(true)? != 2, "the witness leads");
    plane.endures(&[Fault::Silence(0), Fault::Silence(1)])
}

#[test]
fn keepalived_follows_the_api_server() -> Result<()> {
    STACKED.survives()
}

#[test]
fn kvd_follows_the_api_server() -> Result<()> {
    Picture { manager: Some("kvd"), ..STACKED }.survives()
}

#[test]
fn pacemaker_follows_the_api_server() -> Result<()> {
    Picture { manager: Some("pacemaker"), ..STACKED }.survives()
}

#[test]
fn bird_follows_the_api_server() -> Result<()> {
    Picture { manager: Some("bird"), ..STACKED }.survives()
}

#[test]
fn pacemaker_and_bird_follow_a_balancer() -> Result<()> {
    ["pacemaker", "bird"].into_iter().try_for_each(|manager| {
        let balancers = Some(("haproxy", 0..MEMBERS));
        let picture = Picture { manager: Some(manager), balancers, ..STACKED };
        picture.start()?.endures(&[0, 1, 2].map(|place| Fault::Kill(Role::Balancer, place)))
    })
}

/// nginx keeps the connections to a silent host, so these faults are the ones that close them.
#[test]
fn nginx_replaces_a_killed_api_server() -> Result<()> {
    let picture = Picture { balancers: Some(("nginx", 3..5)), ..STACKED };
    let [a, b, c] = [0, 1, 2].map(|place| Fault::Kill(Role::ApiServer, place));
    picture.start()?.endures(&[a, b, c, Fault::Kill(Role::Balancer, 3), Fault::Silence(3)])
}

#[derive(Clone)]
struct Picture {
    layout: Layout,
    /// The hosts of the API servers.
    planes: Range<usize>,
    balancers: Option<(&'static str, Range<usize>)>,
    /// The program that moves the virtual address, if there is one.
    manager: Option<&'static str>,
    has_controllers: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// The host drops all packets.
    Silence(usize),
    Kill(Role, usize),
    /// The clients' host, which is also the router, loses the network for a while. The time counts from its return.
    RouterOutage,
}

impl Picture {
    fn holders(&self) -> Range<usize> {
        self.balancers.clone().map_or(self.planes.clone(), |(_, places)| places)
    }

    fn is_routed(&self) -> bool {
        self.manager == Some("bird")
    }

    fn description(&self) -> String {
        let mut text = format!("certificates: {CERTIFICATES}\n");
        match self.manager {
            Some("bird") => text += &(by_bird() + "\n"),
            Some(manager) => text += &format!("address-manager: {manager}\n"),
            None => {}
        }
        text += &format!("control-plane:\n  hosts: {}\n", hosts(self.planes.clone()));
        if let Some((program, places)) = self.balancers.clone() {
            let hosts = hosts(places);
            text += &format!("  port: 8443\n  balancers: {{program: {program}, hosts: {hosts}}}\n");
        }
        if self.manager.is_some() {
            let address = if self.is_routed() { ROUTED } else { NEAR };
            text += &format!("  virtual-addresses: [{{address: {address}}}]\n");
        }
        text
    }

    fn start(self) -> Result<Plane> {
        let mut site = Site::of(self.layout, self.holders().end.max(MEMBERS), &self.description())?;
        kubernetes::init(&site)?;
        for place in self.holders() {
            if self.balancers.is_some() {
                site.start(Role::Balancer, place)?;
            }
            if self.manager.is_some() {
                site.start(Role::Addresses, place)?;
            }
        }
        if self.is_routed() {
            site.start_router(self.holders())?;
        }
        self.planes.clone().try_for_each(|place| site.start(Role::ApiServer, place))?;
        let mut plane = Plane { writer: Writer::start(&site)?, site, picture: self };
        plane.until_whole()?;
        for place in plane.picture.planes.clone().filter(|_| plane.picture.has_controllers) {
            plane.site.start(Role::Controllers, place)?;
        }
        plane.until_led(None)?;
        Ok(plane)
    }

    /// Cuts each host off in turn, kills the programs, and takes the router away.
    fn survives(self) -> Result<()> {
        let mut faults = Vec::from_iter((0..self.holders().end).map(Fault::Silence));
        faults.extend(self.planes.clone().map(|place| Fault::Kill(Role::ApiServer, place)));
        let balancer = self.balancers.as_ref().map(|(_, places)| places.start);
        faults.extend(balancer.map(|place| Fault::Kill(Role::Balancer, place)));
        faults.push(Fault::RouterOutage);
        self.start()?.endures(&faults)
    }
}

/// A running control plane with its client.
struct Plane {
    writer: Writer,
    site: Site,
    picture: Picture,
}

impl Plane {
    fn endures(&mut self, faults: &[Fault]) -> Result<()> {
        let mut measured = Vec::new();
        for &fault in faults {
            let mut times = Measured::new((format!("{fault:?}"), LIMIT));
            for _ in 0..runs(1) {
                self.until_whole()?;
                times.add(self.suffer(fault).with_context(|| format!("{fault:?}"))?);
            }
            measured.push(times);
        }
        self.writer.until_steady()?;
        let acknowledged = self.writer.stop()?;
        let list =
            wait::some("a list succeeds", || Ok(kubernetes::get(&self.site, CONFIG_MAPS).ok()))?;
        let items = list["items"].as_array().context("a list")?;
        let found =
            BTreeSet::from_iter(items.iter().filter_map(|it| it["metadata"]["name"].as_str()));
        let lost =
            Vec::from_iter(acknowledged.iter().filter(|name| !found.contains(name.as_str())));
        ensure!(lost.is_empty(), "lost: {lost:?}");
        eprintln!("all {} acknowledged writes exist", acknowledged.len());
        measured.iter().try_for_each(Measured::judge)
    }

    /// Causes a fault and ends it. Returns the longest time without an acknowledged write.
    fn suffer(&mut self, fault: Fault) -> Result<Duration> {
        let mut seen = Vec::from_iter(self.holder(None)?);
        let mut silent = None;
        match fault {
            Fault::Silence(place) => self.site.network.cut_off(*silent.insert(place))?,
            Fault::Kill(role, place) => self.site.kill(role, place)?,
            Fault::RouterOutage => {
                self.site.network.cut_off(CLIENTS)?;
                wait::let_pass(ROUTER_OUTAGE);
                self.site.network.heal()?;
            }
        }
        let begin = Instant::now();
        while begin.elapsed() < FAULT {
            seen.extend(self.holder(silent)?);
            wait::let_pass(4 * LOOK);
        }
        let gap = self.writer.gap(begin);
        seen.dedup();
        ensure!(seen.len() <= 2, "the address was on the hosts {seen:?}");
        self.until_led(silent)?;
        match fault {
            Fault::Kill(role, place) => self.site.start(role, place)?,
            _ => self.site.network.heal()?,
        }
        Ok(gap)
    }

    /// The host that has the address, if exactly one has it besides a silent one.
    fn holder(&self, silent: Option<usize>) -> Result<Option<usize>> {
        if self.picture.is_routed() {
            return Ok(None);
        }
        let places = Vec::from_iter(self.picture.holders().filter(|place| Some(*place) != silent));
        let names = Vec::from_iter(places.iter().map(|place| self.site.network.name(*place)));
        let found = holders(&names, NEAR)?;
        Ok(found.first().filter(|_| found.len() == 1).map(|at| places[*at]))
    }

    /// Waits until all programs serve, and the address is where it belongs.
    fn until_whole(&self) -> Result<()> {
        let Self { site, picture, writer } = self;
        (0..MEMBERS).try_for_each(|place| site.until_healthy(place))?;
        for place in picture.planes.clone() {
            let is_ready = || site.passes(place, "https://127.0.0.1:6443/readyz");
            wait::until(&format!("the API server of host {place} is ready"), is_ready)?;
        }
        wait::until("the address is in its place", || match picture.manager {
            None => Ok(true),
            Some("bird") => Ok(site.routes(ROUTED)? == picture.holders().len()),
            Some("kvd") => Ok(self.holder(None)?.is_some()),
            Some(_) => Ok(self.holder(None)? == Some(picture.holders().start)),
        })?;
        writer.until_steady()
    }

    /// Waits until a controller manager and a scheduler renew their leases, on another host than a silent one.
    fn until_led(&self, silent: Option<usize>) -> Result<()> {
        if !self.picture.has_controllers {
            return Ok(());
        }
        for name in ["kube-controller-manager", "kube-scheduler"] {
            let path = format!("/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/{name}");
            let mut first = None;
            wait::ok(&format!("a {name} leads"), || {
                let lease = kubernetes::get(&self.site, &path)?["spec"].take();
                let holder = lease["holderIdentity"].as_str().context("no holder")?;
                ensure!(silent.is_none_or(|it| !holder.starts_with(&format!("h{it}_"))), "{lease}");
                ensure!(
                    *first.get_or_insert_with(|| lease.clone()) != lease,
                    "not renewed: {lease}"
                );
                Ok(())
            })?;
        }
        Ok(())
    }
}
