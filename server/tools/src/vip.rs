//! `kvd vip`: gives a virtual address to one of several hosts, by a record in the store itself.
//!
//! A host that cannot write to the store gives the address up, and so does one whose own service is not ready. Linux removes the
//! address when the record is no longer renewed, even if this program was killed or stopped.

mod address;
mod readiness;

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::ensure;
use kvd_client::concurrency::{KubeLeadership, KubeLease, KubeTimes};
use kvd_client::{Client, Options, Tls};
use kvd_net::shutdown::Shutdown;

use self::address::Address;
use self::readiness::Readiness;
use crate::{become_service, block_on, duration};

/// The shortest time after which another host may take over: Linux counts an address's remaining time in seconds.
const LEASE_MIN: Duration = Duration::from_secs(2);

/// Backoff after the member refused a request.
const BACKOFF: Duration = Duration::from_secs(1);

/// Gives a virtual IP address to one of the hosts on which this command runs.
///
/// Start it as root on each host that may hold the address. It needs the programs ip and arping.
#[derive(Debug, clap::Parser)]
#[command(name = "kvd vip")]
pub(crate) struct Flags {
    /// The IPv4 address
    #[arg(long)]
    address: Ipv4Addr,
    /// Its network interface; by default the one with the route to the address
    #[arg(long, value_name = "NAME")]
    interface: Option<String>,
    /// Addresses of the member on this host, or else of all members, separated by commas
    #[arg(long, default_value = "http://127.0.0.1:2379", value_delimiter = ',', action = clap::ArgAction::Set)]
    endpoints: Vec<String>,
    /// Hold the address only while this URL responds with success, such as an API server's /readyz; needs curl
    #[arg(long, value_name = "URL")]
    ready_url: Option<String>,
    /// Another host takes the address over if its holder is silent for this long
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = duration)]
    lease_duration: Duration,
    /// CA certificate, for endpoints with TLS
    #[arg(long, value_name = "FILE")]
    cacert: Option<String>,
    /// Client certificate, for endpoints with mTLS
    #[arg(long, value_name = "FILE", requires = "key")]
    cert: Option<String>,
    /// Private key of --cert
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<String>,
}

impl Flags {
    /// The options of the client that renews the record.
    fn client(&self) -> anyhow::Result<Options> {
        ensure!(
            self.lease_duration >= LEASE_MIN,
            "--lease-duration must be at least {LEASE_MIN:?}"
        );
        let endpoints = self.endpoints.iter().map(|endpoint| endpoint.trim());
        let mut options = Options::new(endpoints).request_timeout(self.lease_duration / 2);
        options.tls = self.cacert.as_ref().map(|file| Tls::new().ca_file(file));
        if let (Some(cert), Some(key)) = (&self.cert, &self.key) {
            options.tls = Some(options.tls.unwrap_or_default().identity_files(cert, key));
        }
        Ok(options)
    }
}

pub(crate) fn run(flags: &Flags) -> anyhow::Result<()> {
    let options = flags.client()?;
    block_on(hold(flags, options, &become_service()?))
}

/// Takes part in the election for the address until told to stop.
async fn hold(flags: &Flags, options: Options, shutdown: &Shutdown) -> anyhow::Result<()> {
    let interface = flags.interface.clone().filter(|name| !name.is_empty());
    let address = Address::find(flags.address, interface).await?;
    // An earlier process may have left it.
    address.remove().await;
    let client = Client::lazy(options)?;
    let times = KubeTimes {
        lease_duration: flags.lease_duration,
        renew_deadline: flags.lease_duration * 3 / 4,
        retry_period: flags.lease_duration / 8,
    };
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let identity = format!("{}_{:016x}", host.trim(), rand::random::<u64>());
    let lease = KubeLease::new(&client, format!("vip/{}", flags.address), identity, times)?;
    tracing::info!(address = %flags.address, interface = address.interface(), "waiting for the address");
    let service = Readiness(flags.ready_url.clone());
    loop {
        tokio::select! {
            ready = service.until_ready() => ready?,
            () = shutdown.begun() => return Ok(()),
        }
        let mut failed = std::pin::pin!(service.until_failed());
        let leadership = tokio::select! {
            leadership = lease.acquire() => leadership,
            () = &mut failed => continue,
            () = shutdown.begun() => return Ok(()),
        };
        let leadership = match leadership {
            Ok(leadership) => leadership,
            Err(error) => {
                tracing::warn!(%error, "the member does not let this host hold the address");
                tokio::time::sleep(BACKOFF).await;
                continue;
            }
        };
        tracing::info!(address = %flags.address, "this host holds the address");
        let held = keep(&address, &leadership, times.retry_period, shutdown, failed).await;
        address.remove().await;
        tracing::info!(address = %flags.address, "this host released the address");
        if let Err(error) = leadership.release().await {
            tracing::debug!(%error, "other hosts wait until the record is old");
        }
        held?;
        if shutdown.is_begun() {
            return Ok(());
        }
    }
}

/// Keeps the address on this host as long as it may hold it.
async fn keep(
    address: &Address,
    leadership: &KubeLeadership,
    pause: Duration,
    shutdown: &Shutdown,
    mut failed: impl Future<Output = ()> + Unpin,
) -> anyhow::Result<()> {
    address.set(leadership.held_until()).await?;
    address.announce();
    loop {
        tokio::select! {
            () = leadership.lost() => return Ok(()),
            () = &mut failed => return Ok(()),
            () = shutdown.begun() => return Ok(()),
            () = tokio::time::sleep(pause) => address.set(leadership.held_until()).await?,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse_line;

    #[test]
    fn flags_are_read() {
        let given = "--address=10.0.0.20 --interface eth1 --endpoints=a:1,b:2 --lease-duration=4s";
        let given: Flags = parse_line(given).unwrap();
        assert_eq!(given.address, Ipv4Addr::new(10, 0, 0, 20));
        assert_eq!((given.interface.as_deref(), given.lease_duration.as_secs()), (Some("eth1"), 4));
        assert_eq!(given.endpoints, ["a:1", "b:2"]);
        assert!(given.client().unwrap().tls.is_none());
        let encrypted = parse_line::<Flags>("--address=10.0.0.20 --cacert=ca --cert=c --key=k");
        assert!(encrypted.unwrap().client().unwrap().tls.is_some());
    }

    #[test]
    fn what_is_wrong_is_named() {
        let client = |line: &str| parse_line::<Flags>(line)?.client();
        let error = |line: &str| client(line).unwrap_err().to_string();
        assert!(error("").contains("not provided:\n  --address"));
        assert!(error("--address=fd00::1").contains("IPv4"));
        assert!(error("--address=10.0.0.20 --lease-duration=1s").contains("at least 2s"));
        assert!(error("--address=10.0.0.20 --cert=c").contains("--key"));
        assert!(error("--colour=red").contains("'--colour'"));
    }
}
