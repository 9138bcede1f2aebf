//! The rendered commands as processes of this machine: they form an encrypted cluster, which grows as the chart's
//! README.md says.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use kvd_cluster::{Member, Plan};
use kvd_kit::cluster::{Cluster, Place, Program};
use kvd_kit::programs;
use kvd_kit::wait;
use kvd_tests::http;
use kvd_tests::operator::Operator;
use kvd_tests::pki::Pki;

use super::rendered::{Pod, Rendered, text};

/// Where the pods' addresses and files are on this machine.
struct Machine {
    places: Vec<Place>,
    pki: Pki,
}

impl Machine {
    fn new(folder: &Path, members: usize) -> Result<Self> {
        let places: Vec<Place> = (0..members)
            .map(|_| Place { encrypted: true, ..Place::new(folder.to_owned()) })
            .collect();
        let addresses: Vec<_> = places.iter().map(|place| place.address).collect();
        Ok(Self { places, pki: Pki::new(&addresses)? })
    }

    /// The pod with this number, with the machine's addresses and files.
    fn adapt(&self, pod: &Pod, at: usize) -> Pod {
        let hosts = self.places.iter().enumerate();
        let hosts = hosts.map(|(at, place)| {
            (format!("kvd-{at}.kvd-members.default.svc"), place.address.to_string())
        });
        let file = |name: &str| self.pki.file(name).display().to_string();
        let own = &self.places[at];
        let others = [
            ("0.0.0.0".to_owned(), own.address.to_string()),
            ("/var/lib/kvd".to_owned(), own.folder.join(&pod.name).display().to_string()),
            ("/etc/kvd/clients/tls".to_owned(), file("server")),
            ("/etc/kvd/gateway/tls".to_owned(), file("server")),
            ("/etc/kvd/gateway/ca.crt".to_owned(), file("ca.crt")),
            ("=kvd-gateway".to_owned(), "=node".to_owned()),
            ("/etc/kvd/peers/tls".to_owned(), file("peer")),
            ("/etc/kvd/clients/ca.crt".to_owned(), file("ca.crt")),
            ("/etc/kvd/peers/ca.crt".to_owned(), file("ca.crt")),
        ];
        pod.replaced(&hosts.chain(others).collect::<Vec<_>>())
    }

    fn start(&self, pod: &Pod, at: usize) -> Result<Member> {
        let place = &self.places[at];
        let program = programs::command(programs::kvd()?);
        let folder = place.folder.join(&pod.name);
        std::fs::create_dir_all(&folder)?;
        let urls = (place.client_url(), place.peer_url());
        let mut plan = Plan::new(program, pod.name.clone(), folder, urls.0, urls.1);
        plan.arguments = pod.words[1..].to_vec();
        plan.start()
    }

    /// Waits until the pod passes this probe of the chart.
    fn wait(&self, rendered: &Rendered, member: &Member, at: usize, probe: &str) -> Result<()> {
        let container = &rendered.pod_template()?["spec"]["containers"][0];
        let asked = &container[probe]["httpGet"];
        let mut ports = container["ports"].as_array().context("ports")?.iter();
        let port = ports.find(|port| port["name"] == asked["port"]).context("the probe's port")?;
        let url = format!("http://{}:{}", self.places[at].address, port["containerPort"]);
        let path = text(&asked["path"])?;
        let passes = || Ok(http::ask(&url, "GET", path, "").is_ok_and(|it| it.status == 200));
        wait::until(&format!("pod {at} passes its {probe}"), passes).with_context(|| member.tail())
    }
}

fn settings(members: usize, state: &str) -> String {
    format!(
        "deployment: {{replicaCount: {members}}}\n\
         config: {{initialClusterState: {state}, highAvailabilityMode: path}}\n\
         gateway: {{secretName: c}}\n\
         tls: {{clients: {{secretName: a}}, peers: {{secretName: b}}}}\n"
    )
}

#[test]
fn its_commands_start_a_cluster_that_grows() -> Result<()> {
    let rendered = Rendered::new(&settings(3, "new"))?;
    let folder = tempfile::tempdir()?;
    let machine = Machine::new(folder.path(), 5)?;
    let pods = rendered.pods()?;
    let pods: Vec<Pod> = pods.iter().enumerate().map(|(at, pod)| machine.adapt(pod, at)).collect();
    let mut members = Vec::new();
    for (at, pod) in pods.iter().enumerate() {
        members.push(machine.start(pod, at)?);
    }
    for (at, member) in members.iter().enumerate() {
        for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
            machine.wait(&rendered, member, at, probe)?;
        }
    }
    let run = |arguments: &[&str]| {
        let output = pods[0].kvctl(arguments)?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "kvctl {arguments:?}: {errors}");
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    };
    run(&["put", "greeting", "hello"])?;

    let url = format!("--peer-urls={}", machine.places[3].peer_url());
    run(&["member", "add", "kvd-3", &url])?;
    let grown = Rendered::new(&settings(4, "existing"))?;
    let new = machine.adapt(&grown.pods()?[3], 3);
    let member = machine.start(&new, 3)?;
    machine.wait(&grown, &member, 3, "readinessProbe")?;
    let read = new.kvctl(&["get", "greeting", "--print-value-only"])?;
    ensure!(read.stdout == b"hello\n", "{}", String::from_utf8_lossy(&read.stderr));

    let _gateway = machine.start(&machine.adapt(&grown.gateway()?, 4), 4)?;
    let shared = machine.places[4].client_url();
    let listed = run(&[
        "--command-timeout=60s",
        "--endpoints",
        &shared,
        "--member=kvd-1",
        "endpoint",
        "status",
    ])?;
    ensure!(listed.starts_with(&format!("{shared}/m/kvd-1,")), "{listed}");
    Ok(())
}

#[test]
fn its_commands_restore_a_backup_only_into_empty_volumes() -> Result<()> {
    let old = Cluster::start_in_memory(&Program::kvd()?, 1, &[])?;
    let operator = Operator::new(&old.endpoints())?;
    operator.write_data()?;
    operator.run("kvctl snapshot save a.db && cp a.db b.db")?;
    let folder = tempfile::tempdir()?;
    let machine = Machine::new(folder.path(), 3)?;
    let restoring = |file: &str| {
        Rendered::new(&format!("backup: {{volumeClaim: a}}\nrestore: {{from: /backup/{file}}}\n"))
    };
    let restore = |rendered: &Rendered, at: usize| {
        let volume = [("/backup".to_owned(), operator.directory().display().to_string())];
        let pod = machine.adapt(&rendered.container(at as u64, "initContainers")?, at);
        operator.run(&pod.replaced(&volume).words.join(" "))
    };
    let rendered = restoring("a.db")?;
    let mut members = Vec::new();
    for (at, pod) in rendered.pods()?.iter().enumerate() {
        restore(&rendered, at)?;
        members.push(machine.start(&machine.adapt(pod, at), at)?);
    }
    let new = Operator::new(&[format!("http://{}:2379", machine.places[0].address)])?;
    new.ensure_data()?;

    members[0].kill()?;
    ensure!(restore(&rendered, 0)?.contains("nothing was changed"));
    ensure!(restore(&restoring("b.db")?, 0).is_err(), "another backup seems to be restored");
    members[0].spawn()?;
    ensure!(new.insist("kvctl get after")? == "after\nthe-remedy\n");
    Ok(())
}
