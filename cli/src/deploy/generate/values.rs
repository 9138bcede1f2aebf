//! The values that templates can use. A template for each host also has `host`: one of `members` or of `holders`.

use std::net::IpAddr;

use clap::ValueEnum;
use kvd_client::proto::proxy::{CLIENT_NAME, MEMBER_PATH, NOT_SENT, SCHEME};
use kvd_config::{ETCD_VERSION, Topology};
use serde::Serialize;
use serde_json::{Value, json};

use super::render::pod_word;
use crate::deploy::description::{Description, Member};

/// The health check of balancers and of hosts that hold virtual addresses: it excludes members that are learners, without a
/// leader, damaged or stopping.
const HEALTH_PATH: &str = "/role/voter";
/// Time without traffic after which a balancer drops a connection. Members test idle connections every two hours, so
/// only dead ones last that long.
const IDLE_HOURS_MAX: u32 = 3;

/// The version of kubeadm's configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(super) enum Kubeadm {
    /// Kubernetes up to 1.30
    V1beta3,
    /// Kubernetes from 1.31 on
    V1beta4,
}

pub(super) fn of(cluster: &Description, topology: Topology, kubeadm: Kubeadm) -> Value {
    let members = cluster.members.iter().map(|it| member(cluster, it, topology));
    let balancers = cluster.balancers.iter().flat_map(|it| &it.hosts).map(|host| host.address);
    let control_plane = cluster.control_plane(topology);
    json!({
        "cluster_name": cluster.name,
        "topology": topology.to_string(),
        "program": cluster.program,
        "image": cluster.image,
        "data_dir": cluster.common_data_dir(),
        "certificates": cluster.certificates,
        "revocation_list": cluster.revocation_list,
        "members": Vec::from_iter(members),
        "client_port": cluster.client_port,
        "client_ports": cluster.client_ports(topology),
        "peer_port": cluster.peer_port,
        "metrics_port": cluster.metrics_port,
        "loopback": cluster.loopback(),
        "health_path": HEALTH_PATH,
        "health_url": format!("http://127.0.0.1:{}{HEALTH_PATH}", cluster.metrics_port),

        "port": cluster.port(),
        "clients": cluster.client_networks(),
        "has_v6": cluster.has_v6(),
        "balancers": Vec::from_iter(balancers),
        "mode": cluster.mode(),
        "uses_ipvs": cluster.uses_ipvs(),
        "idle_hours": IDLE_HOURS_MAX,
        "proxy": {
            "member_path": MEMBER_PATH,
            "client_header": CLIENT_NAME,
            "scheme_header": SCHEME,
            "not_sent": NOT_SENT,
        },
        "cloud": cluster.cloud_balancer,
        "vips": vips(cluster),
        "holders": holders(cluster),
        "bgp": cluster.bgp,

        "control_plane": control_plane.map(|it| json!({"endpoint": it, "port": it.port()})),
        "apiserver": apiserver(cluster, topology),
        "kubeadm": kubeadm.values(cluster),
    })
}

fn member(cluster: &Description, member: &Member, topology: Topology) -> Value {
    json!({
        "name": member.name,
        "address": member.address,
        "client": cluster.client_address(member),
        "metrics": cluster.metrics_address(member),
        "subdomain": cluster.name_in_domain(member),
        "data_dir": cluster.data_dir(member),
        "flags": cluster.flags(member, topology),
    })
}

fn vips(cluster: &Description) -> Value {
    let vips = cluster.virtual_addresses.iter().zip(cluster.router_ids());
    vips.map(|(vip, router_id)| {
        json!({
            "address": vip.address,
            "interface": vip.interface,
            "strict": vip.strict,
            "router_id": router_id,
        })
    })
    .collect()
}

/// The balancers, or without them the members. For each virtual address, `turns` has the host's place in the order in
/// which hosts take it. Each address begins with another host.
fn holders(cluster: &Description) -> Value {
    let hosts = cluster.holders();
    let count = hosts.len();
    let holders = hosts.iter().enumerate().map(|(rank, host)| {
        let turns =
            (0..cluster.virtual_addresses.len()).map(|vip| (rank + count - vip % count) % count);
        json!({
            "name": host.name,
            "address": host.address,
            "turns": Vec::from_iter(turns),
            "bgp_id": bgp_id(host.address),
        })
    });
    holders.collect()
}

/// Routers are told apart by a number in the form of an IPv4 address.
fn bgp_id(own: IpAddr) -> String {
    match own {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => {
            let [.., a, b, c, d] = address.octets();
            format!("{a}.{b}.{c}.{d}")
        }
    }
}

/// How an API server connects. Without TLS, the names of the files are empty.
fn apiserver(cluster: &Description, topology: Topology) -> Value {
    let endpoints = match topology {
        Topology::Stacked => vec![cluster.loopback()],
        Topology::External => cluster.endpoints(),
    };
    let Some(directory) = &cluster.certificates else {
        return json!({"endpoints": endpoints, "ca_file": "", "cert_file": "", "key_file": ""});
    };
    let above = directory.trim_end_matches('/').rsplit_once('/').map_or(".", |(above, _)| above);
    json!({
        "endpoints": endpoints,
        "ca_file": format!("{directory}/ca.crt"),
        "cert_file": format!("{above}/apiserver-etcd-client.crt"),
        "key_file": format!("{above}/apiserver-etcd-client.key"),
    })
}

/// The image's name and its tag for kubeadm. The default tag begins with the version of etcd that kvd reports, because
/// kubeadm chooses etcd's flags by the tag, and skips an upgrade to a lower version.
fn image_and_tag(cluster: &Description) -> (&str, String) {
    const OWN: &str = env!("CARGO_PKG_VERSION");
    let (image, tag) = match cluster.image.rsplit_once(':') {
        // A colon before a slash belongs to the registry's port.
        Some((image, tag)) if !tag.contains('/') => (image, tag),
        _ => (cluster.image.as_str(), OWN),
    };
    (image, if tag == OWN { format!("{ETCD_VERSION}-kvd.{OWN}") } else { tag.to_owned() })
}

/// Warns of a tag that `kubeadm init` accepts and `kubeadm upgrade` does not.
pub(super) fn tag_warning(cluster: &Description, topology: Topology) -> Option<String> {
    let (_, tag) = image_and_tag(cluster);
    (topology == Topology::Stacked && !is_semantic(&tag)).then(|| {
        format!("kubeadm-local.yaml: `kubeadm upgrade` will fail, because the image's tag {tag:?} is no semantic version")
    })
}

/// Whether a tag begins with three numbers, as `v1.2.3` and `1.2.3-4` do.
fn is_semantic(tag: &str) -> bool {
    let numbers = tag.strip_prefix('v').unwrap_or(tag).split(['-', '_']).next().unwrap_or_default();
    let is_number = |text: &str| text.parse::<u64>().is_ok_and(|it| it.to_string() == text);
    numbers.split('.').count() == 3 && numbers.split('.').all(is_number)
}

impl Kubeadm {
    /// kubeadm takes the image from `<repository>/etcd:<tag>`.
    fn values(self, cluster: &Description) -> Value {
        let (image, tag) = image_and_tag(cluster);
        json!({
            "version": self,
            "image_repository": image.rsplit_once('/').map_or("localhost", |(repository, _)| repository),
            "image_tag": tag,
            "extra_args": self.arguments(cluster.own_flags()),
        })
    }

    /// Flags in the form of this version.
    fn arguments(self, flags: &[String]) -> Value {
        // A value may be a word of its own, and a negative number.
        let is_value = |word: &&String| {
            word.strip_prefix('-')
                .is_none_or(|rest| rest.starts_with(|it: char| it.is_ascii_digit()))
        };
        let mut words = flags.iter().peekable();
        let flags = std::iter::from_fn(|| {
            let flag = words.next()?.trim_start_matches('-');
            let apart = || (flag, words.next_if(is_value).map_or("true", String::as_str));
            let (name, value) = flag.split_once('=').unwrap_or_else(apart);
            Some((name, pod_word(value)))
        });
        match self {
            Self::V1beta3 => flags.map(|(name, value)| (name.to_owned(), json!(value))).collect(),
            Self::V1beta4 => {
                flags.map(|(name, value)| json!({"name": name, "value": value})).collect()
            }
        }
    }
}
