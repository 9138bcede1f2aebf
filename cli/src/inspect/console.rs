//! `console`: serves the console's pages on this host, and reads their data from the cluster with kvctl's identity.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::response::Redirect;
use axum::routing::get;
use clap::Args;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use kvd_client::proto::insight::AboutRequest;
use kvd_client::{Client, Error, EtcdError};
use kvd_console::{Api, Settings};
use ring::rand::{SecureRandom as _, SystemRandom};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::sleep;

use super::insight;
use crate::command::{DryRun, Needs, Run};
use crate::failure::Failure;
use crate::global::Global;
use crate::output::{self, Format, Outcome};
use crate::system::Signals;

/// Connections that are served at the same time. Further ones wait in the kernel's queue. A browser opens six.
const CONNECTIONS_MAX: usize = 128;
/// Time after which a connection without a request is closed.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// Backoff after a connection could not be accepted, as when no file descriptor is left.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Serve the web console of a cluster on this host
///
/// Prints a link, and serves the read-only pages until Ctrl-C. The members need not serve the console themselves, and
/// need no quorum. If a member fails, the pages use another one of --endpoints. etcd and older releases of kvd are not
/// supported.
///
/// The pages show what kvctl may read with its certificate and --user. Therefore it listens only on loopback, and shows
/// data only with the secret in the link, which is new at each start. If the cluster demands a login and kvctl has no
/// user, the page asks for one.
#[derive(Args)]
#[command(after_help = "\
Examples:
  kvctl console
  kvctl console --endpoints 10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379")]
pub(crate) struct Console {
    /// Loopback address and port of the pages; port 0 takes a free one
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:0")]
    listen: String,
}

impl Run for Console {
    const NEEDS: Needs = Needs::Nothing;
    const DRY_RUN: DryRun<Self> = DryRun::Refused;

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        global.printer.allow(&[Format::Simple])?;
        let address = loopback(&self.listen)?;
        let client = insight::client(global)?;
        global.explained(check(&client)).await?;
        let listener = TcpListener::bind(address).await;
        let listener = listener
            .map_err(|error| Failure::error(format!("cannot listen on {address}: {error}")))?;
        let key = random_key()?;
        let link = format!("http://{}/console/#key={key}\n", listener.local_addr()?);
        let settings = Settings { hosts: Vec::new(), key: Some(key) };
        let pages = kvd_console::router(Api::new(client.reading_channel()), settings);
        let pages = pages.route("/", get(|| async { Redirect::temporary("/console/") }));
        let mut signals = Signals::new()?;
        output::offer(global.called, link.as_bytes())?;
        tokio::select! {
            () = serve(listener, pages) => {}
            _ = signals.next() => {}
        }
        Ok(Outcome::printed(""))
    }
}

/// The value of `--listen`. No name is looked up, because it could resolve to any address.
fn loopback(text: &str) -> Result<SocketAddr, Failure> {
    let local = text.strip_prefix("localhost:").map(|port| format!("127.0.0.1:{port}"));
    match local.as_deref().unwrap_or(text).parse::<SocketAddr>() {
        Ok(address) if address.ip().is_loopback() => Ok(address),
        Ok(address) => Err(Failure::bad_args(format!(
            "--listen: {} is not a loopback address. The pages have kvctl's permissions and no encryption; to open them \
             on another host, forward the port with `ssh -L`",
            address.ip()
        ))),
        Err(_) => Err(Failure::bad_args(format!(
            "--listen: {text:?} is not a loopback address with a port, such as 127.0.0.1:8080"
        ))),
    }
}

/// Fails unless the cluster can supply the pages.
async fn check(client: &Client) -> Result<(), Failure> {
    match client.about(AboutRequest {}).await {
        // The page offers a login.
        Ok(_) | Err(Error::Etcd(EtcdError::UserEmpty | EtcdError::InvalidAuthToken)) => Ok(()),
        Err(error) => Err(insight::failure("the console", error)),
    }
}

/// The secret that keeps the other users of this host out.
fn random_key() -> Result<String, Failure> {
    let mut bytes = [0; 16];
    let drawn = SystemRandom::new().fill(&mut bytes);
    drawn.map_err(|_unspecified| Failure::error("the system has no random numbers"))?;
    Ok(format!("{:032x}", u128::from_be_bytes(bytes)))
}

/// Serves connections until it is dropped.
async fn serve(listener: TcpListener, pages: Router) {
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(IDLE_MAX);
    while let Ok(place) = Arc::clone(&places).acquire_owned().await {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        // Without it, live changes only arrive a little later.
        let _set = stream.set_nodelay(true);
        let pages = TowerToHyperService::new(pages.clone());
        let connection = http.serve_connection(TokioIo::new(stream), pages);
        tokio::spawn(async move {
            // The browser reports a broken connection.
            let _ended = connection.await;
            drop(place);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_addresses_are_accepted() {
        for good in ["127.0.0.1:0", "127.1.2.3:8080", "[::1]:1"] {
            assert_eq!(loopback(good).unwrap().to_string(), good);
        }
        assert_eq!(loopback("localhost:80").unwrap().to_string(), "127.0.0.1:80");
        let others =
            ["0.0.0.0:0", "[::]:0", "192.0.2.1:1", "localhost.example:1", ":80", "127.0.0.1", ""];
        for bad in others {
            assert!(loopback(bad).unwrap_err().text.contains("not a loopback address"), "{bad}");
        }
    }
}
