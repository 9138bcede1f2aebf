//! A control plane of kubeadm moves from etcd to kvd and back, by both ways, with the commands of `kubeadm.md`.
//!
//! The real kubeadm makes certificates and manifests. Each node is a folder with two loopback addresses, which replace
//! its own address and its localhost. [`Node::reconcile`] does the kubelet's work, and only the first node runs its API
//! server.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use anyhow::{Context as _, Result, bail, ensure};
use kvd_cluster::{Member, Plan};
use kvd_kit::cluster::{loopback_network, memory_folder};
use kvd_kit::programs::{self, Etcd};
use kvd_kit::wait;
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;

/// The release of the image that kubeadm 1.34 names, apart from the patch number.
const ETCD: Etcd = Etcd::V3_6;

/// The image's repository on the page.
const REPOSITORY: &str = "registry.example.org/kvd";

#[test]
fn kubeadms_control_plane_moves_to_kvd_and_back_as_the_page_says() -> Result<()> {
    let folder = memory_folder()?;
    let mut plane = ControlPlane::found(folder.path())?;
    plane.follow("Preparing")?;
    plane.check("etcd")?;

    plane.follow("Taking over the data directories")?;
    plane.check("kvd")?;
    // As `kubeadm upgrade` does once it was told.
    plane.nodes[1].write_manifest(&kvd_image())?;
    plane.run(&[1], "healthy")?;
    plane.follow("Back to etcd through a snapshot")?;
    plane.check("etcd")?;

    plane.follow("Migrating while Kubernetes writes")?;
    plane.check("kvd")?;
    plane.follow("Back to etcd while Kubernetes writes")?;
    plane.follow("Migrating while Kubernetes writes")?;
    plane.check("etcd")
}

/// The lines of `etcd.local` that name kvd's image.
pub(crate) fn kvd_image() -> String {
    let tag = format!("{}-kvd.{}", kvd_config::ETCD_VERSION, env!("CARGO_PKG_VERSION"));
    format!("    imageRepository: {REPOSITORY}\n    imageTag: {tag}\n")
}

struct ControlPlane {
    nodes: Vec<Node>,
    /// The page's lines for the beginning of every shell.
    preamble: String,
    /// Shells that have left a command in the background.
    shells: Vec<Shell>,
    /// Each object as it was created, with its UID and `resourceVersion`.
    objects: Vec<Value>,
}

impl ControlPlane {
    /// Starts etcd as `kubeadm init` and `kubeadm join` do: the first member alone, and the others as learners.
    fn found(folder: &Path) -> Result<Self> {
        let network = loopback_network();
        fs::create_dir(folder.join("bin"))?;
        symlink(programs::kvd()?, folder.join("bin/etcd"))?;
        let nodes = (1..=3).map(|number| Node::new(folder, &network, number));
        let nodes = nodes.collect::<Result<_>>()?;
        let preamble = blocks("Preparing")?.remove(0);
        let mut plane = Self { nodes, preamble, shells: Vec::new(), objects: Vec::new() };
        plane.nodes[0].prepare_api_server()?;
        plane.nodes[0].write_manifest("")?;
        plane.run(&[0], "healthy")?;
        let mut members = "cp1=https://10.0.0.1:2380".to_owned();
        for number in 2..=3 {
            let url = format!("https://10.0.0.{number}:2380");
            let add = format!("kvctl member add cp{number} --learner --peer-urls={url}");
            plane.run(
                &[0],
                &format!("until kvctl member list | grep {url}; do {add} || sleep 1; done"),
            )?;
            members += &format!(",cp{number}={url}");
            plane.nodes[number - 1].write_manifest(&format!(
                "    extraArgs:\n    - {{name: initial-cluster, value: \"{members}\"}}\n    \
                 - {{name: initial-cluster-state, value: existing}}\n"
            ))?;
            let promote = "while id=$(kvctl member list | grep 'true$' | cut -d, -f1); do \
                           kvctl member promote $id || sleep 0.2; done";
            plane.run(&[0], promote)?;
        }
        plane.run(&[0, 1, 2], "healthy; start kube-apiserver.yaml <../../kube-apiserver.yaml")?;
        Ok(plane)
    }

    /// Runs the blocks of a section, each where its first line says.
    fn follow(&mut self, section: &str) -> Result<()> {
        for block in blocks(section)? {
            match block.lines().next().unwrap_or_default() {
                "# in every shell" => self.preamble += &block,
                // On a busy machine, `switch` may find `follow` too slow. It then changes nothing.
                "# on one node" if block.contains("migrate switch") => {
                    wait::ok("the switch succeeds", || self.run(&[0], &block))?;
                }
                "# on one node" => self.run(&[0], &block)?,
                "# on every node" => self.run(&[0, 1, 2], &block)?,
                "# on every node, one after the other" => {
                    (0..3).try_for_each(|node| self.run(&[node], &block))?;
                }
                other => bail!("{section}: a block begins with {other:?}"),
            }
            // Only `follow` can bring this write into the new cluster.
            if block.contains("kvctl migrate follow --to") {
                self.create()?;
            }
        }
        Ok(())
    }

    /// Runs a script on these nodes at once, while the kubelets work.
    fn run(&mut self, nodes: &[usize], script: &str) -> Result<()> {
        self.nodes.iter_mut().try_for_each(Node::reconcile)?;
        let whole = format!("{}{script}\n", self.preamble);
        let shells = nodes.iter().map(|node| self.nodes[*node].shell(&whole));
        let mut shells = shells.collect::<Result<Vec<_>>>()?;
        let ended = wait::until("the commands have succeeded", || {
            let statuses = shells.iter_mut().map(|shell| shell.0.try_wait());
            let statuses = statuses.collect::<Result<Vec<_>, _>>()?;
            ensure!(statuses.iter().flatten().all(|it| it.success()), "a command failed");
            self.nodes.iter_mut().try_for_each(Node::reconcile)?;
            Ok(statuses.iter().all(Option::is_some))
        });
        self.shells.extend(shells.into_iter().filter(|_| script.contains("nohup")));
        let reports = || self.nodes.iter().map(Node::report).collect::<String>();
        ended.with_context(|| format!("{script}\n{}", reports()))
    }

    /// Checks that all members run `program` and are one cluster with the same data, that the API server has every
    /// object unchanged, and that it can write.
    fn check(&mut self, program: &str) -> Result<()> {
        let is_kvd = |node: &Node| node.pods["etcd.yaml"].0.contains(REPOSITORY);
        ensure!(self.nodes.iter().all(|node| is_kvd(node) == (program == "kvd")));
        self.run(
            &[0],
            "healthy --cluster
             [ $(kvctl member list | grep -c 'started, cp., https://.*:2380, https://.*:2379, false') = 3 ]
             until [ $(kvctl endpoint hashkv --cluster | cut -d, -f2 | sort -u | wc -l) = 1 ]; do sleep 0.2; done",
        )?;
        self.create()?;
        // A single object is read from the store, and not from the API server's cache.
        let name =
            |it: &Value| format!("{}/{}", it["kind"], it["metadata"]["name"]).replace('"', "");
        let get = format!("get {}", self.objects.iter().map(name).collect::<Vec<_>>().join(" "));
        let found = wait::ok("the objects are read", || self.kubectl(&get))?;
        assert_eq!(found["items"].as_array(), Some(&self.objects), "with {program}");
        Ok(())
    }

    /// Creates a ConfigMap, a Secret, and an Event, whose key has a lease.
    fn create(&mut self) -> Result<()> {
        let name = format!("o{}", self.objects.len());
        let event = "involvedObject: {namespace: default}";
        for (kind, content) in [("ConfigMap", "data: {a: b}"), ("Secret", ""), ("Event", event)] {
            let object =
                format!("apiVersion: v1\nkind: {kind}\nmetadata: {{name: {name}}}\n{content}\n");
            fs::write(self.nodes[0].root.join("object.yaml"), object)?;
            let apply = "apply --server-side --validate=false -f object.yaml";
            let created = wait::ok("an object is created", || self.kubectl(apply));
            self.objects.push(created.with_context(|| self.nodes[0].report())?);
        }
        Ok(())
    }

    /// Returns the object or the list that kubectl prints.
    fn kubectl(&self, words: &str) -> Result<Value> {
        let node = &self.nodes[0];
        let output = programs::command(programs::find("kubectl")?)
            .current_dir(&node.root)
            .args([
                "--kubeconfig=out/super-admin.conf",
                "--cache-dir=cache",
                "--request-timeout=20s",
            ])
            .arg(node.here("--server=https://10.0.0.1:6443"))
            .args(words.split(' '))
            .arg("--output=json")
            .env("NO_PROXY", "*")
            .output()?;
        ensure!(output.status.success(), "kubectl {words}: {output:?}");
        Ok(serde_json::from_slice(&output.stdout)?)
    }
}

/// The `sh` blocks in a section of the page.
fn blocks(section: &str) -> Result<Vec<String>> {
    let page = fs::read_to_string(programs::workspace().join("server/docs/kubeadm.md"))?;
    let text = page.split("\n## ").find(|text| text.lines().next() == Some(section));
    let blocks = text.with_context(|| format!("no section {section}"))?.split("```sh\n").skip(1);
    Ok(blocks.filter_map(|rest| Some(rest.split_once("```")?.0.to_owned())).collect())
}

/// A shell whose commands end with it.
struct Shell(Child);

impl Drop for Shell {
    fn drop(&mut self) {
        let _ended = kill_process_group(Pid::from_child(&self.0), Signal::KILL);
        let _ended = self.0.wait();
    }
}

/// A control plane node.
pub(crate) struct Node {
    number: usize,
    /// The folder of all nodes.
    shared: PathBuf,
    root: PathBuf,
    network: String,
    /// For each file in `manifests`, its content and its process.
    pods: BTreeMap<String, (String, Member)>,
}

impl Node {
    /// Makes the certificates of the node's member. The first node also makes the CA.
    pub(crate) fn new(shared: &Path, network: &str, number: usize) -> Result<Self> {
        let (root, network) = (shared.join(format!("cp{number}")), network.to_owned());
        let node = Self { number, shared: shared.to_owned(), root, network, pods: BTreeMap::new() };
        for folder in ["etc/manifests", "etc/pki/etcd", "data", "out"] {
            fs::create_dir_all(node.root.join(folder))?;
        }
        if number == 1 {
            node.kubeadm("certs etcd-ca", "")?;
        } else {
            for file in ["etc/pki/etcd/ca.crt", "etc/pki/etcd/ca.key"] {
                fs::copy(shared.join("cp1").join(file), node.root.join(file))?;
            }
        }
        for certificate in ["etcd-server", "etcd-peer", "etcd-healthcheck-client"] {
            node.kubeadm(&format!("certs {certificate}"), "")?;
        }
        Ok(node)
    }

    /// Makes the remaining certificates, and the API server's manifest for all nodes.
    fn prepare_api_server(&self) -> Result<()> {
        let out = self.root.join("out");
        self.kubeadm("certs all", "")?;
        self.kubeadm(&format!("kubeconfig super-admin --kubeconfig-dir={}", out.display()), "")?;
        self.kubeadm("control-plane apiserver --dry-run", "")?;
        fs::copy(out.join("kube-apiserver.yaml"), self.shared.join("kube-apiserver.yaml"))?;
        Ok(())
    }

    /// Replaces the addresses and folders of a real node.
    pub(crate) fn here(&self, text: &str) -> String {
        let (root, network) = (self.root.display(), &self.network);
        text.replace("127.0.0.1:", &format!("{network}1{}:", self.number))
            .replace("10.0.0.", network)
            .replace("/etc/kubernetes", &format!("{root}/etc"))
            .replace("/var/lib/etcd", &format!("{root}/data"))
            .replace("/srv/", &format!("{}/", self.shared.display()))
    }

    /// Runs a phase of `kubeadm init`, with these further lines in `etcd.local`. kubeadm takes no loopback address for
    /// a node, so the certificates get the real addresses as further names.
    fn kubeadm(&self, phase: &str, local: &str) -> Result<()> {
        let Self { number, network, .. } = self;
        let (root, names) =
            (self.root.display(), format!("[{network}{number}, {network}1{number}]"));
        let config = format!(
            "apiVersion: kubeadm.k8s.io/v1beta4\nkind: InitConfiguration\n\
             localAPIEndpoint: {{advertiseAddress: 10.0.0.{number}}}\n\
             nodeRegistration: {{name: cp{number}, criSocket: \"unix://{root}/none\"}}\n---\n\
             apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\nkubernetesVersion: v1.34.3\n\
             certificatesDir: {root}/etc/pki\n\
             apiServer:\n  certSANs: {names}\n  extraArgs:\n  - {{name: bind-address, value: {network}{number}}}\n  \
             - {{name: endpoint-reconciler-type, value: none}}\n\
             etcd:\n  local:\n    serverCertSANs: {names}\n    peerCertSANs: {names}\n{local}"
        );
        fs::write(self.root.join("kubeadm.yaml"), config)?;
        let output = programs::command(programs::find("kubeadm")?)
            .current_dir(&self.root)
            .args(["init", "phase"])
            .args(phase.split(' '))
            .arg("--config=kubeadm.yaml")
            .env("KUBEADM_INIT_DRYRUN_DIR", self.root.join("out"))
            .output()?;
        ensure!(output.status.success(), "kubeadm {phase}: {output:?}");
        Ok(())
    }

    /// Lets kubeadm write the member's manifest, and returns its path.
    pub(crate) fn write_manifest(&self, local: &str) -> Result<PathBuf> {
        self.kubeadm("etcd local --dry-run", local)?;
        let manifest = fs::read_to_string(self.root.join("out/etcd.yaml"))?;
        let path = self.root.join("etc/manifests/etcd.yaml");
        fs::write(&path, self.here(&manifest))?;
        Ok(path)
    }

    /// Stops the pods whose manifests have changed or are gone, and starts those of new manifests.
    fn reconcile(&mut self) -> Result<()> {
        for name in ["etcd.yaml", "etcd-next.yaml", "kube-apiserver.yaml"] {
            let wanted = fs::read_to_string(self.root.join("etc/manifests").join(name)).ok();
            let wanted = wanted.filter(|_| self.number == 1 || name.starts_with("etcd"));
            if wanted.as_ref() == self.pods.get(name).map(|(manifest, _)| manifest) {
                continue;
            }
            // Dropping it kills the process, which is the harder case for the data.
            self.pods.remove(name);
            if let Some(manifest) = wanted {
                let process = self.start(name, &manifest)?;
                self.pods.insert(name.to_owned(), (manifest, process));
            }
        }
        Ok(())
    }

    fn start(&self, name: &str, manifest: &str) -> Result<Member> {
        let pod: Value = serde_saphyr::from_str(&self.here(manifest))?;
        let container = &pod["spec"]["containers"][0];
        let mut words: Vec<String> = serde_json::from_value(container["command"].clone())?;
        let is_kvd = container["image"].as_str().is_some_and(|it| it.starts_with(REPOSITORY));
        let program = match words.remove(0).as_str() {
            // kvd's image has this link.
            "etcd" if is_kvd => self.shared.join("bin/etcd"),
            "etcd" => ETCD.program("etcd")?,
            other => programs::find(other)?,
        };
        let (program, none) = (programs::command(program), String::new);
        let mut plan = Plan::new(program, name.to_owned(), self.root.clone(), none(), none());
        plan.arguments = words;
        let process = plan.start()?;
        if name.starts_with("etcd") && !is_kvd {
            // Otherwise etcd's initial check of the data waits 7 s for each member that is in the same check.
            process.wait_log("serving peer traffic")?;
        }
        Ok(process)
    }

    fn shell(&self, script: &str) -> Result<Shell> {
        // In a file, because `stop` must not find a flag in the shell's own command line.
        let file = self.root.join("script");
        fs::write(&file, self.here(script).replace("sleep 1;", "sleep 0.2;"))?;
        let tools = [programs::kvctl()?, ETCD.program("etcdutl")?];
        let folders = tools.iter().filter_map(|tool| tool.parent().map(Path::to_owned));
        let output = fs::File::create(self.root.join("output"))?;
        let mut shell = programs::command("bash");
        shell.args(["-euo", "pipefail"]).arg(file).env("PATH", programs::path_with(folders)?);
        shell.env("KVCTL_COMMAND_TIMEOUT", "30s").env("KVCTL_DIAL_TIMEOUT", "30s");
        shell.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
        Ok(Shell(shell.process_group(0).spawn()?))
    }

    /// The output of the last shell and of `follow`, and the end of each pod's log.
    fn report(&self) -> String {
        let read = |file| fs::read_to_string(self.root.join(file)).unwrap_or_default();
        let logs = self.pods.iter().map(|(name, (_, pod))| format!("{name}:\n{}\n", pod.tail()));
        let logs: String = logs.collect();
        format!("--- cp{}:\n{}{}{logs}", self.number, read("output"), read("etc/follow.log"))
    }
}
