//! Chooses the files that a cluster needs. `templates/SUBJECT/PATH.j2` becomes `PATH`, or `HOST/PATH` for each host.

use kvd_config::Topology;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::render::render;
use crate::deploy::description::{AddressManager, Description, Program};

/// A template, with the path of its file.
struct Template {
    path: &'static str,
    source: &'static str,
}

/// The templates with these paths in the directory of a subject.
macro_rules! templates {
    ($subject:literal: $($path:literal),+) => {
        [$(Template {
            path: $path,
            source: include_str!(concat!("../templates/", $subject, "/", $path, ".j2")),
        }),+]
    };
}

/// The path and the text of each file.
pub(super) fn all(
    cluster: &Description,
    topology: Topology,
    values: Value,
) -> anyhow::Result<Vec<(String, String)>> {
    let mut files = Files { values, rendered: Vec::new() };
    let is_stacked = topology == Topology::Stacked;
    files.once(&templates!("kubernetes": "kubeadm.yaml", "apiserver.flags"))?;
    for host in files.list("members") {
        let own =
            templates!("member": "kvd.service", "kvd.yaml", "kvd.nft", "kvd-firewall.service");
        files.of_host(&host, &own)?;
    }
    // kubeadm starts members only on control planes, and would leave the witness out.
    if is_stacked && !cluster.members.iter().any(|member| member.witness) {
        files.once(&templates!("kubernetes": "kubeadm-local.yaml"))?;
        if files.values["kubeadm"]["mounts"] != json!([]) {
            files.once(&templates!("kubernetes": "kubeadm-patches/etcd.yaml"))?;
        }
    }
    files.list("balancers").iter().try_for_each(|host| balancer(host, &mut files))?;
    let [service] = templates!("kubernetes": "service.yaml");
    for (entrance, path) in [("store", "service.yaml"), ("api", "apiserver-service.yaml")] {
        files.values["entrance"] = files.values[entrance].clone();
        if !files.values[entrance]["cloud"].is_null() && (is_stacked || entrance == "api") {
            files.add(path.to_owned(), &service)?;
        }
    }
    let holders = files.list("holders");
    if cluster.address_manager == AddressManager::Pacemaker && !holders.is_empty() {
        files.once(&templates!("pacemaker": "pacemaker.sh"))?;
    }
    holders.iter().try_for_each(|host| holder(cluster.address_manager, host, &mut files))?;
    Ok(files.rendered)
}

fn balancer(host: &Value, files: &mut Files) -> anyhow::Result<()> {
    match Program::deserialize(&host["program"])? {
        Program::Haproxy => files.of_host(host, &templates!("haproxy": "haproxy.cfg")),
        Program::Nginx => files.of_host(host, &templates!("nginx": "nginx.conf", "members.js")),
        Program::Envoy => files.of_host(host, &templates!("envoy": "envoy.yaml")),
        Program::Ipvs => {
            let own = templates!("ipvs": "modules-load.d/kvd.conf", "sysctl.d/kvd.conf", "kvd.nft");
            files.of_host(host, &own)?;
            files.of_host(host, &templates!("member": "kvd-firewall.service"))
        }
    }
}

/// Adds the files of the program that moves the virtual addresses.
fn holder(manager: AddressManager, host: &Value, files: &mut Files) -> anyhow::Result<()> {
    let vips = host["vips"].as_array().map_or(&[][..], Vec::as_slice);
    let templates: &[Template] = match manager {
        AddressManager::Keepalived if vips.iter().all(|vip| vip["interface"].is_string()) => {
            &templates!("keepalived": "keepalived.conf")
        }
        AddressManager::Keepalived => {
            &templates!("keepalived": "keepalived.conf", "interfaces.sh", "keepalived.service.d/interfaces.conf")
        }
        AddressManager::Pacemaker => {
            &templates!("pacemaker": "corosync.conf", "authkey", "healthy")
        }
        AddressManager::Bird => {
            &templates!("bird": "bird.conf", "announce.sh", "kvd-announce.service")
        }
        AddressManager::Kvd => {
            let [unit] = templates!("vip": "kvd-vip.service");
            files.values["host"] = host.clone();
            for vip in vips {
                files.values["vip"] = vip.clone();
                let (name, address) = (text(&host["name"]), text(&vip["address"]));
                files.add(format!("{name}/kvd-vip-{address}.service"), &unit)?;
            }
            return Ok(());
        }
    };
    files.of_host(host, templates)
}

fn text(value: &Value) -> &str {
    value.as_str().expect("names and addresses are text")
}

struct Files {
    values: Value,
    rendered: Vec<(String, String)>,
}

impl Files {
    fn list(&self, name: &str) -> Vec<Value> {
        self.values[name].as_array().expect("hosts are a list").clone()
    }

    fn once(&mut self, templates: &[Template]) -> anyhow::Result<()> {
        templates.iter().try_for_each(|template| self.add(template.path.to_owned(), template))
    }

    /// Adds the files to the directory of a host.
    fn of_host(&mut self, host: &Value, templates: &[Template]) -> anyhow::Result<()> {
        self.values["host"] = host.clone();
        let name = text(&host["name"]);
        templates.iter().try_for_each(|it| self.add(format!("{name}/{}", it.path), it))
    }

    fn add(&mut self, path: String, template: &Template) -> anyhow::Result<()> {
        self.rendered.push((path, render(template.path, template.source, &self.values)?));
        Ok(())
    }
}
