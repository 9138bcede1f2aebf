//! `kvd vip`: gives a virtual address to one of several hosts, by a record in the store itself.
//!
//! Each host asks only the member beside it, so a host whose member cannot write gives the address up. Linux removes the
//! address when the record is no longer renewed, even if this program was killed or stopped.

mod address;

use std::net::Ipv4Addr;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use kvd_client::concurrency::{KubeLeadership, KubeLease, KubeTimes};
use kvd_client::{Client, Options, Tls};
use kvd_config::parse_duration;
use kvd_member::shutdown::Shutdown;
use tokio::runtime;

use self::address::Address;
use super::{flag, log_to_stderr};
use crate::run::process;

const HELP: &str = "\
Gives a virtual address to one of the hosts on which this command runs.

Usage:
  kvd vip --address=10.0.0.20 [flags]

Start it as root on each host that runs a member. It needs the programs ip and arping.

Flags:
  --address=                          the IPv4 address
  --interface=                        its network interface; by default the one that leads to the address
  --endpoints=http://127.0.0.1:2379   addresses of the member on this host, separated by commas
  --lease-duration=2s                 another host takes over from a holder that was silent for this long
  --cacert= --cert= --key=            authorities, certificate and private key, for encrypted endpoints
";

/// The shortest time after which another host may take over: Linux counts an address's remaining time in seconds.
const LEASE_MIN: Duration = Duration::from_secs(2);

/// Pause after a member refused to answer.
const PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct Asked {
    address: Ipv4Addr,
    interface: Option<String>,
    endpoints: Vec<String>,
    lease: Duration,
    tls: Option<Tls>,
}

/// Runs the command line after `kvd vip`.
#[must_use]
#[expect(
    clippy::print_stderr,
    clippy::print_stdout,
    reason = "a program's last word, and its help"
)]
pub fn run(words: &[String]) -> ExitCode {
    if words.iter().any(|word| word == "-h" || word == "--help") {
        print!("{HELP}");
        return ExitCode::SUCCESS;
    }
    match parse(words).and_then(|asked| serve(&asked)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("kvd vip: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn parse(words: &[String]) -> anyhow::Result<Asked> {
    let (mut address, mut interface, mut lease) = (None, None, LEASE_MIN);
    let mut endpoints = vec!["http://127.0.0.1:2379".to_owned()];
    let (mut authorities, mut certificate, mut key) = (None, None, None);
    let mut words = words.iter();
    while let Some(word) = words.next() {
        let (name, value) = flag(word, &mut words);
        match name {
            "address" => {
                let parsed = value.parse();
                address =
                    Some(parsed.with_context(|| format!("--address: {value:?} is not IPv4"))?);
            }
            "interface" => interface = Some(value).filter(|name| !name.is_empty()),
            "endpoints" => endpoints = value.split(',').map(|it| it.trim().to_owned()).collect(),
            "lease-duration" => {
                let parsed = parse_duration(&value);
                lease = parsed
                    .with_context(|| format!("--lease-duration: {value:?} is not a duration"))?;
            }
            "cacert" => authorities = Some(value),
            "cert" => certificate = Some(value),
            "key" => key = Some(value),
            _ => bail!("unknown flag {word}; see kvd vip --help"),
        }
    }
    ensure!(lease >= LEASE_MIN, "--lease-duration must be at least {LEASE_MIN:?}");
    let tls = authorities.map(|file| Tls::new().ca_file(file));
    let tls = match (certificate, key) {
        (None, None) => tls,
        (Some(certificate), Some(key)) => {
            Some(tls.unwrap_or_default().identity_files(certificate, key))
        }
        _ => bail!("--cert and --key belong together"),
    };
    let address = address.context("--address is missing; see kvd vip --help")?;
    Ok(Asked { address, interface, endpoints, lease, tls })
}

fn serve(asked: &Asked) -> anyhow::Result<()> {
    log_to_stderr()?;
    let shutdown = Shutdown::new();
    process::stop_on_signals(shutdown.clone())?;
    runtime::Builder::new_current_thread().enable_all().build()?.block_on(hold(asked, &shutdown))
}

/// Takes part in the election for the address until told to stop.
async fn hold(asked: &Asked, shutdown: &Shutdown) -> anyhow::Result<()> {
    let address = Address::find(asked.address, asked.interface.clone()).await?;
    // An earlier process may have left it.
    address.remove().await;
    let mut options = Options::new(&asked.endpoints).request_timeout(asked.lease / 2);
    options.tls = asked.tls.clone();
    let client = Client::lazy(options)?;
    let times = KubeTimes {
        lease_duration: asked.lease,
        renew_deadline: asked.lease * 3 / 4,
        retry_period: asked.lease / 8,
    };
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let identity = format!("{}_{:016x}", host.trim(), rand::random::<u64>());
    let lease = KubeLease::new(&client, format!("vip/{}", asked.address), identity, times)?;
    tracing::info!(address = %asked.address, interface = address.interface(), "waiting for the address");
    loop {
        let leadership = tokio::select! {
            leadership = lease.acquire() => leadership,
            () = shutdown.begun() => return Ok(()),
        };
        let leadership = match leadership {
            Ok(leadership) => leadership,
            Err(error) => {
                tracing::warn!(%error, "the member does not let this host hold the address");
                tokio::time::sleep(PAUSE).await;
                continue;
            }
        };
        tracing::info!(address = %asked.address, "this host holds the address");
        let held = keep(&address, &leadership, times.retry_period, shutdown).await;
        address.remove().await;
        tracing::info!(address = %asked.address, "this host gave the address up");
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
) -> anyhow::Result<()> {
    address.set(leadership.held_until()).await?;
    address.announce();
    loop {
        tokio::select! {
            () = leadership.lost() => return Ok(()),
            () = shutdown.begun() => return Ok(()),
            () = tokio::time::sleep(pause) => address.set(leadership.held_until()).await?,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(line: &str) -> Result<Asked, String> {
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        parse(&words).map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn flags_are_read() {
        let given = "--address=10.0.0.20 --interface eth1 --endpoints=a:1,b:2 --lease-duration=4s";
        let given = asked(given).unwrap();
        assert_eq!(given.address, Ipv4Addr::new(10, 0, 0, 20));
        assert_eq!((given.interface.as_deref(), given.lease.as_secs()), (Some("eth1"), 4));
        assert_eq!(given.endpoints, ["a:1", "b:2"]);
        assert!(given.tls.is_none());
        let encrypted = asked("--address=10.0.0.20 --cacert=ca --cert=c --key=k").unwrap();
        assert!(encrypted.tls.is_some());
    }

    #[test]
    fn what_is_wrong_is_named() {
        let error = |line: &str| asked(line).unwrap_err();
        assert!(error("").contains("--address is missing"));
        assert!(error("--address=fd00::1").contains("IPv4"));
        assert!(error("--address=10.0.0.20 --lease-duration=1s").contains("at least 2s"));
        assert!(error("--address=10.0.0.20 --cert=c").contains("--key"));
        assert!(error("--colour=red").contains("--colour=red"));
    }
}
