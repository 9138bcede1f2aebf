//! Chooses the files that a cluster needs. `templates/SUBJECT/PATH.j2` becomes `PATH`, or `HOST/PATH` for each host.

use kvd_config::Topology;
use serde_json::Value;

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
    if is_stacked {
        files.each("members", &templates!("member": "kvd.service", "kvd.yaml"))?;
        files.once(&templates!("kubernetes": "kubeadm-local.yaml"))?;
    } else {
        files.each("members", &templates!("member": "kvd.service", "kvd.yaml", "kvd.nft"))?;
    }
    if let Some(balancers) = &cluster.balancers {
        let templates: &[Template] = match balancers.program {
            Program::Haproxy => &templates!("haproxy": "haproxy.cfg"),
            Program::Nginx => &templates!("nginx": "nginx.conf", "members.js"),
            Program::Envoy => &templates!("envoy": "envoy.yaml"),
            Program::Ipvs => {
                &templates!("ipvs": "modules-load.d/kvd.conf", "sysctl.d/kvd.conf", "kvd.nft")
            }
        };
        files.each("holders", templates)?;
    }
    if is_stacked && cluster.cloud_balancer.is_some() {
        files.once(&templates!("kubernetes": "service.yaml"))?;
    }
    if !cluster.virtual_addresses.is_empty() {
        address_manager(cluster, &mut files)?;
    }
    Ok(files.rendered)
}

/// Adds the files of the program that moves the virtual addresses.
fn address_manager(cluster: &Description, files: &mut Files) -> anyhow::Result<()> {
    let names_interfaces = cluster.virtual_addresses.iter().all(|vip| vip.interface.is_some());
    let templates: &[Template] = match cluster.address_manager {
        AddressManager::Keepalived if names_interfaces => {
            &templates!("keepalived": "keepalived.conf")
        }
        AddressManager::Keepalived => {
            &templates!("keepalived": "keepalived.conf", "interfaces.sh", "keepalived.service.d/interfaces.conf")
        }
        AddressManager::Pacemaker => {
            files.once(&templates!("pacemaker": "pacemaker.sh"))?;
            &templates!("pacemaker": "corosync.conf", "healthy")
        }
        AddressManager::Bird => {
            &templates!("bird": "bird.conf", "announce.sh", "kvd-announce.service")
        }
        AddressManager::Kvd => {
            let [unit] = templates!("vip": "kvd-vip.service");
            for host in cluster.holders() {
                for (number, vip) in cluster.virtual_addresses.iter().enumerate() {
                    files.values["vip"] = files.values["vips"][number].clone();
                    files.add(format!("{}/kvd-vip-{}.service", host.name, vip.address), &unit)?;
                }
            }
            return Ok(());
        }
    };
    files.each("holders", templates)
}

struct Files {
    values: Value,
    rendered: Vec<(String, String)>,
}

impl Files {
    fn once(&mut self, templates: &[Template]) -> anyhow::Result<()> {
        templates.iter().try_for_each(|template| self.add(template.path.to_owned(), template))
    }

    /// Adds the files to the directory of each host in the value `hosts`.
    fn each(&mut self, hosts: &str, templates: &[Template]) -> anyhow::Result<()> {
        for host in self.values[hosts].as_array().expect("hosts are a list").clone() {
            let name = host["name"].as_str().expect("a host has a name").to_owned();
            self.values["host"] = host;
            for template in templates {
                self.add(format!("{name}/{}", template.path), template)?;
            }
        }
        Ok(())
    }

    fn add(&mut self, path: String, template: &Template) -> anyhow::Result<()> {
        self.rendered.push((path, render(template.path, template.source, &self.values)?));
        Ok(())
    }
}
