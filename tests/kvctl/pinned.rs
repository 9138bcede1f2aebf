//! The files of `kvctl generate` stay as they are, byte for byte. `pinned.txt` has a digest of each distinct file, and a
//! failure prints the files that changed.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;

use anyhow::{Result, ensure};
use kvd_kit::{running, settings};
use ring::digest::{SHA256, digest};

use crate::kvctl::support::{KVCTL, bare};

const PINNED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/kvctl/pinned.txt");

const ONE: &str = "members: [{name: a, address: 10.0.0.1}]";
const TWO: &str =
    "members: [{name: a, address: 10.0.0.1}, {name: b, address: 'fd00::2', data-dir: /b}]";
const CLIENTS: &str = "clients: [10.1.0.0/16, 'fd01::7']";
const TLS: &str = "certificates: /pki/etcd";
const HAPROXY: &str = "balancers:\n  program: haproxy\n  hosts: [{name: lb, address: 10.0.0.9}]";
const NGINX: &str = "balancers:\n  program: nginx\n  hosts: [{name: lb, address: 10.0.0.9}]";
const ENVOY: &str = "balancers:\n  program: envoy\n  hosts: [{name: lb, address: 10.0.0.9}]";
const IPVS: &str = "balancers:\n  program: ipvs\n  hosts: [{name: lb, address: 10.0.0.9}]";
const DOMAIN: &str = "  domain: kv.example";
const PATH: &str = "  mode: path";
const VIP: &str = "virtual-addresses: [{address: 10.0.0.20, interface: eth0}]";
const VIPS: &str =
    "virtual-addresses: [{address: 10.0.0.20, router-id: 7}, {address: 'fd00::20', strict: true}]";
const BIRD: &str = "address-manager: bird\nbgp:\n  as-number: 1\n  \
    routers: [{address: 10.0.0.254, as-number: 2}, {address: 'fd00::fe', as-number: 3}]";
const PUBLIC: &str = "public: true";
const PLANE: &str = "control-plane:\n  virtual-addresses: [{address: 10.0.0.21}]";
const HOSTS: &str = "  hosts: [{name: cp, address: 10.0.0.5}]";
const API_HAPROXY: &str = "  balancers: {program: haproxy, hosts: [{name: lb, address: 10.0.0.9}]}";
const API_NGINX: &str = "  balancers: {program: nginx, hosts: [{name: lb, address: 10.0.0.9}]}";
const API_ENVOY: &str = "  balancers: {program: envoy, hosts: [{name: lb, address: 10.0.0.9}]}";
const METALLB: &str = "control-plane: {cloud-balancer: {provider: metallb, address: 10.0.0.22}}";
const PATHS: &str =
    "flags: [--wal-dir=/fast/wal, --backup-to=file:///mnt/kvd, --log-outputs=/kvd.log]";
const TEXT: &str = "program: /my bin/kvd\nimage: registry:5000/my/kvd\ndata-dir: '/a: \"100%\" {{ b }}'\n\
    flags: [--cors, '#$(A)<$$b>', --quota-backend-bytes=-1, --enable-pprof]";

/// A name, the value of `--topology` with further flags, and the lines of the description. Together they reach every
/// branch of every template.
#[rustfmt::skip]
const CASES: &[(&str, &str, &[&str])] = &[
    ("usual", "external", &[ONE, CLIENTS, HAPROXY, VIP]),
    ("haproxy by path", "stacked", &[TWO, TLS, HAPROXY, PATH, VIPS]),
    ("haproxy without a revocation list", "stacked", &[ONE, TLS, HAPROXY, PATH, "revocation-list: false"]),
    ("haproxy by subdomain", "stacked", &[TWO, TLS, HAPROXY, DOMAIN]),
    ("nginx", "stacked", &[ONE, PUBLIC, NGINX, "cloud-balancer: {provider: aws}"]),
    ("nginx by subdomain", "external", &[TWO, TLS, CLIENTS, NGINX, DOMAIN, VIPS]),
    ("envoy", "stacked", &[ONE, PUBLIC, ENVOY, "cloud-balancer: {provider: aws, internal: false}"]),
    ("envoy by subdomain", "external", &[TWO, TLS, CLIENTS, ENVOY, DOMAIN, VIPS]),
    ("ipvs", "stacked", &[ONE, PUBLIC, IPVS, VIP, "cloud-balancer: {provider: gcp}"]),
    ("ipvs with clients", "external", &[ONE, CLIENTS, IPVS, VIP, "port: 6443"]),
    ("keepalived", "stacked", &[TWO, CLIENTS, VIPS, "cloud-balancer: {provider: azure}"]),
    ("pacemaker", "external", &[TWO, CLIENTS, VIPS, "address-manager: pacemaker", "port: 6443"]),
    ("pacemaker on one host", "external", &[ONE, CLIENTS, VIP, "address-manager: pacemaker"]),
    ("bird", "external", &[TWO, CLIENTS, VIP, BIRD]),
    ("vip", "external", &[ONE, CLIENTS, VIP, "address-manager: kvd"]),
    ("bird with IPv6", "stacked", &[TWO, TLS, VIPS, BIRD, "cloud-balancer: {provider: azure, internal: false}"]),
    ("text", "stacked", &[ONE, TEXT, TLS, VIP, "address-manager: kvd", "cloud-balancer: {provider: openstack}"]),
    ("v1beta3", "stacked --kubeadm=v1beta3", &[ONE, PUBLIC, TEXT, "cloud-balancer: {provider: gcp, internal: false}"]),
    ("both behind haproxy", "external", &[ONE, TLS, HAPROXY, PATH, VIP, PLANE, HOSTS, API_HAPROXY]),
    ("API servers behind nginx", "stacked", &[ONE, PLANE, API_NGINX, "address-manager: pacemaker"]),
    ("API servers behind envoy", "stacked", &[ONE, PLANE, API_ENVOY, BIRD]),
    ("vip without a member", "external", &[ONE, TLS, PLANE, HOSTS, "address-manager: kvd"]),
    ("metallb and paths", "stacked", &[ONE, METALLB, PATHS]),
];

#[test]
fn generated_files_are_as_pinned() -> Result<()> {
    let pinned = fs::read_to_string(PINNED)?;
    let mut found = String::new();
    let mut changed = String::new();
    let mut seen = BTreeSet::new();
    for (case, flags, description) in CASES {
        let files = generate(flags, &description.join("\n"))?;
        let names: Vec<&str> = files.iter().map(|(name, _)| name.as_str()).collect();
        writeln!(found, "=== {case}: {}", names.join(" "))?;
        for (name, text) in files.iter().filter(|&file| seen.insert(file.clone())) {
            let hash =
                u32::from_be_bytes(digest(&SHA256, text.as_bytes()).as_ref()[..4].try_into()?);
            let heading = format!("--- {name} {hash:08x}\n");
            found += &heading;
            if !pinned.contains(&heading) {
                write!(changed, "--- {case}: {name}\n{text}")?;
            }
        }
    }
    if settings::is_recording() {
        return Ok(fs::write(PINNED, found)?);
    }
    ensure!(
        found == pinned,
        "{changed}\nThe files have changed. If that is intended, run this test with KVD_RECORD=1."
    );
    Ok(())
}

/// The name and the text of each file, without kvctl's version.
fn generate(flags: &str, description: &str) -> Result<Vec<(String, String)>> {
    let directory = tempfile::tempdir()?;
    fs::write(directory.path().join("cluster.yaml"), description)?;
    let mut kvctl = bare(*KVCTL);
    kvctl.args(["generate", "cluster.yaml", "--topology"]).args(flags.split(' '));
    let output = running::output(kvctl.current_dir(&directory), b"")?;
    ensure!(output.status.success(), "{description}\n{}", String::from_utf8_lossy(&output.stderr));
    let read = |name: &str| {
        let text = fs::read_to_string(directory.path().join(name))?;
        let text = if name.ends_with("authkey") { format!("{} bytes", text.len()) } else { text };
        let text = text.replace(concat!("kvd:", env!("CARGO_PKG_VERSION")), "kvd:VERSION");
        let tag = format!("{}-kvd.{}", kvd_config::ETCD_VERSION, env!("CARGO_PKG_VERSION"));
        let text = text.replace(&tag, "VERSION");
        Ok((name.trim_start_matches("./").to_owned(), text))
    };
    String::from_utf8(output.stdout)?.lines().map(read).collect()
}
