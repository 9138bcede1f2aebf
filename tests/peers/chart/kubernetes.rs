//! A real API server with its controllers, for Helm. No kubelet runs.

use std::fs;
use std::process::Command;

use anyhow::{Result, ensure};
use kvd_cluster::{Member, Plan};
use kvd_kit::cluster::{Cluster, Program, loopback_network};
use kvd_kit::{programs, running, wait};
use serde_json::{Value, json};
use tempfile::TempDir;

/// A release whose chart has no guards.
const RELEASED: &str = "a91b04f";

pub(super) const PODS: &str = "/api/v1/namespaces/default/pods";

/// A control plane without nodes.
pub(super) struct Kubernetes {
    processes: Vec<Member>,
    _store: Cluster,
    directory: TempDir,
    url: String,
}

impl Kubernetes {
    pub(super) fn start() -> Result<Self> {
        let store = Cluster::start_in_memory(&Program::kvd()?, 1, &[])?;
        let (endpoint, address) = (store.endpoints().join(","), loopback_network() + "1");
        let (directory, url) = (tempfile::tempdir()?, format!("https://{address}:6443"));
        let mut this = Self { processes: Vec::new(), _store: store, directory, url };
        let directory = this.directory.path().to_owned();
        this.run(
            "openssl",
            &format!(
                "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=api \
                 -addext subjectAltName=IP:{address} -keyout api.key -out api.crt"
            ),
        )?;
        let file = |name: &str| directory.join(name).display().to_string();
        let (key, certificate, tokens) = (file("api.key"), file("api.crt"), file("tokens"));
        fs::write(&tokens, "secret,admin,admin,system:masters\n")?;
        let config = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "a",
            "clusters": [{"name": "a", "cluster": {"server": this.url, "certificate-authority": certificate}}],
            "users": [{"name": "a", "user": {"token": "secret"}}],
            "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a"}}],
        });
        fs::write(file("config"), config.to_string())?;

        let mut git = programs::command(programs::find("git")?);
        git.current_dir(programs::workspace()).args(["archive", "--prefix=released/", "--output"]);
        succeed(git.arg(file("released.tar")).arg(format!("{RELEASED}:server/packaging/helm")))?;
        this.run("tar", "-xf released.tar")?;
        let chart = programs::workspace().join("server/packaging/helm");
        std::os::unix::fs::symlink(chart, file("chart"))?;

        this.spawn(
            "kube-apiserver",
            &format!(
                "--etcd-servers={endpoint} --bind-address={address} --advertise-address={address} \
                 --endpoint-reconciler-type=none --tls-cert-file={certificate} --tls-private-key-file={key} \
                 --service-account-issuer=api --service-account-key-file={certificate} \
                 --service-account-signing-key-file={key} --service-cluster-ip-range=10.96.0.0/16 \
                 --authorization-mode=RBAC --token-auth-file={tokens} \
                 --disable-admission-plugins=ServiceAccount,TaintNodesByCondition"
            ),
        )?;
        this.processes[0].wait_log_for("Serving securely", wait::TIMEOUT)?;
        wait::ok("the API server is ready", || this.curl("/readyz", &[]))?;
        this.spawn(
            "kube-controller-manager",
            &format!(
                "--kubeconfig={} --controllers=statefulset,disruption,persistentvolume-binder --use-service-account-credentials \
                 --leader-elect=false --secure-port=0",
                file("config")
            ),
        )?;
        Ok(this)
    }

    pub(super) fn start_scheduler(&mut self) -> Result<()> {
        let config = self.directory.path().join("config");
        let flags =
            format!("--kubeconfig={} --leader-elect=false --secure-port=0", config.display());
        self.spawn("kube-scheduler", &flags)
    }

    pub(super) fn logs(&self) -> String {
        Vec::from_iter(self.processes.iter().map(Member::tail)).join("\n")
    }

    fn spawn(&mut self, name: &str, flags: &str) -> Result<()> {
        let (mut program, none) = (programs::command(programs::find(name)?), String::new);
        program.env("NO_PROXY", "*");
        let mut plan = Plan::new(program, name.to_owned(), none().into(), none(), none());
        plan.arguments = flags.split_whitespace().map(str::to_owned).collect();
        self.processes.push(plan.start()?);
        Ok(())
    }

    fn command(&self, name: &str) -> Result<Command> {
        let (mut command, home) = (programs::command(programs::find(name)?), self.directory.path());
        command.current_dir(home).env("HOME", home).env("KUBECONFIG", home.join("config"));
        command.env("no_proxy", "*").env("NO_PROXY", "*");
        Ok(command)
    }

    pub(super) fn run(&self, name: &str, line: &str) -> Result<String> {
        succeed(self.command(name)?.args(line.split_whitespace()))
    }

    /// For polling, because kubectl needs ten times the CPU time.
    pub(super) fn curl(&self, path: &str, flags: &[&str]) -> Result<String> {
        let mut curl = self.command("curl")?;
        curl.args(["-sS", "--fail-with-body", "--cacert", "api.crt", "--oauth2-bearer", "secret"]);
        succeed(curl.args(flags).arg(format!("{}{path}", self.url)))
    }

    pub(super) fn call(&self, path: &str, flags: &[&str]) -> Result<Value> {
        Ok(serde_json::from_str(&self.curl(path, flags)?)?)
    }
}

/// The standard output of a command that must succeed.
fn succeed(command: &mut Command) -> Result<String> {
    let output = running::output(command, b"")?;
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    ensure!(output.status.success(), "{command:?}: {stdout}{stderr}");
    Ok(stdout.into_owned())
}
