//! The certificates of a gateway that ends the encryption.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Result, ensure};
use kvd_tls::{
    Acceptor, Allowed, ClientSettings, Clients, Connector, Identity, Protocol, ServerSettings,
    Source,
};

use crate::run::encryption::Encryption;

/// The flags that name files.
pub(super) const FLAGS: [&str; 7] =
    ["cert-file", "key-file", "trusted-ca-file", "client-crl-file", "cacert", "cert", "key"];

/// Flags, and the flags without which they would do nothing or harm. If the gateway showed its certificate to members
/// for clients without one, anyone could enter.
const NEEDS: [(&str, &str); 7] = [
    ("cert-file", "key-file"),
    ("key-file", "cert-file"),
    ("trusted-ca-file", "cert-file"),
    ("client-crl-file", "trusted-ca-file"),
    ("cert", "key"),
    ("key", "cert"),
    ("cert", "trusted-ca-file"),
];

/// The files, by their flags.
#[derive(Debug, Default)]
pub(super) struct Certificates(pub(super) BTreeMap<String, String>);

impl Certificates {
    /// Reads the files.
    pub(super) fn open(&self, members_encrypt: bool) -> Result<Encryption> {
        let file = |flag: &str| self.0.get(flag).map(|path| Source::File(path.into()));
        for (flag, needed) in NEEDS {
            ensure!(file(flag).is_none() || file(needed).is_some(), "--{flag} needs --{needed}");
        }
        ensure!(
            members_encrypt || file("cacert").or(file("cert")).is_none(),
            "--cacert and --cert need --endpoints that begin with https://"
        );
        let identity =
            |certificate, key| Some(Identity { certificate: file(certificate)?, key: file(key)? });
        let mut encryption = Encryption::default();
        if let Some(identity) = identity("cert-file", "key-file") {
            let clients = file("trusted-ca-file").map(|authorities| Clients {
                authorities: Some(authorities),
                revoked: file("client-crl-file"),
                allowed: Allowed::All,
            });
            let settings = ServerSettings { identity, clients, protocol: Protocol::default() };
            encryption.clients = Some(Arc::new(Acceptor::new(settings)?));
        }
        if members_encrypt {
            let (authorities, identity) = (file("cacert"), identity("cert", "key"));
            let settings = ClientSettings { authorities, identity, ..ClientSettings::default() };
            encryption.connector = Some(Arc::new(Connector::new(settings)?));
        }
        Ok(encryption)
    }
}
