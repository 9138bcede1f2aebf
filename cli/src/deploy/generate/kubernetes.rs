//! Files for Kubernetes: a static pod, kubeadm's configuration, and flags of the API server.

use kvd_config::Topology;
use serde_json::{Value, json};

use super::Kubeadm;
use crate::deploy::description::Description;

/// Writes YAML, with quotes where text needs them.
pub(super) fn yaml(value: &Value) -> String {
    serde_saphyr::to_string(value).expect("JSON can always be written as YAML")
}

/// Escapes a word of a pod's command, where `$(NAME)` is a variable and `$$` is one `$`.
fn literal(word: &str) -> String {
    let mut escaped = String::new();
    for character in word.chars() {
        if matches!(character, '(' | '$') && escaped.ends_with('$') {
            escaped.push('$');
        }
        escaped.push(character);
    }
    escaped
}

/// The static pod, for `/etc/kubernetes/manifests` on the member's host.
pub(super) fn pod(cluster: &Description, data_dir: &str, flags: &[String]) -> String {
    let words = std::iter::once("kvd").chain(flags.iter().map(String::as_str));
    let command: Vec<String> = words.map(literal).collect();
    let probe = |path: &str, failures: u32| {
        json!({
            "httpGet": {"host": "127.0.0.1", "path": path, "port": cluster.metrics_port, "scheme": "HTTP"},
            "periodSeconds": 10,
            "timeoutSeconds": 15,
            "failureThreshold": failures,
        })
    };
    let mut mounts = vec![json!({"mountPath": data_dir, "name": "data"})];
    let mut volumes = vec![json!({
        "name": "data",
        "hostPath": {"path": data_dir, "type": "DirectoryOrCreate"},
    })];
    if let Some(folder) = &cluster.certificates {
        mounts.push(json!({"mountPath": folder, "name": "certificates", "readOnly": true}));
        volumes.push(json!({
            "name": "certificates",
            "hostPath": {"path": folder, "type": "Directory"},
        }));
    }
    yaml(&json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {
            "name": "kvd",
            "namespace": "kube-system",
            "labels": {"component": "kvd", "tier": "control-plane"},
        },
        "spec": {
            "hostNetwork": true,
            "priorityClassName": "system-node-critical",
            "securityContext": {"seccompProfile": {"type": "RuntimeDefault"}},
            "containers": [{
                "name": "kvd",
                "image": cluster.image,
                "imagePullPolicy": "IfNotPresent",
                "command": command,
                "livenessProbe": probe("/livez", 8),
                "readinessProbe": probe("/readyz", 3),
                // Generous, because a starting member may have to fetch the state from another one.
                "startupProbe": probe("/readyz", 24),
                "resources": {"requests": {"cpu": "100m", "memory": "100Mi"}},
                "volumeMounts": mounts,
            }],
            "volumes": volumes,
        },
    }))
}

/// The endpoints for API servers: in a stacked cluster only the member on the same host, otherwise all members.
fn endpoints(cluster: &Description, topology: Topology) -> Vec<String> {
    match topology {
        Topology::Stacked => vec![cluster.loopback()],
        Topology::External => cluster.endpoints(),
    }
}

/// The files with which an API server connects: authority, certificate and key. Without encryption there are none.
fn files(cluster: &Description) -> [String; 3] {
    let Some(folder) = &cluster.certificates else { return Default::default() };
    let (above, _) = folder.trim_end_matches('/').rsplit_once('/').unwrap_or((".", folder));
    [
        format!("{folder}/ca.crt"),
        format!("{above}/apiserver-etcd-client.crt"),
        format!("{above}/apiserver-etcd-client.key"),
    ]
}

impl Kubeadm {
    fn api_version(self) -> &'static str {
        match self {
            Self::V1beta3 => "kubeadm.k8s.io/v1beta3",
            Self::V1beta4 => "kubeadm.k8s.io/v1beta4",
        }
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
            Some((name, literal(value)))
        });
        match self {
            Self::V1beta3 => flags.map(|(name, value)| (name.to_owned(), json!(value))).collect(),
            Self::V1beta4 => {
                flags.map(|(name, value)| json!({"name": name, "value": value})).collect()
            }
        }
    }
}

/// The file with which kubeadm starts the members itself, in place of etcd. It takes the image from
/// `<repository>/etcd:<tag>`, and upgrades a cluster only if the tag is a semantic version.
pub(super) fn local(cluster: &Description, version: Kubeadm) -> String {
    let (place, tag) = match cluster.image.rsplit_once(':') {
        // A colon before a slash belongs to the registry's port.
        Some((place, tag)) if !tag.contains('/') => (place, tag),
        _ => (cluster.image.as_str(), env!("CARGO_PKG_VERSION")),
    };
    let repository = place.rsplit_once('/').map_or("localhost", |(repository, _)| repository);
    yaml(&json!({
        "apiVersion": version.api_version(),
        "kind": "ClusterConfiguration",
        "etcd": {"local": {
            "imageRepository": repository,
            "imageTag": tag,
            "dataDir": cluster.common_data_dir(),
            "extraArgs": version.arguments(cluster.own_flags()),
        }},
    }))
}

/// The file for `kubeadm init --config`. Both topologies are `external` to kubeadm, because it does not start the
/// members.
pub(super) fn kubeadm(cluster: &Description, topology: Topology, version: Kubeadm) -> String {
    let [authority, certificate, key] = files(cluster);
    let mut config = json!({
        "apiVersion": version.api_version(),
        "kind": "ClusterConfiguration",
        "etcd": {"external": {
            "endpoints": endpoints(cluster, topology),
            "caFile": authority,
            "certFile": certificate,
            "keyFile": key,
        }},
    });
    if let Some(endpoint) = cluster.control_plane(topology) {
        config["controlPlaneEndpoint"] = endpoint.to_string().into();
    }
    yaml(&config)
}

/// The flags for an API server that is not started by kubeadm.
pub(super) fn apiserver(cluster: &Description, topology: Topology) -> String {
    let mut flags = format!("--etcd-servers={}\n", endpoints(cluster, topology).join(","));
    if cluster.certificates.is_some() {
        let [authority, certificate, key] = files(cluster);
        flags.push_str(&format!(
            "--etcd-cafile={authority}\n--etcd-certfile={certificate}\n--etcd-keyfile={key}\n"
        ));
    }
    flags
}
