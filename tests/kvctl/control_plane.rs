//! `kvctl generate` leads each address to its own service, and writes no file that does harm.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Result, ensure};
use kvd_kit::running;
use serde_json::Value;
use tempfile::TempDir;

use crate::kvctl::support::{KVCTL, bare};

const MEMBERS: &str = "members: [{name: a, address: 10.0.0.1}, {name: b, address: 10.0.0.2}, {name: c, address: 10.0.0.3}]";
const BALANCERS: &str = "balancers: {program: haproxy, hosts: [{name: l, address: 10.0.0.8}, {name: m, address: 10.0.0.9}]}";
const ELB: &str =
    "kind: ClusterProvisioner\nspec: {aws: {elb: {apiServerPort: 6443, internal: false}}}";
const KONVOY: &str = "kind: ClusterConfiguration\n\
    spec: {kubernetes: {controlPlane: {controlPlaneEndpointOverride: '10.0.0.20:6443', keepalived: {}}}}";
const CHARMED: &str = "applications:\n  mysql: {options: {ha-cluster-vip: 10.0.0.77}}\n  \
    kubernetes-control-plane: {options: {ha-cluster-vip: 10.0.0.20 10.0.0.21}}";

struct Generated {
    directory: TempDir,
    warnings: String,
}

impl Generated {
    /// The error has kvctl's message.
    fn new(topology: &str, texts: &[&str]) -> Result<Self> {
        let mut this = Self { directory: tempfile::tempdir()?, warnings: String::new() };
        this.again(topology, texts).map(|()| this)
    }

    fn again(&mut self, topology: &str, texts: &[&str]) -> Result<()> {
        let mut kvctl = bare(*KVCTL);
        kvctl.args(["generate", "--topology", topology]).current_dir(&self.directory);
        for (at, text) in texts.iter().enumerate() {
            fs::write(self.directory.path().join(format!("{at}.in")), text)?;
            kvctl.arg(format!("{at}.in"));
        }
        let output = running::output(&mut kvctl, b"")?;
        self.warnings = String::from_utf8(output.stderr)?;
        ensure!(output.status.success(), "{}", self.warnings);
        Ok(())
    }

    fn text(&self, name: &str) -> Result<String> {
        Ok(fs::read_to_string(self.directory.path().join(name))?)
    }

    fn yaml(&self, name: &str) -> Result<Value> {
        Ok(serde_saphyr::from_str(&self.text(name)?)?)
    }
}

fn refusal(topology: &str, more: &str) -> String {
    let generated = Generated::new(topology, &[&format!("{MEMBERS}\n{more}")]);
    generated.err().map_or("accepted".to_owned(), |error| error.to_string())
}

#[test]
fn the_settings_of_other_tools_lead_to_the_api_servers() -> Result<()> {
    let cloud = Generated::new("stacked", &[MEMBERS, ELB])?;
    let service = cloud.yaml("apiserver-service.yaml")?;
    assert_eq!(service["spec"]["selector"]["component"], "kube-apiserver");
    ensure!(cloud.text("service.yaml").is_err(), "the store has a Service");

    let balanced = format!("{MEMBERS}\nclients: [10.0.0.0/24]\n{BALANCERS}");
    for (description, other) in [(MEMBERS, KONVOY), (MEMBERS, CHARMED), (&balanced, KONVOY)] {
        let generated = Generated::new("stacked", &[description, other])?;
        for file in ["kubeadm.yaml", "kubeadm-local.yaml"] {
            assert_eq!(generated.yaml(file)?["controlPlaneEndpoint"], "10.0.0.20:6443");
        }
        ensure!(
            !generated.text("a/kvd.service")?.contains("//0.0.0.0"),
            "members take the address"
        );
        ensure!(!generated.text("kubeadm.yaml")?.contains("10.0.0.77"));
    }
    let haproxy = Generated::new("stacked", &[&balanced, KONVOY])?.text("l/haproxy.cfg")?;
    let (_, behind_port) = haproxy.split_once("bind :6443").unwrap_or_default();
    ensure!(behind_port.contains("10.0.0.1:6443") && !behind_port.contains(":2379"), "{haproxy}");
    Ok(())
}

#[test]
fn the_store_is_public_only_on_request() -> Result<()> {
    let cloud = "cloud-balancer: {provider: aws, internal: false}";
    for way in [BALANCERS, cloud, "virtual-addresses: [{address: 10.0.0.20}]"] {
        ensure!(refusal("stacked", way).contains("`public: true`"), "{way}");
        for guard in ["public: true", "certificates: /pki", "clients: [10.0.0.0/24]"] {
            assert_eq!(refusal("stacked", &format!("{way}\n{guard}")), "accepted");
        }
    }
    let unit = Generated::new("stacked", &[MEMBERS])?.text("a/kvd.service")?;
    ensure!(unit.contains("--client-networks=10.0.0.1,10.0.0.2,10.0.0.3"), "{unit}");
    Ok(())
}

#[test]
fn a_control_plane_that_cannot_work_is_refused() {
    let address = "virtual-addresses: [{address: 10.0.0.20}]";
    let on_planes = "balancers: {program: haproxy, hosts: [{name: a, address: 10.0.0.1}]}";
    for (topology, plane, reason) in [
        ("external", address, "hosts must list"),
        ("stacked", "hosts: [{name: x, address: 10.0.0.7}]", "x has no member"),
        ("stacked", "hosts: [{name: a, address: 10.0.0.7}]", "different hosts"),
        ("stacked", BALANCERS, "virtual-addresses or a name"),
        ("stacked", on_planes, "the port 6443 twice"),
        ("stacked", &format!("port: 2379, {address}"), "the members' port"),
        ("stacked", "name: 'a:6443'", "neither a host name"),
        ("stacked", "cloud-balancer: {provider: metallb}", "needs an address"),
    ] {
        let said = refusal(topology, &format!("control-plane: {{{plane}}}"));
        assert!(said.contains(reason), "{plane}: {said}");
    }
}

#[test]
fn a_witness_only_votes() -> Result<()> {
    let two = Generated::new("stacked", &[&MEMBERS.replace(", {name: c, address: 10.0.0.3}", "")])?;
    ensure!(two.warnings.contains("`witness: true`"), "{}", two.warnings);
    let members = MEMBERS.replace("10.0.0.3", "10.0.0.3, witness: true");
    let generated =
        Generated::new("external", &[&format!("{members}\nclients: [10.0.0.0/8]\n{BALANCERS}")])?;
    let unit = generated.text("c/kvd.service")?;
    ensure!(unit.contains("--avoid-leadership") && !unit.contains("10.0.0.0/8"), "{unit}");
    for file in ["apiserver.flags", "l/haproxy.cfg"] {
        ensure!(!generated.text(file)?.contains("10.0.0.3"), "{file}");
    }
    Ok(())
}

#[test]
fn pods_mount_the_paths_in_flags() -> Result<()> {
    let flags = "flags: [--wal-dir, /fast/wal, '--backup-to=file:///mnt/my%20kvd', --backup-key-file=/etc/key, \
        '--log-outputs=stderr,/var/log/kvd/log', --audit-log=/var/audit/log]";
    let generated = Generated::new("stacked", &[&format!("{MEMBERS}\n{flags}")])?;
    for file in ["a/kvd.yaml", "kubeadm-patches/etcd.yaml"] {
        let mounts = generated.yaml(file)?["spec"]["containers"][0]["volumeMounts"].take();
        let paths =
            mounts.as_array().into_iter().flatten().filter_map(|it| it["mountPath"].as_str());
        let expected = ["/fast/wal", "/mnt/my kvd", "/etc/key", "/var/log/kvd", "/var/audit"];
        ensure!(Vec::from_iter(paths).ends_with(&expected), "{file}: {mounts}");
    }
    ensure!(generated.text("a/kvd.service")?.contains("mkdir -p -m 0700 /var/log/kvd\n"));
    Ok(())
}

#[test]
fn corosyncs_key_is_secret_and_stays() -> Result<()> {
    let description = format!(
        "{MEMBERS}\naddress-manager: pacemaker\ncontrol-plane: {{virtual-addresses: [{{address: 10.0.0.20}}]}}"
    );
    let mut generated = Generated::new("stacked", &[&description])?;
    let key = generated.text("a/authkey")?;
    let file = generated.directory.path().join("a/authkey");
    assert_eq!(fs::metadata(&file)?.permissions().mode() & 0o077, 0);
    fs::remove_file(file)?;
    generated.again("stacked", &[&description])?;
    assert_eq!([generated.text("a/authkey")?, generated.text("c/authkey")?], [key.as_str(); 2]);
    assert_ne!(Generated::new("stacked", &[&description])?.text("a/authkey")?, key);
    Ok(())
}
