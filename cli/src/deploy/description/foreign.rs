//! Settings of the control plane in the files of other tools: a kubeconfig, Konvoy's `cluster.yaml` and `inventory.yaml`,
//! and a bundle of Charmed Kubernetes.
//!
//! These files say much more, which is ignored.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::num::NonZeroU8;

use anyhow::{Result, anyhow};
use serde::{Deserialize, Deserializer};

use super::{CloudBalancer, Provider, VirtualAddress};

/// The settings that a control plane takes from such a file.
#[derive(Debug, Default)]
pub(super) struct Settings {
    /// The port of balancers and virtual addresses.
    pub(super) port: Option<u16>,
    /// The name of a balancer.
    pub(super) name: Option<String>,
    pub(super) addresses: Vec<VirtualAddress>,
    pub(super) cloud: Option<CloudBalancer>,
}

/// One document of any of these files.
#[derive(Deserialize)]
struct Document {
    kind: Option<String>,
    clusters: Option<Vec<Entry>>,
    spec: Option<Spec>,
    all: Option<Inventory>,
    applications: Option<BTreeMap<String, Option<Application>>>,
}

/// An application in a bundle of Charmed Kubernetes.
#[derive(Deserialize)]
struct Application {
    charm: Option<String>,
    options: Option<BTreeMap<String, serde_json::Value>>,
}

/// The group of all hosts in Konvoy's inventory.
#[derive(Deserialize)]
struct Inventory {
    vars: Option<Variables>,
}

#[derive(Deserialize)]
struct Variables {
    control_plane_endpoint: Option<String>,
}

/// An entry of a kubeconfig.
#[derive(Deserialize)]
struct Entry {
    cluster: Server,
}

#[derive(Deserialize)]
struct Server {
    server: String,
}

/// The content of Konvoy's `ClusterProvisioner` and `ClusterConfiguration`.
#[derive(Deserialize)]
struct Spec {
    aws: Option<Aws>,
    kubernetes: Option<Kubernetes>,
}

#[derive(Deserialize)]
struct Aws {
    elb: Option<Elb>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Elb {
    api_server_port: Option<u16>,
    internal: Option<bool>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Kubernetes {
    control_plane: Option<ControlPlane>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ControlPlane {
    control_plane_endpoint_override: Option<String>,
    /// Without this key, another balancer has the address. An empty key means the defaults.
    #[serde(default, deserialize_with = "or_empty")]
    keepalived: Option<Keepalived>,
}

#[derive(Default, Deserialize)]
struct Keepalived {
    interface: Option<String>,
    vrid: Option<NonZeroU8>,
}

fn or_empty<'de, D: Deserializer<'de>>(value: D) -> Result<Option<Keepalived>, D::Error> {
    Option::deserialize(value).map(Option::unwrap_or_default).map(Some)
}

/// The endpoint of Konvoy's control plane in any of these files. That of `cluster.yaml` overrides the inventory's.
pub(super) fn control_plane_endpoint(texts: &[String]) -> Option<String> {
    let find = |endpoint: fn(Document) -> Option<String>| {
        let documents = texts.iter().flat_map(|text| serde_saphyr::from_multiple(text)).flatten();
        documents.filter_map(endpoint).find(|endpoint| !endpoint.is_empty())
    };
    find(|it| it.spec?.kubernetes?.control_plane?.control_plane_endpoint_override)
        .or_else(|| find(|it| it.all?.vars?.control_plane_endpoint))
}

/// Reads the settings, or returns `None` if this is not such a file. `endpoint` is the [`control_plane_endpoint`].
pub(super) fn parse(text: &str, endpoint: Option<&str>) -> Result<Option<Settings>> {
    let is_foreign = |it: &Document| {
        it.kind.is_some() || it.clusters.is_some() || it.all.is_some() || it.applications.is_some()
    };
    // `Description::parse` reports the errors of a description.
    let Ok(documents) = serde_saphyr::from_multiple::<Document>(text) else { return Ok(None) };
    if !documents.iter().any(is_foreign) {
        return Ok(None);
    }
    let mut settings = Settings::default();
    for document in documents {
        for entry in document.clusters.into_iter().flatten() {
            settings.enter_at(&entry.cluster.server, None)?;
        }
        if let Some(endpoint) = document.all.and(endpoint) {
            settings.enter_at(endpoint, None)?;
        }
        for (name, application) in document.applications.into_iter().flatten() {
            application.map_or(Ok(()), |application| settings.take_options(&name, application))?;
        }
        let Some(spec) = document.spec else { continue };
        if let Some(elb) = spec.aws.and_then(|aws| aws.elb) {
            settings.port = settings.port.or(elb.api_server_port);
            // A balancer is public only if the file says so, whatever Konvoy's default is.
            let internal = elb.internal.unwrap_or(true);
            settings.cloud =
                Some(CloudBalancer { provider: Provider::Aws, internal, address: None });
        }
        if let Some(plane) = spec.kubernetes.and_then(|kubernetes| kubernetes.control_plane)
            && let Some(endpoint) = endpoint
        {
            settings.enter_at(endpoint, plane.keepalived)?;
        }
    }
    Ok(Some(settings))
}

impl Settings {
    /// Takes over the options of the charms that lead to API servers. Other charms have options of the same names.
    fn take_options(&mut self, name: &str, application: Application) -> Result<()> {
        let charm = application.charm.as_deref().unwrap_or(name);
        let is_balancer = charm.contains("kubeapi-load-balancer");
        let others = ["kubernetes-control-plane", "kubernetes-master", "keepalived"];
        if !is_balancer && !others.iter().any(|it| charm.contains(it)) {
            return Ok(());
        }
        let options = application.options.unwrap_or_default();
        let words = |option: &str| {
            options.get(option).and_then(|it| it.as_str()).unwrap_or_default().split_whitespace()
        };
        for word in words("ha-cluster-vip").chain(words("virtual_ip")) {
            let address = word.parse().map_err(|_| anyhow!("{name}: {word:?} is no IP address"))?;
            let (interface, router_id) = (None, None);
            self.addresses.push(VirtualAddress { address, interface, router_id, strict: false });
        }
        let mut names = ["ha-cluster-dns", "vip_hostname", "loadbalancer-ips"].into_iter();
        let found = names.find_map(|option| words(option).next());
        self.name = self.name.take().or(found.map(str::to_owned));
        if let Some(port) = options.get("port").filter(|_| is_balancer) {
            let port = port.as_u64().and_then(|port| u16::try_from(port).ok());
            self.port = Some(port.ok_or_else(|| anyhow!("{name}: the option port is no port"))?);
        }
        Ok(())
    }

    /// Takes over an endpoint, such as `https://balancer.example:6443` or `10.0.0.20:6443`. With settings for
    /// keepalived, it is a virtual address.
    fn enter_at(&mut self, endpoint: &str, keepalived: Option<Keepalived>) -> Result<()> {
        let wrong = |what| anyhow!("{endpoint:?} {what}");
        let authority = endpoint.rsplit_once("://").map_or(endpoint, |(_, rest)| rest);
        let authority = authority.split('/').next().unwrap_or_default();
        let authority: http::uri::Authority =
            authority.parse().map_err(|_| wrong("is not an address with a port"))?;
        let implied = endpoint.starts_with("https://").then_some(443);
        self.port = self.port.or(authority.port_u16()).or(implied);
        let host = authority.host().trim_matches(['[', ']']);
        match keepalived {
            None => self.name = self.name.take().or_else(|| Some(host.to_owned())),
            Some(Keepalived { interface, vrid }) => {
                let address: IpAddr =
                    host.parse().map_err(|_| wrong("needs an IP address for keepalived"))?;
                let router_id = vrid;
                self.addresses.push(VirtualAddress {
                    address,
                    interface,
                    router_id,
                    strict: false,
                });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Settings {
        parse(text, control_plane_endpoint(&[text.to_owned()]).as_deref()).unwrap().unwrap()
    }

    fn plane(keepalived: &str) -> Settings {
        read(&format!(
            "kind: ClusterConfiguration\n\
             spec:\n  \
               kubernetes:\n    \
                 controlPlane:\n      \
                   controlPlaneEndpointOverride: \"10.0.50.20:6443\"\n\
             {keepalived}",
        ))
    }

    #[test]
    fn keepalived_is_off_unless_it_is_named() {
        let off = plane("");
        assert!(off.addresses.is_empty() && off.name.as_deref() == Some("10.0.50.20"));
        for defaults in ["      keepalived: {}\n", "      keepalived:\n        # vrid: 51\n"] {
            let address = plane(defaults).addresses.remove(0);
            assert_eq!(address.address.to_string(), "10.0.50.20");
            assert!(address.interface.is_none() && address.router_id.is_none());
        }
        let given = plane("      keepalived:\n        interface: ens20f0\n        vrid: 51\n");
        let address = &given.addresses[0];
        assert_eq!((given.port, address.interface.as_deref()), (Some(6443), Some("ens20f0")));
        assert_eq!(address.router_id.map(NonZeroU8::get), Some(51));
    }

    #[test]
    fn one_file_may_have_several_documents() {
        let both = read(
            "kind: ClusterProvisioner\nspec: {aws: {elb: {apiServerPort: 6443, internal: true}}}\n---\n\
             kind: ClusterConfiguration\nspec: {kubernetes: {networking: {podSubnet: 192.168.0.0/16}}}\n",
        );
        assert!(both.port == Some(6443) && both.cloud.is_some_and(|cloud| cloud.internal));
        let internal = |elb: &str| {
            let text = format!("kind: ClusterProvisioner\nspec: {{aws: {{elb: {{{elb}}}}}}}");
            read(&text).cloud.unwrap().internal
        };
        assert!(internal("apiServerPort: 6443") && !internal("internal: false"));
    }

    #[test]
    fn the_inventory_has_the_address_unless_it_is_overridden() {
        let address = |given: &str| {
            let settings = read(&format!(
                "all: {{vars: {{control_plane_endpoint: '10.0.50.1:6443'}}}}\n---\n\
                 kind: ClusterConfiguration\n\
                 spec: {{kubernetes: {{controlPlane: {{keepalived: {{}}, controlPlaneEndpointOverride: '{given}'}}}}}}"
            ));
            settings.addresses[0].address.to_string()
        };
        assert_eq!(["", "10.0.50.2:6443"].map(address), ["10.0.50.1", "10.0.50.2"]);
    }

    #[test]
    fn a_kubeconfig_names_the_balancer() {
        let text = "clusters: [{cluster: {server: 'https://balancer.example:6443'}, name: it}]";
        let settings = read(text);
        let found = (settings.port, settings.name.as_deref());
        assert_eq!(found, (Some(6443), Some("balancer.example")));
        let wrong = "clusters: [{cluster: {server: 'https://a b'}}]";
        assert!(parse(wrong, None).unwrap_err().to_string().contains("a b"));
    }

    #[test]
    fn descriptions_are_no_such_files() {
        assert!(parse("members: [{name: a, address: 10.0.0.1}]", None).unwrap().is_none());
    }
}
