//! Encryption between simulated members. All of them use one certificate.

use std::sync::{Arc, OnceLock};

use kvd_tls::issue::{Issued, Order, self_signed};
use kvd_tls::{
    Acceptor, Allowed, ClientSettings, Clients, Connector, Identity, Protocol, ServerSettings,
    Source,
};

use crate::net::NAMES;

/// What a member needs to accept others and to connect to them. Must be called in the simulation, whose randomness and
/// time then determine the certificate.
pub(crate) fn both_ends() -> (Arc<Acceptor>, Arc<Connector>) {
    static ISSUED: OnceLock<Issued> = OnceLock::new();
    let issued = ISSUED.get_or_init(|| {
        let order = Order {
            common_name: "simulated".to_owned(),
            names: NAMES.map(str::to_owned).to_vec(),
            for_server: true,
            for_client: true,
            days: 0..30,
            ..Order::default()
        };
        self_signed(&order).expect("all names are host names")
    });
    let text = |pem: &str| Source::Text(pem.as_bytes().into());
    let certificate = text(&issued.certificate);
    let identity = Identity { certificate: certificate.clone(), key: text(&issued.key) };
    let authorities = Some(certificate);
    let clients =
        Clients { authorities: authorities.clone(), revoked: None, allowed: Allowed::All };
    let acceptor = Acceptor::new(ServerSettings {
        identity: identity.clone(),
        clients: Some(clients),
        protocol: Protocol::default(),
    });
    let settings =
        ClientSettings { authorities, identity: Some(identity), ..ClientSettings::default() };
    let made = acceptor.and_then(|acceptor| Ok((acceptor, Connector::new(settings)?)));
    let (acceptor, connector) = made.expect("it was just made");
    (Arc::new(acceptor), Arc::new(connector))
}
