//! The real scheduler keeps the members on different hosts, and spreads them over zones.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use kvd_kit::wait;
use serde_json::{Value, json};

use super::kubernetes::{Kubernetes, PODS};

#[test]
fn members_get_different_hosts_and_zones() -> Result<()> {
    let mut kubernetes = Kubernetes::start()?;
    kubernetes.start_scheduler()?;
    for at in 0..3 {
        let spec = json!({
            "capacity": {"storage": "10Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/none"},
        });
        let volume = json!({"metadata": {"name": format!("volume-{at}")}, "spec": spec});
        create(&kubernetes, "persistentvolumes", &volume)?;
    }

    // Two hosts have room for all pods, but the third member must wait.
    ["a-0", "a-1"].iter().try_for_each(|name| add_node(&kubernetes, name, 64))?;
    kubernetes.run("helm", "install kvd chart/")?;
    let placed = || {
        let pods = kubernetes.call(PODS, &[])?["items"].take();
        let nodes = pods.as_array().context("a list")?.iter();
        let nodes = nodes.filter_map(|pod| pod["spec"]["nodeName"].as_str().map(str::to_owned));
        anyhow::Ok((Vec::from_iter(nodes), pods.to_string()))
    };
    wait::ok("a member waits for a host", || {
        let (nodes, pods) = placed()?;
        ensure!(nodes.len() == 2 && pods.contains("pod anti-affinity rules"), "{pods}");
        ensure!(nodes[0] != nodes[1], "{nodes:?}");
        Ok(())
    })?;

    // The scheduler would prefer the three large hosts, which are in one zone.
    for (name, cores) in [("a-2", 64), ("b-0", 1), ("c-0", 1)] {
        add_node(&kubernetes, name, cores)?;
    }
    wait::until("the third member has a host", || Ok(placed()?.0.len() == 3))?;
    kubernetes.run("kubectl", "delete pods --all --force --grace-period=0 --wait=false")?;
    wait::until("all members have new hosts", || Ok(placed()?.0.len() == 3))?;
    let (nodes, _) = placed()?;
    let zones = BTreeSet::from_iter(nodes.iter().map(|node| &node[..1]));
    ensure!(zones.len() == 3, "{nodes:?}");
    Ok(())
}

/// The name begins with the zone.
fn add_node(kubernetes: &Kubernetes, name: &str, cores: u32) -> Result<()> {
    let labels = json!({"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": &name[..1]});
    let room = json!({"cpu": cores, "memory": format!("{cores}Gi"), "pods": 100});
    let status = json!({"capacity": room, "allocatable": room});
    let node = json!({"metadata": {"name": name, "labels": labels}, "status": status});
    create(kubernetes, "nodes", &node)
}

fn create(kubernetes: &Kubernetes, resource: &str, object: &Value) -> Result<()> {
    let flags = ["-HContent-Type: application/json", "--data", &object.to_string()];
    kubernetes.curl(&format!("/api/v1/{resource}"), &flags).map(drop)
}
