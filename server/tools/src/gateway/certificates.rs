//! The certificates of a gateway that terminates TLS.

use std::sync::Arc;

use anyhow::{Result, ensure};
use kvd_net::encryption::Encryption;
use kvd_tls::{
    Acceptor, Allowed, ClientSettings, Clients, Connector, Identity, Protocol, ServerSettings,
    Source,
};

use super::Mode;

// The files are strings, because clap refuses an empty path, and etcd's gateway accepts one in `--trusted-ca-file`.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Options of the mode path")]
pub(super) struct Certificates {
    /// Server certificate that clients see
    #[arg(long, value_name = "FILE", requires = "key_file")]
    cert_file: Option<String>,
    /// Private key of --cert-file
    #[arg(long, value_name = "FILE", requires = "cert_file")]
    key_file: Option<String>,
    /// Clients need a certificate that this CA signed (mTLS)
    #[arg(long, value_name = "FILE")]
    trusted_ca_file: Option<String>,
    /// Revocation list (CRL) of client certificates
    #[arg(long, value_name = "FILE", requires = "trusted_ca_file")]
    client_crl_file: Option<String>,
    /// CA that signed the members' certificates
    #[arg(long, value_name = "FILE")]
    cacert: Option<String>,
    /// Client certificate that members see; they need its name in --trusted-proxies
    #[arg(long, value_name = "FILE", requires = "key")]
    cert: Option<String>,
    /// Private key of --cert
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<String>,
}

impl Certificates {
    /// Refuses files that would do nothing or harm.
    pub(super) fn check(&self, mode: Mode) -> Result<()> {
        let Self { cert_file, trusted_ca_file, client_crl_file, cacert, cert, .. } = self;
        if mode != Mode::Path {
            // etcd's gateway has `--trusted-ca-file`, too, for discovery services, which kvd does not use.
            let files = [
                ("cacert", cacert),
                ("cert", cert),
                ("cert-file", cert_file),
                ("client-crl-file", client_crl_file),
            ];
            for (flag, file) in files {
                ensure!(file.is_none(), "--{flag} needs --high-availability-mode=path");
            }
            return Ok(());
        }
        ensure!(
            trusted_ca_file.is_none() || cert_file.is_some(),
            "--trusted-ca-file needs --cert-file"
        );
        // If the gateway showed its certificate to members for clients without one, anyone could enter.
        ensure!(cert.is_none() || trusted_ca_file.is_some(), "--cert needs --trusted-ca-file");
        Ok(())
    }

    /// Reads the files.
    pub(super) fn open(&self, members_encrypt: bool) -> Result<Encryption> {
        ensure!(
            members_encrypt || self.cacert.is_none() && self.cert.is_none(),
            "--cacert and --cert need --endpoints that begin with https://"
        );
        let file = |path: &Option<String>| path.as_ref().map(|path| Source::File(path.into()));
        let identity =
            |certificate, key| Some(Identity { certificate: file(certificate)?, key: file(key)? });
        let mut encryption = Encryption::default();
        if let Some(identity) = identity(&self.cert_file, &self.key_file) {
            let clients = file(&self.trusted_ca_file).map(|authorities| Clients {
                authorities: Some(authorities),
                revoked: file(&self.client_crl_file),
                allowed: Allowed::All,
            });
            let settings = ServerSettings { identity, clients, protocol: Protocol::default() };
            encryption.clients = Some(Arc::new(Acceptor::new(settings)?));
        }
        if members_encrypt {
            let settings = ClientSettings {
                authorities: file(&self.cacert),
                identity: identity(&self.cert, &self.key),
                ..ClientSettings::default()
            };
            encryption.connector = Some(Arc::new(Connector::new(settings)?));
        }
        Ok(encryption)
    }
}
