//! Opens connections to other members, encrypted if the member's URL says so.

use std::io;
use std::path::Path;
use std::sync::Arc;

use kvd_config::{Scheme, Url};
use kvd_net::transport::{BoxIo, Net, connect_unix};
use kvd_tls::Connector;

/// Opens connections to other members.
#[derive(Clone)]
pub struct Dialer {
    net: Arc<dyn Net>,
    tls: Option<Arc<Connector>>,
}

impl Dialer {
    /// `tls` encrypts connections to `https` and `unixs` URLs. Without it, these URLs cannot be reached.
    pub fn new(net: Arc<dyn Net>, tls: Option<Arc<Connector>>) -> Self {
        Self { net, tls }
    }

    /// Connects to the first URL that accepts.
    pub(super) async fn connect_any(&self, urls: &[Url]) -> io::Result<BoxIo> {
        let mut last = nowhere();
        for url in urls {
            match self.connect(url).await {
                Ok(io) => return Ok(io),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// Whether a host behind one of the URLs accepts connections. The operating system does that, however slow the
    /// member is.
    pub(super) async fn knock_any(&self, urls: &[Url]) -> io::Result<()> {
        let mut last = nowhere();
        for url in urls {
            match self.open(url).await {
                Ok(_accepted) => return Ok(()),
                Err(error) => last = error,
            }
        }
        Err(last)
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
        Ok(Box::new(tls.connect(host, self.open(url).await?).await?))
    }

    /// Opens a connection that is not encrypted yet.
    async fn open(&self, url: &Url) -> io::Result<BoxIo> {
        match url.scheme {
            Scheme::Unix | Scheme::Unixs => connect_unix(Path::new(&url.host)).await,
            Scheme::Http | Scheme::Https => self.net.connect(url.host.clone(), url.port).await,
        }
    }

    /// See [`Net::place`].
    pub fn place(&self, url: &str) -> String {
        self.net.place(url)
    }
}

fn nowhere() -> io::Error {
    io::Error::new(io::ErrorKind::AddrNotAvailable, "no usable peer URL")
}
