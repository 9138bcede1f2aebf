//! The image starts in its own root, as a container runtime starts it for each installer: with its user, its mounts, and
//! its command line unchanged.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use kvd_cluster::Plan;
use kvd_kit::{programs, wait};
use serde_json::Value;

use super::{VERSION, extract, run, script, tool};
use crate::network::Network;

/// Mounts the host's directories, given as `HOST:CONTAINER` before `--`, into the root `$0`. The root is read-only.
const RUNTIME: &str = r#"
    mount --bind "$0" "$0"; mkdir -p "$0/proc"; mount -t proc none "$0/proc"; mount -t tmpfs none "$0/tmp"
    while [ "$1" != -- ]; do mkdir -p "$0${1#*:}"; mount --bind "${1%:*}" "$0${1#*:}"; shift; done
    mount -o remount,bind,ro "$0"; shift; exec "$@""#;

const PKI: &str = "/etc/kubernetes/pki/etcd";

pub(crate) fn tag() -> String {
    format!("{}-kvd.{VERSION}", kvd_config::ETCD_VERSION)
}

pub(super) fn check(archive: &Path, programs: &Path) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let node = Node::new(archive, directory.path())?;
    let config = &node.config;
    assert_eq!(config["User"], "0:0", "kubeadm's pod names no user, and its files belong to root");
    assert_eq!(config["Cmd"][0], "/usr/local/bin/etcd");
    assert_eq!(config["WorkingDir"], "/var/lib/etcd/");
    node.kubeadm().context("kubeadm")?;
    node.generated().context("the generated pod")?;
    node.without_root().context("other users")?;
    joins(archive, programs, directory.path())
}

/// Only the full case builds for a second machine, so this joins the image with itself. skopeo chooses by platform.
fn joins(archive: &Path, programs: &Path, directory: &Path) -> Result<()> {
    let joined = directory.join("joined.tar");
    run(script("image").arg("--join").arg(&joined).args([archive, archive]))?;
    let source = format!("oci-archive:{}:{}", joined.display(), tag());
    let index: Value =
        serde_json::from_str(&run(tool("skopeo")?.args(["inspect", "--raw", &source]))?)?;
    assert_eq!(index["mediaType"], "application/vnd.oci.image.index.v1+json");
    let platform = &index["manifests"][1]["platform"];
    ensure!(
        run(tool("skopeo")?.args(["inspect", "--config", &source]))?.contains("/var/lib/etcd/")
    );

    let other = if platform["architecture"] == "amd64" { "arm64" } else { "amd64" };
    let mislabelled = run(script("image").arg(programs).arg(other).arg(joined).arg("0"));
    ensure!(mislabelled.is_err_and(|error| error.to_string().contains("are the programs for")));
    Ok(())
}

/// A host with its own network and the unpacked image.
struct Node {
    network: Network,
    /// The image's root.
    root: PathBuf,
    /// The image's settings for a container.
    config: Value,
    /// Stands for the host's root.
    host: PathBuf,
}

impl Node {
    fn new(archive: &Path, directory: &Path) -> Result<Self> {
        let [layout, root, host] = ["layout", "root", "host"].map(|name| directory.join(name));
        [&layout, &root, &host].into_iter().try_for_each(fs::create_dir)?;
        extract(archive, &layout)?;
        let blob = |descriptor: &Value| -> Result<PathBuf> {
            let digest = descriptor["digest"].as_str().context("a descriptor has a digest")?;
            let path = layout.join("blobs").join(digest.replace(':', "/"));
            let checksum = format!("sha256:{}", run(tool("sha256sum")?.arg(&path))?);
            ensure!(checksum.starts_with(digest), "{digest} has other content");
            ensure!(descriptor["size"] == fs::metadata(&path)?.len(), "{digest} has another size");
            Ok(path)
        };
        let read = |path: PathBuf| anyhow::Ok(serde_json::from_slice::<Value>(&fs::read(path)?)?);
        let descriptor = read(layout.join("index.json"))?["manifests"][0].take();
        assert_eq!(descriptor["annotations"]["org.opencontainers.image.ref.name"], tag());
        let manifest = read(blob(&descriptor)?)?;
        extract(&blob(&manifest["layers"][0])?, &root)?;
        let config = read(blob(&manifest["config"])?)?["config"].take();
        Ok(Self { network: Network::new(1)?, root, config, host })
    }

    /// The path that stands for this path of the host.
    fn file(&self, path: &str) -> PathBuf {
        self.host.join(path.trim_start_matches('/'))
    }

    /// A program of this machine in the node's network.
    fn command(&self, program: &str) -> Result<Command> {
        let mut command = tool("ip")?;
        command.args(["netns", "exec", &self.network.name(0)]).arg(programs::find(program)?);
        Ok(command)
    }

    /// A container without its command. Without a user, it has the image's. Other users than root have no capabilities.
    fn container(&self, user: Option<&str>, mounts: &[&str]) -> Result<Command> {
        let user = user.or(self.config["User"].as_str()).and_then(|user| user.split_once(':'));
        let (user, group) = user.context("a user has a group")?;
        let env: Vec<String> = serde_json::from_value(self.config["Env"].clone())?;
        let directory = self.config["WorkingDir"].as_str().context("a working directory")?;
        let mut command = self.command("unshare")?;
        command.args(["--mount", "sh", "-ec", RUNTIME]).arg(&self.root);
        command.args(mounts.iter().map(|path| format!("{}:{path}", self.file(path).display())));
        command.args(["--", "env", "-i"]).args(env).arg(programs::find("unshare")?);
        command.args(["--setuid", user, "--setgid", group, "--wd", directory, "--root"]);
        command.arg(&self.root);
        Ok(command)
    }

    /// Starts a static pod, waits for its probes, and writes with the image's `etcdctl`.
    fn run_pod(&self, manifest: &Path) -> Result<()> {
        let pod: Value = serde_saphyr::from_str(&fs::read_to_string(manifest)?)?;
        let container = &pod["spec"]["containers"][0];
        for context in [&pod["spec"]["securityContext"], &container["securityContext"]] {
            ensure!(context["runAsUser"].is_null(), "this test would have to use {context}");
        }
        let volumes = pod["spec"]["volumes"].as_array().context("the pod has volumes")?;
        let mounts: Vec<&str> =
            volumes.iter().filter_map(|it| it["hostPath"]["path"].as_str()).collect();
        mounts.iter().try_for_each(|path| fs::create_dir_all(self.file(path)))?;
        let key = fs::metadata(self.file(PKI).join("server.key"))?;
        ensure!(key.uid() == 0 && key.mode() & 0o777 == 0o600, "{key:?}");

        let command = serde_json::from_value(container["command"].clone())?;
        serve(self.container(None, &mounts)?, command, || {
            for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
                let get = &container[probe]["httpGet"];
                let port = get["port"].as_u64().or(container["ports"][0]["containerPort"].as_u64());
                let url =
                    format!("http://{}:{}{}", get["host"], port.context("a port")?, get["path"]);
                run(self.command("curl")?.args(["-fsS", "--noproxy", "*", &url.replace('"', "")]))?;
            }
            let client = format!(
                "etcdctl --endpoints=https://127.0.0.1:2379 --cacert={PKI}/ca.crt \
                 --cert={PKI}/healthcheck-client.crt --key={PKI}/healthcheck-client.key put a b"
            );
            run(self.container(None, &mounts)?.args(client.split_whitespace())).map(drop)
        })
    }

    /// The real kubeadm writes the keys and the manifest, at their usual paths.
    fn kubeadm(&self) -> Result<()> {
        let config = format!(
            "apiVersion: kubeadm.k8s.io/v1beta4\nkind: InitConfiguration\n\
             localAPIEndpoint: {{advertiseAddress: {}}}\nnodeRegistration: {{name: a, criSocket: 'unix:///none'}}\n---\n\
             apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\nkubernetesVersion: v1.34.3\n\
             etcd: {{local: {{imageRepository: example.org/kvd, imageTag: {}}}}}\n",
            Network::address(0),
            tag()
        );
        // kubeadm runs in the image's root too, so that it cannot change this machine.
        let mounts = ["/etc/kubernetes", "/var/lib/etcd", "/opt"];
        mounts.iter().try_for_each(|path| fs::create_dir_all(self.file(path)))?;
        fs::set_permissions(self.file("/var/lib/etcd"), fs::Permissions::from_mode(0o700))?;
        fs::write(self.file("/opt/kubeadm.yaml"), config)?;
        fs::copy(programs::find("kubeadm")?, self.file("/opt/kubeadm"))?;
        let certificates = ["ca", "server", "peer", "healthcheck-client"];
        let phases = certificates.map(|name| format!("certs etcd-{name}"));
        for phase in phases.iter().map(String::as_str).chain(["etcd local"]) {
            let line = format!("/opt/kubeadm init phase {phase} --config=/opt/kubeadm.yaml");
            run(self.container(None, &mounts)?.args(line.split(' ')))?;
        }
        let manifest = self.file("/etc/kubernetes/manifests/etcd.yaml");
        // kubeadm chooses this flag if it parses the tag as etcd 3.6 or later.
        ensure!(fs::read_to_string(&manifest)?.contains("--feature-gates=InitialCorruptCheck"));
        self.run_pod(&manifest)
    }

    /// The static pod of `kvctl generate`, with kubeadm's keys.
    fn generated(&self) -> Result<()> {
        let description = format!(
            "certificates: {PKI}\nrevocation-list: false\nmembers: [{{name: a, address: {}}}]\n",
            Network::address(0)
        );
        fs::write(self.file("cluster.yaml"), description)?;
        let mut kvctl = programs::command(programs::kvctl()?);
        run(kvctl
            .args(["generate", "--topology=stacked", "cluster.yaml"])
            .current_dir(&self.host))?;
        self.run_pod(&self.file("a/kvd.yaml"))
    }

    /// Talos starts the image as user 60, which is not in its `passwd`. The chart starts it as the user kvd.
    fn without_root(&self) -> Result<()> {
        let data_dir = "/var/lib/etcd";
        fs::remove_dir_all(self.file(data_dir))?;
        run(tool("install")?.args(["-d", "-m700", "-o60", "-g60"]).arg(self.file(data_dir)))?;
        let command = vec!["/usr/local/bin/etcd".to_owned(), format!("--data-dir={data_dir}")];
        // The runtime writes this file.
        fs::write(self.root.join("etc/hosts"), "127.0.0.1 localhost\n")?;
        serve(self.container(Some("60:60"), &[data_dir])?, command, || {
            let put = ["etcdctl", "--endpoints=localhost:2379", "put", "a", "b"];
            run(self.container(Some("60:60"), &[])?.args(put)).map(drop)
        })?;
        run(self.container(Some("65532:65532"), &[])?.args(["kvd", "demo"])).map(drop)
    }
}

/// Runs a member's command in a container until `check` succeeds, and then stops it.
fn serve(
    container: Command,
    command: Vec<String>,
    check: impl FnMut() -> Result<()>,
) -> Result<()> {
    let none = String::new;
    let mut plan = Plan::new(container, command[0].clone(), PathBuf::new(), none(), none());
    plan.arguments = command;
    let mut member = plan.start()?;
    member.wait_ready()?;
    wait::ok("the member serves", check).with_context(|| member.tail())?;
    ensure!(member.terminate()?.success(), "{}", member.tail());
    Ok(())
}
