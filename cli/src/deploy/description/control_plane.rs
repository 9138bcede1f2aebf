//! The API servers of Kubernetes, and the address by which kubeconfigs name them.

use std::net::{IpAddr, SocketAddr};

use kvd_config::Topology;
use serde::Deserialize;

use super::foreign::Settings;
use super::{Balancers, CloudBalancer, Description, Entrance, Host, Service, VirtualAddress};

/// The port of API servers that kubeadm starts.
pub(crate) const API_PORT: u16 = 6443;
const HEALTH_PORT: u16 = 2382;

/// The section `control-plane` of a description.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case", deny_unknown_fields)]
pub(super) struct ControlPlane {
    /// If there are none, each member that serves clients has an API server beside it.
    pub(super) hosts: Vec<Host>,
    /// The host name or address in kubeconfigs.
    pub(super) name: Option<String>,
    port: Option<u16>,
    api_server_port: Option<u16>,
    health_port: Option<u16>,
    balancers: Option<Balancers>,
    virtual_addresses: Vec<VirtualAddress>,
    cloud_balancer: Option<CloudBalancer>,
    /// Whether another tool's file has given it a name or an address.
    #[serde(skip)]
    is_imported: bool,
}

impl Description {
    /// The way to the API servers.
    pub(crate) fn api(&self) -> Entrance<'_> {
        let plane = &self.control_plane;
        let is_direct = plane.balancers.is_none() && !plane.virtual_addresses.is_empty();
        let server_port = plane.api_server_port.or(plane.port.filter(|_| is_direct));
        let server_port = server_port.unwrap_or(API_PORT);
        Entrance {
            service: Service::Api,
            servers: if plane.hosts.is_empty() { self.servers() } else { plane.hosts.clone() },
            server_port,
            port: plane.port.unwrap_or(if is_direct { server_port } else { API_PORT }),
            health_port: plane.health_port.unwrap_or(HEALTH_PORT),
            balancers: plane.balancers.as_ref(),
            addresses: &plane.virtual_addresses,
            cloud: plane.cloud_balancer,
        }
    }

    /// kubeadm's `controlPlaneEndpoint`, if the API servers have one name or address in common.
    pub(crate) fn api_endpoint(&self) -> Option<String> {
        let api = self.api();
        let with_port = |address: IpAddr| SocketAddr::new(address, api.port).to_string();
        if let Some(name) = &self.control_plane.name {
            return Some(name.parse().map_or_else(|_| format!("{name}:{}", api.port), with_port));
        }
        let only_balancer = match api.balancer_hosts() {
            [only] => Some(only.address),
            _ => None,
        };
        let first = api.addresses.first().map(|it| it.address);
        first.or(api.cloud.and_then(|cloud| cloud.address)).or(only_balancer).map(with_port)
    }

    pub(super) fn api_hosts_without_member(&self) -> impl Iterator<Item = &Host> {
        let servers = self.servers();
        self.control_plane.hosts.iter().filter(move |host| !servers.contains(host))
    }

    /// Adds settings from another tool's file. Those of the description have precedence.
    pub(super) fn add(&mut self, settings: Settings) {
        let Settings { port, name, addresses, cloud } = settings;
        // The store's balancers may have this name too.
        self.names.extend(name.clone());
        self.names.extend(addresses.iter().map(|it| it.address.to_string()));
        let plane = &mut self.control_plane;
        plane.is_imported |= name.is_some() || !addresses.is_empty();
        plane.port = plane.port.or(port);
        plane.name = plane.name.take().or(name);
        plane.cloud_balancer = plane.cloud_balancer.or(cloud);
        for new in addresses {
            if !plane.virtual_addresses.iter().any(|known| known.address == new.address) {
                plane.virtual_addresses.push(new);
            }
        }
    }

    /// Gives a stacked control plane the store's way, if the description has none for the control plane itself.
    pub(super) fn settle_control_plane(&mut self, topology: Topology) {
        let (is_direct, plane) = (self.members_hold_addresses(), &mut self.control_plane);
        if topology != Topology::Stacked || plane.balancers.is_some() || !plane.hosts.is_empty() {
            return;
        }
        if is_direct && plane.virtual_addresses.is_empty() && plane.cloud_balancer.is_none() {
            plane.virtual_addresses.extend(self.virtual_addresses.first().cloned());
            plane.port = self.port.filter(|port| *port != self.client_port).or(plane.port);
        } else if plane.is_imported && plane.cloud_balancer.is_none() {
            let balancers = self.balancers.clone().filter(|it| it.program != super::Program::Ipvs);
            plane.balancers = balancers.map(|it| Balancers { domain: None, mode: None, ..it });
        }
    }
}
