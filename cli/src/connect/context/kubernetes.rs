//! The etcd that a control plane of kubeadm uses.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use serde::Deserialize;

use super::Context;
use crate::failure::Failure;

/// The API server's flags and the settings with the same meaning.
const FLAGS: [(&str, &str); 4] = [
    ("--etcd-servers=", "endpoints"),
    ("--etcd-cafile=", "cacert"),
    ("--etcd-certfile=", "cert"),
    ("--etcd-keyfile=", "key"),
];

/// The part of a static pod that names the flags.
#[derive(Deserialize)]
struct Pod {
    spec: Spec,
}

#[derive(Deserialize)]
struct Spec {
    containers: Vec<Container>,
}

#[derive(Deserialize)]
struct Container {
    #[serde(default)]
    command: Vec<String>,
    #[serde(default)]
    args: Vec<String>,
}

/// Reads the flags from the API server's manifest. A node with only an etcd has no API server; there, the certificates
/// of etcd's own health check are used.
pub(crate) fn kubernetes(folder: &Path) -> Result<Context, Failure> {
    let manifest = folder.join("manifests/kube-apiserver.yaml");
    let failed =
        |reason: anyhow::Error| Failure::error(format!("{}: {reason}", manifest.display()));
    match fs::read_to_string(&manifest) {
        Ok(text) => from_manifest(&text).map_err(failed),
        Err(error) if error.kind() == ErrorKind::NotFound => from_certificates(folder),
        Err(error) => Err(failed(error.into())),
    }
}

fn from_manifest(text: &str) -> anyhow::Result<Context> {
    let pod: Pod = serde_saphyr::from_str(text)?;
    let containers = pod.spec.containers.into_iter();
    let words: Vec<String> = containers.flat_map(|one| [one.command, one.args].concat()).collect();
    let value = |flag: &str| words.iter().find_map(|word| word.strip_prefix(flag));
    let context = Context::new(FLAGS.map(|(flag, name)| (name, value(flag).map(str::to_owned))));
    anyhow::ensure!(!context.endpoints().is_empty(), "no container has the flag --etcd-servers");
    Ok(context)
}

fn from_certificates(folder: &Path) -> Result<Context, Failure> {
    let folder = folder.join("pki/etcd");
    let file = |name: &str| {
        let path = folder.join(name);
        path.exists().then(|| path.to_string_lossy().into_owned())
    };
    let files = [
        ("cacert", file("ca.crt")),
        ("cert", file("healthcheck-client.crt")),
        ("key", file("healthcheck-client.key")),
    ];
    if files.iter().any(|(_, path)| path.is_none()) {
        return Err(Failure::error(format!(
            "this is no control plane of kubeadm: there is neither manifests/kube-apiserver.yaml nor a client \
             certificate in {}",
            folder.display()
        )));
    }
    let endpoint = ("endpoints", Some("https://127.0.0.1:2379".to_owned()));
    Ok(Context::new(files.into_iter().chain([endpoint])))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MANIFEST: &str = "
apiVersion: v1
kind: Pod
spec:
  containers:
  - command:
    - kube-apiserver
    - --etcd-cafile=/etc/kubernetes/pki/etcd/ca.crt
    - --etcd-certfile=/etc/kubernetes/pki/apiserver-etcd-client.crt
    - --etcd-keyfile=/etc/kubernetes/pki/apiserver-etcd-client.key
    - --etcd-servers=https://10.0.0.1:2379,https://10.0.0.2:2379
    image: registry.k8s.io/kube-apiserver:v1.33.0
  hostNetwork: true
";

    #[test]
    fn the_api_server_names_its_etcd() {
        let context = from_manifest(MANIFEST).unwrap();
        assert_eq!(context.endpoints(), "https://10.0.0.1:2379,https://10.0.0.2:2379");
        let key = context.variable("KEY").unwrap();
        assert_eq!(key, "/etc/kubernetes/pki/apiserver-etcd-client.key");
        assert!(from_manifest("spec: {containers: [{args: [x]}]}").is_err());
        assert!(from_manifest("kind: Pod").is_err());
    }

    #[test]
    fn a_node_without_an_api_server_has_certificates() {
        let folder = tempfile::tempdir().unwrap();
        assert!(kubernetes(folder.path()).unwrap_err().text.contains("no control plane"));
        let pki = folder.path().join("pki/etcd");
        fs::create_dir_all(&pki).unwrap();
        for name in ["ca.crt", "healthcheck-client.crt", "healthcheck-client.key"] {
            fs::write(pki.join(name), "").unwrap();
        }
        assert_eq!(kubernetes(folder.path()).unwrap().endpoints(), "https://127.0.0.1:2379");
    }
}
