//! The programs of a control plane on the hosts of a site, and a client with a kubeconfig.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use kvd_kit::{programs, wait};
use parking_lot::{Mutex, MutexGuard};

use crate::network::{CLIENTS, Network};
use crate::site::{Process, Site, shell};

/// `kubectl proxy` listens here, on the clients' host.
const PROXY: &str = "127.0.0.1:8001";
pub(crate) const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// How long the client waits for a response before it sends the next write.
const TIMEOUT: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(100);

/// Lets kubeadm make the certificates and a kubeconfig from the generated file. All hosts share them.
pub(crate) fn init(site: &Site) -> Result<()> {
    let (kubeadm, directory) = (programs::find("kubeadm")?, site.folder().join("kubernetes"));
    let (kubeadm, directory, address) =
        (kubeadm.display(), directory.display(), Network::address(0));
    let script = format!(
        "cat kubeadm.yaml - >whole.yaml <<END
kubernetesVersion: v1.34.3
certificatesDir: {directory}
encryptionAlgorithm: ECDSA-P256
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {{advertiseAddress: {address}}}
nodeRegistration: {{name: h0, criSocket: 'unix:///none'}}
END
        {kubeadm} init phase certs all --config=whole.yaml
        {kubeadm} init phase kubeconfig super-admin --config=whole.yaml --kubeconfig-dir={directory}"
    );
    site.run(0, &script).map(drop)
}

pub(crate) fn api_server(folder: &Path, place: usize) -> Result<Vec<String>> {
    let store = fs::read_to_string(folder.join("apiserver.flags"))?.replace('\n', " ");
    Ok(shell(&format!(
        "cd {}/kubernetes\nexec {} {store} --advertise-address={} --client-ca-file=ca.crt \
         --tls-cert-file=apiserver.crt --tls-private-key-file=apiserver.key --authorization-mode=RBAC \
         --service-account-issuer=api --service-account-key-file=sa.pub --service-account-signing-key-file=sa.key \
         --service-cluster-ip-range=10.96.0.0/12 2>>api{place}.log",
        folder.display(),
        programs::find("kube-apiserver")?.display(),
        Network::address(place),
    )))
}

/// A program that loses its lease ends, and is started again as the kubelet would do it.
pub(crate) fn controllers(folder: &Path, place: usize) -> Result<Vec<String>> {
    let mut script = format!("hostname h{place}\ncd {}/kubernetes\n", folder.display());
    for (name, own) in
        [("kube-controller-manager", "--controllers=namespace"), ("kube-scheduler", "")]
    {
        script += &format!(
            "while true; do {} {own} --kubeconfig=super-admin.conf --secure-port=0 --leader-elect-lease-duration=8s \
             --leader-elect-renew-deadline=6s --leader-elect-retry-period=1s || sleep 1; done &\n",
            programs::find(name)?.display()
        );
    }
    Ok(shell(&(script + "wait")))
}

/// Returns the body of a response to the clients' host.
pub(crate) fn get(site: &Site, path: &str) -> Result<serde_json::Value> {
    let body = site.run(CLIENTS, &format!("curl -sSf -m5 '{PROXY}{path}'"))?;
    Ok(serde_json::from_str(&body)?)
}

/// Creates one object after the other through `kubectl proxy`. So all writes share a connection that stays open, as those
/// of a kubelet or a controller do.
pub(crate) struct Writer {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<Result<()>>>,
    _proxy: Process,
}

#[derive(Default)]
struct Shared {
    is_stopped: AtomicBool,
    /// The name of each acknowledged object, and the time.
    acknowledged: Mutex<Vec<(String, Instant)>>,
}

impl Shared {
    fn acknowledged(&self) -> MutexGuard<'_, Vec<(String, Instant)>> {
        self.acknowledged.lock()
    }
}

impl Writer {
    pub(crate) fn start(site: &Site) -> Result<Self> {
        let (kubectl, folder) = (programs::find("kubectl")?, site.folder().display());
        let config = format!("--kubeconfig={folder}/kubernetes/super-admin.conf");
        let words = [kubectl.display().to_string(), config, "proxy".to_owned()];
        let (proxy, shared) = (Process::start(&site.network, CLIENTS, &words)?, Arc::default());
        let own: Arc<Shared> = Arc::clone(&shared);
        let thread = site.network.spawn(move || {
            for number in (0_u64..).take_while(|_| !own.is_stopped.load(Ordering::Relaxed)) {
                let name = format!("write-{number}");
                if create(&name).is_ok_and(|is_created| is_created) {
                    own.acknowledged().push((name, Instant::now()));
                }
                wait::let_pass(PAUSE);
            }
            Ok(())
        })?;
        Ok(Self { shared, thread: Some(thread), _proxy: proxy })
    }

    /// Waits until writes have succeeded without a gap for two seconds from now on.
    pub(crate) fn until_steady(&self) -> Result<()> {
        let (begin, span) = (Instant::now(), Duration::from_secs(2));
        wait::until("writes succeed", || {
            let since = begin.max(Instant::now().checked_sub(span).unwrap_or(begin));
            Ok(begin.elapsed() > span && self.gap(since) < TIMEOUT)
        })
    }

    /// The longest time without an acknowledged write since then.
    pub(crate) fn gap(&self, since: Instant) -> Duration {
        let times = self.shared.acknowledged();
        let times = times.iter().map(|(_, at)| *at).filter(|at| *at > since);
        let gaps = times.chain([Instant::now()]);
        gaps.scan(since, |last, at| Some(at - std::mem::replace(last, at)))
            .max()
            .unwrap_or_default()
    }

    /// Stops writing, and returns the names of all acknowledged objects. The proxy goes on.
    pub(crate) fn stop(&mut self) -> Result<Vec<String>> {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.join().map_err(|_| anyhow!("the writer panicked"))??;
        }
        Ok(self.shared.acknowledged().iter().map(|(name, _)| name.clone()).collect())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
    }
}

fn create(name: &str) -> std::io::Result<bool> {
    let body = format!(r#"{{"metadata":{{"name":"{name}"}}}}"#);
    let mut proxy = TcpStream::connect(PROXY)?;
    proxy.set_read_timeout(Some(TIMEOUT))?;
    let head =
        format!("POST {CONFIG_MAPS} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json");
    proxy
        .write_all(format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).as_bytes())?;
    let mut status = [0; 12];
    proxy.read_exact(&mut status)?;
    Ok(status.ends_with(b" 201"))
}
