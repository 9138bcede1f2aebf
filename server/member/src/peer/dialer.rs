//! Opens connections to other members, encrypted if the member's URL says so.
//!
//! Resolving a name is no part of connecting: a look-up runs beside the connections, for as long as the resolver needs,
//! and the last good addresses stay in use meanwhile.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use futures_util::future::join_all;
use kvd_config::{Scheme, Url};
use kvd_net::listen::HandshakeThread;
use kvd_net::transport::{BoxIo, Net, connect_unix};
use kvd_tls::Connector;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::timing::Timing;

/// Opens connections to other members.
#[derive(Clone)]
pub struct Dialer {
    net: Arc<dyn Net>,
    tls: Option<Arc<Connector>>,
    thread: HandshakeThread,
    /// The limits for a member whose distance is unknown.
    pub(crate) timing: Timing,
    names: Arc<Mutex<BTreeMap<String, watch::Sender<Name>>>>,
}

/// The look-ups of a host name.
#[derive(Default)]
struct Name {
    /// The result of the last one that succeeded.
    addresses: Vec<IpAddr>,
    /// The error of the last one that failed.
    error: String,
    is_running: bool,
    is_slowness_logged: bool,
}

impl Dialer {
    /// `tls` encrypts connections to `https` and `unixs` URLs. Without it, these URLs cannot be reached.
    pub fn new(net: Arc<dyn Net>, tls: Option<Arc<Connector>>, timing: Timing) -> Self {
        Self { net, tls, thread: HandshakeThread::Same, timing, names: Arc::default() }
    }

    /// Has this thread compute the handshakes.
    #[must_use]
    pub fn with_handshakes_on(self, thread: HandshakeThread) -> Self {
        Self { thread, ..self }
    }

    /// Resolves the names in these URLs that have no address yet. Call it before a call with a time limit.
    pub async fn look_up(&self, urls: &[String]) {
        let urls = urls.iter().filter_map(|url| Url::parse(url).ok());
        let hosts = urls.filter(|url| matches!(url.scheme, Scheme::Http | Scheme::Https));
        let is_new = |url: &Url| self.name(&url.host).borrow().addresses.is_empty();
        join_all(hosts.filter(is_new).map(async |url| self.addresses(&url.host).await)).await;
    }

    /// Connects to the first URL that accepts.
    pub(super) async fn connect_any(&self, urls: &[String]) -> io::Result<BoxIo> {
        let mut last = None;
        for url in urls.iter().filter_map(|url| Url::parse(url).ok()) {
            match self.connect(&url).await {
                Ok(io) => return Ok(io),
                Err(error) => last = worse(last, error),
            }
        }
        Err(last.unwrap_or_else(|| io::Error::other("no usable peer URL")))
    }

    /// Connects to one URL.
    pub async fn connect(&self, url: &Url) -> io::Result<BoxIo> {
        let host = match url.scheme {
            Scheme::Http | Scheme::Unix => return self.open(url).await,
            Scheme::Https => &url.host,
            Scheme::Unixs => "localhost",
        };
        let Some(tls) = &self.tls else {
            let reason = format!(
                "{url} needs TLS, but this member has no settings for it: give --peer-trusted-ca-file, and \
                 --peer-cert-file with --peer-key-file"
            );
            return Err(io::Error::new(io::ErrorKind::Unsupported, reason));
        };
        let (tls, host, io) = (Arc::clone(tls), host.to_owned(), self.open(url).await?);
        Ok(Box::new(self.thread.run(async move { tls.connect(&host, io).await }).await??))
    }

    /// Opens a connection that is not encrypted yet. A host's system accepts it, however slow the member is, so a host
    /// that does not within an election timeout is switched off, or too far away.
    async fn open(&self, url: &Url) -> io::Result<BoxIo> {
        if matches!(url.scheme, Scheme::Unix | Scheme::Unixs) {
            return connect_unix(Path::new(&url.host)).await;
        }
        let (mut last, limit) = (None, self.timing.election);
        let silent = |_elapsed| {
            let cause = format!(
                "its host accepts none within {limit:?}; if a round trip takes that long, raise --election-timeout"
            );
            Err(io::Error::new(io::ErrorKind::TimedOut, cause))
        };
        for address in self.addresses(&url.host).await? {
            let connected = self.net.connect(SocketAddr::new(address, url.port));
            match timeout(limit, connected).await.unwrap_or_else(silent) {
                Ok(io) => return Ok(io),
                Err(error) => last = worse(last, error),
            }
        }
        Err(last.unwrap_or_else(|| io::Error::other("no address")))
    }

    /// The addresses of a host. It looks the name up again, but waits for that only briefly if it has addresses.
    async fn addresses(&self, host: &str) -> io::Result<Vec<IpAddr>> {
        if let Ok(address) = host.parse() {
            return Ok(vec![address]);
        }
        let name = self.name(host);
        if name.send_if_modified(|it| !std::mem::replace(&mut it.is_running, true)) {
            tokio::spawn(self.clone().resolve(host.to_owned(), name.clone()));
        }
        let mut changes = name.subscribe();
        let resolved = async { drop(changes.wait_for(|it| !it.is_running).await) };
        if name.borrow().addresses.is_empty() {
            resolved.await;
        } else {
            let _as_before = timeout(self.timing.retry(), resolved).await;
        }
        let name = name.borrow();
        match name.addresses.is_empty() {
            true => Err(io::Error::other(format!("{host} cannot be resolved: {}", name.error))),
            false => Ok(name.addresses.clone()),
        }
    }

    async fn resolve(self, host: String, name: watch::Sender<Name>) {
        let begun = Instant::now();
        let (found, took) = (self.net.resolve(host.clone()).await, begun.elapsed());
        name.send_modify(|name| {
            name.is_running = false;
            match found {
                Ok(addresses) => name.addresses = addresses,
                Err(error) => name.error = error.to_string(),
            }
            if took > self.timing.unready() && !std::mem::replace(&mut name.is_slowness_logged, true) {
                let ms = took.as_millis();
                tracing::warn!(host, ms, "slow look-up of a member's name: check the DNS servers; its last address stays in use");
            }
        });
    }

    fn name(&self, host: &str) -> watch::Sender<Name> {
        let mut names = self.names.lock();
        names.entry(host.to_owned()).or_default().clone()
    }

    /// See [`Net::place`].
    pub fn place(&self, url: &str) -> String {
        self.net.place(url)
    }
}

/// The error to report of two. A refusal means that the member's process is gone, so it counts only if all refuse.
fn worse(earlier: Option<io::Error>, error: io::Error) -> Option<io::Error> {
    earlier.filter(|it| it.kind() != io::ErrorKind::ConnectionRefused).or(Some(error))
}
