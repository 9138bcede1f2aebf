//! The flags for encrypted connections, and for endpoints in DNS, which may have to be encrypted.

use std::io;

use clap::Args;
use kvd_client::{Discovery, Options, Tls, endpoint_url};
use kvd_config::parse_bool;
use kvd_tls::{ClientSettings, Connector, Encrypted, Identity, Source};
use tokio::net::TcpStream;

use crate::failure::Failure;

/// Command-line arguments.
#[derive(Args, Debug, Default)]
pub(crate) struct EncryptionArgs {
    /// File with the CA certificates that verify the members
    #[arg(long, global = true, value_name = "FILE")]
    cacert: Option<String>,
    /// File with this client's certificate, for mTLS
    #[arg(long, global = true, value_name = "FILE")]
    cert: Option<String>,
    /// File with the private key of this client's certificate
    #[arg(long = "key", id = "client-key", global = true, value_name = "FILE")]
    client_key: Option<String>,
    /// Accept any certificate of a member; only for tests
    #[arg(long, global = true, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    insecure_skip_tls_verify: Option<bool>,
    /// Connect without TLS if neither the address nor another flag asks for it [default: true]
    #[arg(long, global = true, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    insecure_transport: Option<bool>,
    /// Domain whose SRV records name the members
    #[arg(long, short = 'd', global = true, value_name = "DOMAIN")]
    discovery_srv: Option<String>,
    /// Suffix of the service name in these SRV records
    #[arg(long, global = true, value_name = "NAME")]
    discovery_srv_name: Option<String>,
    /// Use members from SRV records without TLS, too [default: true]
    #[arg(long, global = true, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    insecure_discovery: Option<bool>,
}

impl EncryptionArgs {
    /// The given flags, by name.
    pub(crate) fn settings(&self) -> [(&'static str, Option<String>); 8] {
        let is = |flag: Option<bool>| flag.map(|flag| flag.to_string());
        [
            ("cacert", self.cacert.clone()),
            ("cert", self.cert.clone()),
            ("key", self.client_key.clone()),
            ("insecure-skip-tls-verify", is(self.insecure_skip_tls_verify)),
            ("insecure-transport", is(self.insecure_transport)),
            ("discovery-srv", self.discovery_srv.clone()),
            ("discovery-srv-name", self.discovery_srv_name.clone()),
            ("insecure-discovery", is(self.insecure_discovery)),
        ]
    }

    /// Arguments that name only files.
    pub(crate) fn files(
        cacert: Option<String>,
        cert: Option<String>,
        client_key: Option<String>,
    ) -> Self {
        Self { cacert, cert, client_key, ..Self::default() }
    }
}

/// The settings for encryption and for endpoints in DNS.
#[derive(Debug)]
pub(crate) struct Encryption {
    /// For encrypted endpoints.
    pub(crate) settings: ClientSettings,
    /// Whether endpoints without a scheme are encrypted.
    pub(crate) is_default: bool,
    discovery: Option<Discovery>,
    encrypted_only: bool,
}

impl Encryption {
    /// `set` looks up environment variables.
    pub(crate) fn resolve(
        args: EncryptionArgs,
        set: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, Failure> {
        let path = |flag: Option<String>, name: &str| match flag {
            Some(path) if path.is_empty() => {
                let flag = name.to_ascii_lowercase();
                Err(Failure::bad_args(format!("empty string is passed to --{flag} option")))
            }
            Some(path) => Ok(Some(path)),
            None => Ok(set(name).filter(|path| !path.is_empty())),
        };
        let is = |flag: Option<bool>, name: &str, default: bool| {
            let given = flag.or_else(|| set(name).and_then(|value| parse_bool(&value)));
            given.unwrap_or(default)
        };
        let (cert, key) = (path(args.cert, "CERT")?, path(args.client_key, "KEY")?);
        let identity = match (cert, key) {
            (None, None) => None,
            (Some(cert), Some(key)) => Some(Identity::files(cert, key)),
            (cert, key) => {
                let (key, cert) = (key.unwrap_or_default(), cert.unwrap_or_default());
                return Err(Failure::bad_args(format!(
                    "KeyFile and CertFile must both be present[key: {key}, cert: {cert}]"
                )));
            }
        };
        let authorities = path(args.cacert, "CACERT")?.map(|path| Source::File(path.into()));
        let domain = args.discovery_srv.or_else(|| set("DISCOVERY_SRV"));
        let domain = domain.filter(|domain| !domain.is_empty());
        let name = args.discovery_srv_name.or_else(|| set("DISCOVERY_SRV_NAME"));
        let name = name.filter(|name| !name.is_empty());
        let encrypted_only = !is(args.insecure_discovery, "INSECURE_DISCOVERY", true);
        // As in etcdctl, records that cannot be trusted must lead to members with a certificate for the domain.
        let server_name = domain.clone().filter(|_| encrypted_only);
        let is_default = identity.is_some()
            || authorities.is_some()
            || server_name.is_some()
            || !is(args.insecure_transport, "INSECURE_TRANSPORT", true);
        let skips_verification =
            is(args.insecure_skip_tls_verify, "INSECURE_SKIP_TLS_VERIFY", false);
        let settings = ClientSettings {
            authorities,
            identity,
            server_name,
            skips_verification,
            ..ClientSettings::default()
        };
        let discovery = domain.map(|domain| Discovery::Service { domain, name });
        Ok(Self { settings, is_default, discovery, encrypted_only })
    }

    /// An endpoint as a URL whose scheme says whether it is encrypted; `None` if the endpoint is malformed.
    pub(crate) fn url(&self, endpoint: &str) -> Option<String> {
        endpoint_url(endpoint, self.is_default).ok()
    }

    /// Whether the connection to an endpoint is encrypted.
    pub(crate) fn covers(&self, endpoint: &str) -> bool {
        self.url(endpoint).is_some_and(|url| url.starts_with("https:") || url.starts_with("unixs:"))
    }

    /// Adds the settings to the client's options.
    pub(crate) fn apply(&self, mut options: Options) -> Options {
        if self.is_default || options.endpoints.iter().any(|endpoint| self.covers(endpoint)) {
            options = options.tls(self.tls());
        }
        if let Some(discovery) = &self.discovery {
            options = options.discovery(discovery.clone());
        }
        if self.encrypted_only { options.discover_encrypted_only() } else { options }
    }

    fn tls(&self) -> Tls {
        let path = |source: &Source| source.path().map(ToOwned::to_owned).unwrap_or_default();
        let settings = &self.settings;
        let mut tls = Tls::new();
        if let Some(authorities) = &settings.authorities {
            tls = tls.ca_file(path(authorities));
        }
        if let Some(own) = &settings.identity {
            tls = tls.identity_files(path(&own.certificate), path(&own.key));
        }
        if let Some(name) = &settings.server_name {
            tls = tls.server_name(name);
        }
        if settings.skips_verification { tls.insecure_skip_verify() } else { tls }
    }
}

/// Opens an encrypted connection to `host:port`. An error may hold a [`kvd_tls::Refusal`].
pub(crate) async fn connect(
    settings: ClientSettings,
    address: &str,
) -> io::Result<Encrypted<TcpStream>> {
    encrypt(settings, address, TcpStream::connect(address).await?).await
}

/// Encrypts a connection to `host:port`. An error may hold a [`kvd_tls::Refusal`].
pub(crate) async fn encrypt(
    settings: ClientSettings,
    address: &str,
    stream: TcpStream,
) -> io::Result<Encrypted<TcpStream>> {
    let connector = Connector::new(settings).map_err(io::Error::other)?;
    Ok(connector.connect(crate::connect::address::host(address), stream).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(set: &[(&str, &str)]) -> Result<Encryption, Failure> {
        let find = |name: &str| set.iter().find(|(known, _)| *known == name);
        Encryption::resolve(EncryptionArgs::default(), |name| {
            find(name).map(|(_, value)| (*value).to_owned())
        })
    }

    #[test]
    fn a_certificate_turns_encryption_on() {
        let options = |set: &[(&str, &str)], endpoint: &str| {
            resolve(set).unwrap().apply(Options::new([endpoint])).tls.is_some()
        };
        assert!(!options(&[], "a:1") && options(&[], "https://a:1"));
        assert!(options(&[("CACERT", "ca")], "a:1"));
        assert!(options(&[("INSECURE_TRANSPORT", "false")], "a:1"));
        assert!(!options(&[("INSECURE_SKIP_TLS_VERIFY", "true")], "a:1"), "as in etcdctl 3.5");
    }

    #[test]
    fn half_a_pair_is_refused() {
        let failure = resolve(&[("CERT", "c")]).unwrap_err();
        assert_eq!(failure.text, "KeyFile and CertFile must both be present[key: , cert: c]");
        let typed = EncryptionArgs { cacert: Some(String::new()), ..EncryptionArgs::default() };
        let failure = Encryption::resolve(typed, |_| None).unwrap_err();
        assert_eq!(failure.text, "empty string is passed to --cacert option");
    }

    #[test]
    fn a_domain_names_the_members() {
        let set = [("DISCOVERY_SRV", "kvd.test"), ("INSECURE_DISCOVERY", "false")];
        let found = resolve(&set).unwrap();
        assert_eq!(found.settings.server_name.as_deref(), Some("kvd.test"));
        let options = found.apply(Options::new(["a:1"]));
        assert!(options.discovers_encrypted_only);
        assert!(matches!(options.discovery, Discovery::Service { .. }));
    }
}
