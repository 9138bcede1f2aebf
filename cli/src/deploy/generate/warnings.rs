//! Warnings about a set-up whose files work, but which fails where an operator would not expect it.

use std::path::Path;

use kvd_config::Topology;

use super::mounts;
use super::values::image_and_tag;
use crate::deploy::description::{
    API_PORT, AddressManager, Description, Entrance, NamedPath, Program,
};

pub(super) fn all(cluster: &Description, topology: Topology) -> Vec<String> {
    let mut warnings = Vec::from_iter(quorum(cluster));
    let is_stacked = topology == Topology::Stacked;
    for entrance in cluster.entrances() {
        warnings.extend(balancers(&entrance));
    }
    warnings.extend(cluster.named_paths().iter().filter_map(path));
    let [store, api] = cluster.entrances();
    let (_, tag) = image_and_tag(cluster);
    let has_local = is_stacked && !cluster.members.iter().any(|member| member.witness);
    let mut warn = |applies: bool, text: &str| warnings.extend(applies.then(|| text.to_owned()));
    warn(
        is_stacked && cluster.is_unprotected() && !cluster.has_own_networks(),
        "without certificates and clients, the members serve only their own hosts; `public: true` opens them to all",
    );
    warn(
        is_stacked && cluster.certificates.is_none(),
        "without certificates, every host can read and write all data through the peer port, unless you install kvd.nft",
    );
    let is_balanced = store.balancers.is_some() || store.cloud.is_some();
    warn(
        is_stacked && is_balanced && store.port == api.port,
        &format!(
            "the port {} leads to the members; the way to the API servers belongs under control-plane",
            api.port
        ),
    );
    if let Some(endpoint) = cluster.api_endpoint().filter(|_| api.balancers.is_none()) {
        warn(
            store.balancers.is_some() && api.addresses.is_empty(),
            &format!(
                "the store's balancers do not serve {endpoint}; if they should, add balancers under control-plane"
            ),
        );
    }
    warn(
        api.exists() && api.server_port != API_PORT,
        &format!(
            "set localAPIEndpoint.bindPort to {} in kubeadm's InitConfiguration and JoinConfiguration",
            api.server_port
        ),
    );
    warn(
        has_local && (is_balanced || !cluster.client_networks().is_empty()),
        "kubeadm-local.yaml: kubeadm chooses the members' addresses, so clients and the store's balancers need kubeadm.yaml",
    );
    warn(
        !is_stacked && store.cloud.is_some(),
        "cloud-balancer has no effect: with --topology=external, no Service can select the members",
    );
    warn(
        api.cloud.is_some() && cluster.api_endpoint().is_none(),
        "kubeadm's files have no controlPlaneEndpoint: set `name` under control-plane to the name that will lead to the cloud's balancer",
    );
    warn(
        cluster.address_manager == AddressManager::Pacemaker && cluster.holders().len() == 2,
        "if the two hosts of Pacemaker lose each other, both hold the addresses: use three hosts, or set up fencing",
    );
    warn(
        has_local && !mounts::of_kubeadm(cluster).is_empty(),
        "kubeadm-local.yaml: kubeadm mounts the paths in flags only if `patches.directory` in its configuration names kubeadm-patches",
    );
    warn(
        has_local && !is_semantic(&tag),
        &format!(
            "kubeadm-local.yaml: `kubeadm upgrade` will fail, because the image's tag {tag:?} is no semantic version"
        ),
    );
    warnings
}

fn quorum(cluster: &Description) -> Option<String> {
    let count = cluster.members.len();
    count.is_multiple_of(2).then(|| {
        format!(
            "{count} members survive no more failures than {}: add one with `witness: true`, on a balancer's host or far away",
            count - 1
        )
    })
}

fn balancers(entrance: &Entrance<'_>) -> Vec<String> {
    let (mut warnings, server) = (Vec::new(), entrance.server());
    if entrance.balancer_hosts().len() == 1 {
        warnings.push(format!(
            "without the only balancer, its clients reach no {server}: add another one, and a virtual address"
        ));
    }
    if entrance.balancers.is_some_and(|balancers| balancers.program == Program::Nginx) {
        warnings.push(format!(
            "nginx keeps connections to a silent {server}, so their clients wait until they give up, for 40 s or longer: use haproxy"
        ));
    }
    warnings
}

fn path(NamedPath { flag, path, .. }: &NamedPath) -> Option<String> {
    let is_below = |directory: &&str| Path::new(path).starts_with(directory);
    if !path.starts_with('/') {
        Some(format!("--{flag}: {path} is not an absolute path, so no pod mounts it"))
    } else if ["/home", "/root", "/run/user", "/tmp", "/var/tmp"].iter().any(is_below) {
        Some(format!("--{flag}: kvd.service hides {path} from the member; choose another place"))
    } else {
        None
    }
}

/// Whether a tag begins with three numbers, as `v1.2.3` and `1.2.3-4` do. `kubeadm init` accepts other tags too.
fn is_semantic(tag: &str) -> bool {
    let numbers = tag.strip_prefix('v').unwrap_or(tag).split(['-', '_']).next().unwrap_or_default();
    let is_number = |text: &str| text.parse::<u64>().is_ok_and(|it| it.to_string() == text);
    numbers.split('.').count() == 3 && numbers.split('.').all(is_number)
}
