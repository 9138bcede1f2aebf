//! TLS of a process: makes acceptors and a connector from the configuration, and keeps them up to date with their files.

use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use kvd_config::{Config, SelfSigned, TlsConfig, Url};
use kvd_telemetry::metrics::TlsMeters;
use kvd_tls::issue::{Order, self_signed};
use kvd_tls::{Acceptor, Certificate, Connector, Expiry, Refreshed, Source, Warning, date, now};

use crate::shutdown::Shutdown;

/// Interval of the look whether files have changed.
const LOOK: Duration = Duration::from_secs(1);

/// From then on, each day has a warning that a certificate expires.
const EXPIRES_SOON: i64 = 30 * DAY;

/// A day in seconds, like the times of certificates.
const DAY: i64 = 24 * 60 * 60;

/// TLS of a member or of the gateway.
#[derive(Clone, Debug, Default)]
pub struct Encryption {
    /// For the ports for clients and metrics.
    pub clients: Option<Arc<Acceptor>>,
    /// For the ports for members.
    pub peers: Option<Arc<Acceptor>>,
    /// For connections to other members.
    pub connector: Option<Arc<Connector>>,
}

impl Encryption {
    /// Reads all files that the configuration names, if a URL needs them.
    pub fn open(config: &Config) -> anyhow::Result<Self> {
        let clients = [
            &config.listen_client_urls,
            &config.listen_client_http_urls,
            &config.listen_metrics_urls,
        ];
        let clients = acceptor(&config.client_tls, clients.into_iter().flatten())?;
        let peers = acceptor(&config.peer_tls, config.listen_peer_urls.iter())?;
        Ok(Self { clients, peers, connector: connector(config)? })
    }

    /// Looks at the files until the member stops. New connections then use what has changed.
    pub async fn keep_fresh(self, meters: TlsMeters, shutdown: Shutdown) {
        let mut warned = BTreeMap::new();
        while self.clients.is_some() || self.peers.is_some() || self.connector.is_some() {
            let looking = self.clone();
            let Ok(refreshed) = tokio::task::spawn_blocking(move || looking.refresh()).await else {
                return;
            };
            if refreshed.contains(&Refreshed::Replaced) {
                meters.reloaded(true);
                meters.forget_warnings(i64::MAX);
                tracing::info!("certificates have changed: new connections use them");
            }
            // Ports and connections may use the same files.
            let mut errors: Vec<String> = refreshed.into_iter().filter_map(failure).collect();
            errors.dedup();
            for error in errors {
                meters.reloaded(false);
                tracing::warn!(
                    error,
                    "certificates have changed, but cannot be used: the old ones stay in use"
                );
            }
            meters.forget_warnings(now() - DAY);
            self.warnings().for_each(|warning| warn_of(&warning, &meters));
            for expiry in self.expiries() {
                note(&expiry, &meters, &mut warned);
            }
            tokio::select! {
                () = shutdown.begun() => return,
                () = tokio::time::sleep(LOOK) => {}
            }
        }
    }

    fn refresh(&self) -> Vec<Refreshed> {
        let acceptors = self.clients.iter().chain(&self.peers).map(|one| one.refresh());
        acceptors.chain(self.connector.iter().map(|one| one.refresh())).collect()
    }

    fn expiries(&self) -> impl Iterator<Item = Expiry> {
        let acceptors = self.clients.iter().chain(&self.peers).flat_map(|one| one.expiries());
        acceptors.chain(self.connector.iter().flat_map(|one| one.expiries()))
    }

    fn warnings(&self) -> impl Iterator<Item = Warning> {
        let acceptors = self.clients.iter().chain(&self.peers).flat_map(|one| one.warnings());
        acceptors.chain(self.connector.iter().flat_map(|one| one.warnings()))
    }
}

/// Reports a weak certificate: in the log once, and in the metrics until it was not seen for a day.
pub(crate) fn warn_of(warning: &Warning, meters: &TlsMeters) {
    if meters.warns(&warning.owner, &warning.fault, now()) {
        tracing::warn!(warning = %warning, "a certificate should be replaced");
    }
}

fn failure(refreshed: Refreshed) -> Option<String> {
    match refreshed {
        Refreshed::Failed(error) => Some(error.to_string()),
        Refreshed::Unchanged | Refreshed::Replaced => None,
    }
}

/// Makes the connector for other members. Files that cannot be read matter only if a member's URL is encrypted.
fn connector(config: &Config) -> anyhow::Result<Option<Arc<Connector>>> {
    let Some(settings) = config.peer_tls.connects.clone() else { return Ok(None) };
    let others = config.initial_cluster.values().flatten();
    let mut urls = others.chain(&config.initial_advertise_peer_urls);
    let is_needed = urls.any(|url| Url::parse(url).is_ok_and(|url| url.is_encrypted()));
    match Connector::new(settings) {
        Ok(connector) => Ok(Some(Arc::new(connector))),
        Err(error) if is_needed => Err(error.into()),
        Err(error) => {
            tracing::info!(%error, "members with encrypted URLs could not be reached, but none is known");
            Ok(None)
        }
    }
}

/// Updates the metrics, and warns once a day if a certificate expires soon.
fn note(expiry: &Expiry, meters: &TlsMeters, warned: &mut BTreeMap<PathBuf, i64>) {
    let now = now();
    let left = expiry.not_after - now;
    let file = expiry.file.display().to_string();
    if left < EXPIRES_SOON {
        let last = warned.get(&expiry.file).copied();
        if last.is_none_or(|last| now - last >= DAY) {
            warned.insert(expiry.file.clone(), now);
            let expires = date(expiry.not_after);
            if left < 0 {
                tracing::error!(
                    file,
                    expires,
                    "a certificate has expired: connections are refused"
                );
            } else {
                tracing::warn!(
                    file,
                    expires,
                    "a certificate expires soon: replace the file, without a restart"
                );
            }
        }
    }
    meters.expires(file, left);
}

/// Makes the acceptor for the ports of one kind, if one of them is encrypted.
fn acceptor<'a>(
    tls: &TlsConfig,
    mut urls: impl Iterator<Item = &'a Url>,
) -> anyhow::Result<Option<Arc<Acceptor>>> {
    let Some(settings) = tls.accepts.clone().filter(|_| urls.any(Url::is_encrypted)) else {
        return Ok(None);
    };
    if let Some(own) = &tls.self_signed {
        make(own).with_context(|| format!("making a certificate in {}", own.folder.display()))?;
    }
    Ok(Some(Arc::new(Acceptor::new(settings)?)))
}

/// Makes a certificate, unless there is one that is valid for a while.
fn make(own: &SelfSigned) -> anyhow::Result<()> {
    let (certificate, key) = (own.folder.join("cert.pem"), own.folder.join("key.pem"));
    let known = Certificate::read(&Source::File(certificate.clone())).unwrap_or_default();
    let soon = now() + EXPIRES_SOON;
    let is_valid = |known: &Certificate| {
        let names = known.names();
        known.not_after > soon && own.names.iter().all(|name| names.contains(name))
    };
    if key.exists() && known.first().is_some_and(is_valid) {
        return Ok(());
    }
    let order = Order {
        common_name: "kvd".to_owned(),
        names: own.names.clone(),
        for_server: true,
        for_client: true,
        days: 0..i32::try_from(own.days).unwrap_or(i32::MAX),
        ..Order::default()
    };
    let issued = self_signed(&order)?;
    DirBuilder::new().recursive(true).mode(0o700).create(&own.folder)?;
    issued.write(&certificate, &key)?;
    tracing::info!(file = %certificate.display(), days = own.days, "generated a self-signed certificate for this member");
    Ok(())
}
