//! `kvctl make-mirror`: a second start copies only what changed, compaction loses nothing, and keys of others stay.

use std::process::Stdio;

use anyhow::{Result, ensure};
use kvd_kit::cluster::Cluster;
use kvd_kit::running::Running;
use kvd_kit::wait;

use crate::kvctl::support::{self, endpoint, start, works};

/// Two clusters.
struct Scene {
    source: Cluster,
    destination: Cluster,
}

impl Scene {
    fn new() -> Result<Self> {
        Ok(Self { source: start(1)?, destination: start(1)? })
    }

    /// Mirrors once. Returns the number of copied changes.
    fn mirror(&self, options: &str) -> Result<u64> {
        let to = endpoint(&self.destination);
        Ok(kvctl(&self.source, &format!("make-mirror --once {options} {to}"))?.trim().parse()?)
    }

    /// The destination's keys and values, without the progress.
    fn copies(&self) -> Result<String> {
        let copies = kvctl(&self.destination, "get b/ --prefix")?;
        Ok(copies.split_whitespace().collect::<Vec<_>>().join(" "))
    }
}

fn kvctl(cluster: &Cluster, line: &str) -> Result<String> {
    works(support::kvctl(cluster).args(line.split(' ')))
}

#[test]
fn a_mirror_continues() -> Result<()> {
    let scene = Scene::new()?;
    let (source, prefixes) = (&scene.source, "--prefix a/ --dest-prefix b/");
    kvctl(&scene.destination, "put b/own 1")?;
    for line in ["put a/1 x", "put a/2 x", "put a/3 x", "put c x"] {
        kvctl(source, line)?;
    }
    ensure!(scene.mirror(prefixes)? == 3);
    ensure!(scene.copies()? == "b/1 x b/2 x b/3 x b/own 1", "{}", scene.copies()?);

    kvctl(source, "put a/1 y")?;
    kvctl(source, "del a/2")?;
    ensure!(scene.mirror(prefixes)? == 2, "it copies only what changed");
    ensure!(scene.copies()? == "b/1 y b/3 x b/own 1", "{}", scene.copies()?);

    kvctl(source, "del a/3")?;
    let last = kvctl(source, "put a/4 z -w fields")?;
    let revision = last.lines().find_map(|line| line.strip_prefix("\"Revision\" : "));
    kvctl(source, &format!("compaction {}", revision.unwrap_or_default()))?;
    ensure!(scene.mirror(prefixes)? == 2, "it compares the clusters");
    ensure!(scene.copies()? == "b/1 y b/4 z b/own 1", "{}", scene.copies()?);
    Ok(())
}

#[test]
fn changes_and_leases_are_followed() -> Result<()> {
    let scene = Scene::new()?;
    let granted = kvctl(&scene.source, "lease grant 600")?;
    let lease = granted.split(' ').nth(1).unwrap_or_default();
    let mut mirror = support::kvctl(&scene.source);
    mirror.args(["make-mirror", "--prefix=a/", "--dest-prefix=b/", &endpoint(&scene.destination)]);
    let _mirror = Running::start(mirror.stdin(Stdio::null()).stdout(Stdio::null()))?;
    let expect = |expected: &str| {
        wait::until(&format!("the copies are {expected:?}"), || Ok(scene.copies()? == expected))
    };
    kvctl(&scene.source, &format!("put a/1 x --lease {lease}"))?;
    expect("b/1 x")?;
    let copied = kvctl(&scene.destination, &format!("lease timetolive {lease} --keys"))?;
    ensure!(copied.contains("attached keys([b/1])"), "{copied}");
    kvctl(&scene.source, &format!("lease revoke {lease}"))?;
    expect("")
}
