//! Chooses how the peer port tells members from clients, and reports the choice.

mod members;

use std::sync::Arc;
use std::time::Duration;

use kvd_config::{Config, Url};
use kvd_core::ids::ClusterId;
use kvd_member::Dialer;
use kvd_member::peer_side::PeerSide;
use kvd_net::encryption::Encryption;
use kvd_telemetry::metrics::TlsMeters;
use kvd_tls::Allowed;

use self::members::{Members, PeerCheck, is_valid_at};

/// Interval of the report. Certificates and members change while the member runs.
const REPORT: Duration = Duration::from_secs(1);

/// Makes the check of the peer port, and starts its report.
pub(super) fn members(
    config: &Config,
    encryption: Encryption,
    peer_side: Arc<PeerSide>,
    dialer: Dialer,
    cluster_id: ClusterId,
    meters: TlsMeters,
) -> Arc<Members> {
    let is_encrypted = config.listen_peer_urls.iter().all(Url::is_encrypted);
    let (config, may_change) = (config.clone(), encryption.peers.is_some());
    let check = move || check(&config, &encryption);
    let members = Arc::new(Members::new(check, peer_side, dialer, cluster_id));
    let reported = Arc::clone(&members);
    tokio::spawn(async move {
        loop {
            let check = reported.refresh();
            meters.checks_peers_by(if is_encrypted { check } else { PeerCheck::Nothing }.name());
            if !may_change {
                return;
            }
            tokio::time::sleep(REPORT).await;
        }
    });
    members
}

/// This member's own certificate shows what it can demand from the others, because a cluster's members get theirs in
/// the same way.
fn check(config: &Config, encryption: &Encryption) -> PeerCheck {
    let (Some(port), Some(settings)) = (&encryption.peers, &config.peer_tls.accepts) else {
        return PeerCheck::Nothing;
    };
    let Some(callers) = &settings.clients else { return PeerCheck::Nothing };
    if callers.allowed != Allowed::All {
        return PeerCheck::Name;
    }
    if encryption.clients.as_ref().is_some_and(|clients| clients.is_separate_from(port)) {
        return PeerCheck::Authority;
    }
    let calling = config.peer_tls.connects.as_ref().and_then(|it| it.identity.as_ref());
    if calling == Some(&settings.identity) {
        return PeerCheck::Address { for_server: true };
    }
    // With `--peer-client-cert-file`, members connect with a certificate that no server needs.
    let own = encryption.connector.as_ref().and_then(|connector| connector.certificate());
    let urls = &config.initial_advertise_peer_urls;
    let own = own.filter(|own| urls.iter().any(|url| is_valid_at(own, url)));
    own.map_or(PeerCheck::Nothing, |own| PeerCheck::Address { for_server: own.for_server })
}
