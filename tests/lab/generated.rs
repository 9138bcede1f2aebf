//! The output of `kvctl generate` starts a cluster: programs, arguments and addresses come only from its files, and
//! each member has its own network. The tools that read such files check them.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use kvd_kit::programs;
use kvd_kit::wait::TIMEOUT;
use serde_json::Value;

use crate::network;
use crate::network::{CLIENTS, Network};
use crate::packages::image;
use crate::site::{Process, from_unit};

const MEMBERS: usize = 3;

#[test]
fn a_stacked_cluster_is_asked_on_its_own_hosts() -> Result<()> {
    let (network, folder) = generated("stacked")?;
    let _members = start(&network, folder.path(), from_pod)?;
    for member in 0..MEMBERS {
        asks(&network, folder.path(), member)?;
    }
    Ok(())
}

#[test]
fn an_external_cluster_answers_its_clients_networks() -> Result<()> {
    let (network, folder) = generated("external")?;
    let _members = start(&network, folder.path(), from_unit)?;
    asks(&network, folder.path(), CLIENTS)?;
    let stranger = kvctl(&network, 0, &format!("http://{}:2379", Network::address(1)), "get")?;
    ensure!(!stranger, "a host that is no client's was answered");
    Ok(())
}

/// Generates the files of a cluster, and checks them with the tools that read them.
fn generated(topology: &str) -> Result<(Network, tempfile::TempDir)> {
    let folder = tempfile::tempdir()?;
    let members: Vec<String> = (0..MEMBERS)
        .map(|at| {
            let data_dir = folder.path().join(format!("data{at}"));
            let address = Network::address(at);
            format!("- {{name: m{at}, address: {address}, data-dir: {}}}\n", data_dir.display())
        })
        .collect();
    let description = format!(
        "program: {}\nclients: [{}/32]\ncloud-balancer: {{provider: aws}}\nmembers:\n{}",
        programs::kvd()?.display(),
        Network::address(CLIENTS),
        members.concat()
    );
    fs::write(folder.path().join("cluster.yaml"), description)?;
    let generated = programs::command(programs::kvctl()?)
        .args(["generate", "--topology", topology, "--output"])
        .arg(folder.path())
        .arg(folder.path().join("cluster.yaml"))
        .output()?;
    ensure!(generated.status.success(), "{}", String::from_utf8_lossy(&generated.stderr));
    for at in 0..MEMBERS {
        let files = folder.path().join(format!("m{at}"));
        check("systemd-analyze", &["verify", "--man=no"], &files.join("kvd.service"))?;
        check("kubernetes-validate", &["--strict", "--quiet"], &files.join("kvd.yaml"))?;
        check("systemd-analyze", &["verify", "--man=no"], &files.join("kvd-firewall.service"))?;
    }
    if topology == "stacked" {
        let service = folder.path().join("service.yaml");
        check("kubernetes-validate", &["--strict", "--quiet"], &service)?;
        check_local(&read_yaml(&folder.path().join("kubeadm-local.yaml"))?)?;
    }
    check_kubeadm(&read_yaml(&folder.path().join("kubeadm.yaml"))?)?;
    let network = Network::new(MEMBERS)?;
    for name in ["kubeadm.yaml", "kubeadm-local.yaml"] {
        let file = folder.path().join(name);
        if file.exists() {
            kubeadm_accepts(&network, &file)?;
        }
    }
    Ok((network, folder))
}

fn kubeadm_accepts(network: &Network, file: &Path) -> Result<()> {
    let kubeadm = programs::find("kubeadm")?;
    // The operator's part. Without it, kubeadm looks for the newest version and for a default route.
    let whole = format!(
        "{}kubernetesVersion: v1.34.3\n---\napiVersion: kubeadm.k8s.io/v1beta4\nkind: InitConfiguration\n\
         localAPIEndpoint: {{advertiseAddress: {}}}\nnodeRegistration: {{name: m0, criSocket: 'unix:///none'}}\n",
        fs::read_to_string(file)?,
        Network::address(0)
    );
    let file = file.with_extension("whole");
    fs::write(&file, whole)?;
    let (kubeadm, config) = (kubeadm.to_string_lossy(), format!("--config={}", file.display()));
    network::run(
        "ip",
        &["netns", "exec", &network.name(0), &kubeadm, "config", "validate", &config],
    )
}

/// A tool must print nothing on standard error, because some only warn about unknown settings.
fn check(tool: &str, words: &[&str], file: &Path) -> Result<()> {
    let program = programs::find(tool)?;
    let checked = Command::new(program).args(words).arg(file).output()?;
    let said = String::from_utf8_lossy(&checked.stderr).into_owned();
    ensure!(
        checked.status.success() && said.trim().is_empty(),
        "{tool} {}: {said}",
        file.display()
    );
    Ok(())
}

/// Checks the generated part of kubeadm's `ClusterConfiguration` strictly, because kubeadm refuses unknown keys.
fn check_kubeadm(config: &Value) -> Result<()> {
    let keys = |value: &Value| -> Vec<String> {
        value.as_object().map(|map| map.keys().cloned().collect()).unwrap_or_default()
    };
    ensure!(keys(config) == ["apiVersion", "etcd", "kind"], "{config}");
    ensure!(config["apiVersion"] == "kubeadm.k8s.io/v1beta4", "{config}");
    ensure!(config["kind"] == "ClusterConfiguration", "{config}");
    let external = &config["etcd"]["external"];
    ensure!(keys(&config["etcd"]) == ["external"], "{config}");
    ensure!(keys(external) == ["caFile", "certFile", "endpoints", "keyFile"], "{config}");
    // Without certificates, kubeadm accepts plain addresses.
    let endpoints = external["endpoints"].as_array().context("a list")?;
    let is_plain = |url: &Value| url.as_str().is_some_and(|url| url.starts_with("http://"));
    ensure!(!endpoints.is_empty() && endpoints.iter().all(is_plain), "{config}");
    Ok(())
}

/// The same for members that kubeadm starts itself.
fn check_local(config: &Value) -> Result<()> {
    let local = config["etcd"]["local"].as_object().context("etcd.local")?;
    let keys: Vec<&String> = local.keys().collect();
    ensure!(keys == ["dataDir", "extraArgs", "imageRepository", "imageTag"], "{config}");
    ensure!(local["imageTag"] == image::tag() && local["dataDir"] == "/var/lib/kvd", "{config}");
    ensure!(local["extraArgs"] == serde_json::json!([]), "{config}");
    Ok(())
}

fn read_yaml(path: &Path) -> Result<Value> {
    Ok(serde_saphyr::from_str(&fs::read_to_string(path)?)?)
}

/// Program and arguments from a member's static pod, with the tested program in place of the image's.
fn from_pod(files: &Path) -> Result<Vec<String>> {
    let pod = read_yaml(&files.join("kvd.yaml"))?;
    let command = pod["spec"]["containers"][0]["command"].as_array().context("a command")?;
    let mut words: Vec<String> =
        command.iter().filter_map(|word| word.as_str().map(str::to_owned)).collect();
    ensure!(words[0] == "kvd", "{words:?}");
    words[0] = programs::kvd()?.display().to_string();
    Ok(words)
}

fn start(
    network: &Network,
    folder: &Path,
    words: fn(&Path) -> Result<Vec<String>>,
) -> Result<Vec<Process>> {
    let start = |at| Process::start(network, at, &words(&folder.join(format!("m{at}")))?);
    (0..MEMBERS).map(start).collect()
}

/// Sends a request from a member's host, like an API server there: to the endpoints in its flags.
fn asks(network: &Network, folder: &Path, place: usize) -> Result<()> {
    let flags = fs::read_to_string(folder.join("apiserver.flags"))?;
    let servers = flags.trim().strip_prefix("--etcd-servers=").context("--etcd-servers")?;
    let deadline = Instant::now() + TIMEOUT;
    while !kvctl(network, place, servers, "put")? {
        ensure!(Instant::now() < deadline, "{servers} do not answer at place {place}");
    }
    Ok(())
}

fn kvctl(network: &Network, place: usize, endpoints: &str, command: &str) -> Result<bool> {
    let mut kvctl = Command::new("ip");
    kvctl.args(["netns", "exec", &network.name(place)]).arg(programs::kvctl()?);
    kvctl.args([
        "--endpoints",
        endpoints,
        "--command-timeout=2s",
        "--dial-timeout=1s",
        command,
        "a",
    ]);
    if command == "put" {
        kvctl.arg("1");
    }
    Ok(kvctl.output()?.status.success())
}
