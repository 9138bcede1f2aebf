//! The values that templates can use. A template for each host also has `host`: one of `members`, `balancers` or
//! `holders`.

use clap::ValueEnum;
use kvd_client::proto::proxy::{CLIENT_NAME, MEMBER_PATH, NOT_SENT, SCHEME};
use kvd_config::{ETCD_VERSION, Topology};
use serde::Serialize;
use serde_json::{Value, json};

use super::render::pod_word;
use super::{entrances, mounts};
use crate::deploy::description::{Description, Member};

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
    let [store, api] = cluster.entrances();
    json!({
        "cluster_name": cluster.name,
        "program": cluster.program,
        "image": cluster.image,
        "data_dir": cluster.common_data_dir(),
        "certificates": cluster.certificates,
        "revocation_list": cluster.revocation_list,
        "members": Vec::from_iter(members),
        "client_ports": cluster.client_ports(topology),
        "peer_port": cluster.peer_port,
        "metrics_port": cluster.metrics_port,
        "loopback": cluster.loopback(),

        "store": entrances::entrance(cluster, &store),
        "api": entrances::entrance(cluster, &api),
        "balancers": entrances::balancers(cluster),
        "checks": entrances::checks(&cluster.entrances(), None),
        "vips": entrances::vips(cluster),
        "holders": entrances::holders(cluster),
        "bgp": cluster.bgp,
        "idle_hours": IDLE_HOURS_MAX,
        "proxy": {
            "member_path": MEMBER_PATH,
            "client_header": CLIENT_NAME,
            "scheme_header": SCHEME,
            "not_sent": NOT_SENT,
        },

        "control_plane_endpoint": cluster.api_endpoint(),
        "apiserver": apiserver(cluster, topology),
        "kubeadm": kubeadm.values(cluster),
    })
}

fn member(cluster: &Description, member: &Member, topology: Topology) -> Value {
    json!({
        "name": member.name,
        "address": member.address,
        "topology": member.topology(topology).to_string(),
        "data_dir": cluster.data_dir(member),
        "flags": cluster.flags(member, topology),
        "admitted": cluster.admitted(member, topology),
        "is_witness": member.witness,
        "mounts": mounts::of_member(cluster, member),
    })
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
pub(super) fn image_and_tag(cluster: &Description) -> (&str, String) {
    const OWN: &str = env!("CARGO_PKG_VERSION");
    let (image, tag) = match cluster.image.rsplit_once(':') {
        // A colon before a slash belongs to the registry's port.
        Some((image, tag)) if !tag.contains('/') => (image, tag),
        _ => (cluster.image.as_str(), OWN),
    };
    (image, if tag == OWN { format!("{ETCD_VERSION}-kvd.{OWN}") } else { tag.to_owned() })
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
            "mounts": mounts::of_kubeadm(cluster),
        })
    }

    /// Flags in the form of this version.
    fn arguments(self, flags: Vec<(&str, &str)>) -> Value {
        let flags = flags.into_iter().map(|(name, value)| (name, pod_word(value)));
        match self {
            Self::V1beta3 => flags.map(|(name, value)| (name.to_owned(), json!(value))).collect(),
            Self::V1beta4 => {
                flags.map(|(name, value)| json!({"name": name, "value": value})).collect()
            }
        }
    }
}
