//! Encryption of the ports for clients and of those for members.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use kvd_tls::{Allowed, ClientSettings, Clients, Identity, Protocol, ServerSettings, Source};

use super::args::Given;
use super::{Config, ConfigError, Scheme, Url, Warning};

/// TLS of the ports of one kind, and of the connections that this member makes to such ports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsConfig {
    /// How the ports identify themselves, and which clients they accept; `None` without a certificate.
    pub accepts: Option<ServerSettings>,
    /// How this member identifies itself to the other members, and which of them it accepts. `None` for the ports for
    /// clients, and if no flag concerns it.
    pub connects: Option<ClientSettings>,
    /// The certificate to make if its files are missing.
    pub self_signed: Option<SelfSigned>,
    /// Whether a client's certificate must be valid for the address that the client connects from.
    pub checks_origin: bool,
}

/// A certificate that a member makes for itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SelfSigned {
    /// Where certificate and key are kept.
    pub folder: PathBuf,
    /// Host names and addresses.
    pub names: Vec<String>,
    /// How many days it is valid.
    pub days: u32,
}

/// The names of the flags of one kind of port.
struct Names {
    certificate: &'static str,
    key: &'static str,
    client_certificate: &'static str,
    client_key: &'static str,
    demands_certificate: &'static str,
    authorities: &'static str,
    revoked: &'static str,
    common_names: &'static str,
    host_names: &'static str,
    automatic: &'static str,
    /// Folder of a certificate that the member makes for itself, as in etcd.
    folder: &'static str,
}

const CLIENTS: Names = Names {
    certificate: "cert-file",
    key: "key-file",
    client_certificate: "client-cert-file",
    client_key: "client-key-file",
    demands_certificate: "client-cert-auth",
    authorities: "trusted-ca-file",
    revoked: "client-crl-file",
    common_names: "client-cert-allowed-cn",
    host_names: "client-cert-allowed-hostname",
    automatic: "auto-tls",
    folder: "fixtures/client",
};

const PEERS: Names = Names {
    certificate: "peer-cert-file",
    key: "peer-key-file",
    client_certificate: "peer-client-cert-file",
    client_key: "peer-client-key-file",
    demands_certificate: "peer-client-cert-auth",
    authorities: "peer-trusted-ca-file",
    revoked: "peer-crl-file",
    common_names: "peer-cert-allowed-cn",
    host_names: "peer-cert-allowed-hostname",
    automatic: "peer-auto-tls",
    folder: "fixtures/peer",
};

/// Adds the settings for clients and for members to a configuration. The checks and their texts are etcd's.
pub(super) fn add(given: &Given, config: &mut Config) -> Result<(), ConfigError> {
    let warnings = &mut Vec::new();
    let suites = list(given, "cipher-suites");
    let suites: Vec<&str> = suites.iter().map(String::as_str).collect();
    let versions = (given.text("tls-min-version"), given.text("tls-max-version"));
    let (protocol, weak) = Protocol::parse(versions.0, versions.1, &suites)
        .map_err(|error| invalid(error.to_string()))?;
    let message = "cipher suites that are not secure are left out";
    warnings.extend(Warning::of_all(message, &weak));
    let served = |url: &&Url| url.is_encrypted();
    let (data_dir, listen_peer_urls) = (&config.data_dir, &config.listen_peer_urls);
    let clients = || config.listen_client_urls.iter().chain(&config.listen_client_http_urls);
    let own = of_ports(
        given,
        &CLIENTS,
        data_dir,
        &protocol,
        clients(),
        &config.advertise_client_urls,
        warnings,
    )?;
    let peers = of_ports(
        given,
        &PEERS,
        data_dir,
        &protocol,
        listen_peer_urls.iter(),
        &config.initial_advertise_peer_urls,
        warnings,
    )?;
    if own.accepts.is_none() {
        if let Some(url) = clients().find(served) {
            return Err(invalid(format!(
                "TLS key/cert (--cert-file, --key-file) must be provided for client url {url} with HTTPS scheme"
            )));
        }
        if config.listen_metrics_urls.iter().any(Url::is_encrypted) {
            return Err(invalid(
                "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url"
                    .to_owned(),
            ));
        }
    }
    if peers.accepts.is_none()
        && let Some(url) = listen_peer_urls.iter().find(served)
    {
        return Err(invalid(format!(
            "cannot listen on TLS for {}: KeyFile and CertFile are not presented (--peer-cert-file, --peer-key-file)",
            url.address()
        )));
    }
    let calls_with_own =
        peers.self_signed.is_some() && given.text(PEERS.client_certificate).is_empty();
    if calls_with_own
        && given.bool(PEERS.demands_certificate)
        && listen_peer_urls.iter().any(Url::is_encrypted)
    {
        return Err(invalid(
            "--peer-auto-tls with --peer-client-cert-auth cannot check any member, because no CA signs their \
             certificates: remove --peer-client-cert-auth, or give --peer-cert-file, --peer-key-file and \
             --peer-trusted-ca-file"
                .to_owned(),
        ));
    }
    let connects = connects(given, &PEERS, &peers, &protocol)?;
    let checks_origin = !given.bool("peer-skip-client-san-verification");
    config.client_tls = own;
    config.peer_tls = TlsConfig { connects, checks_origin, ..peers };
    config.warnings.append(warnings);
    Ok(())
}

/// The ports' side of the settings.
fn of_ports<'a>(
    given: &Given,
    names: &Names,
    data_dir: &Path,
    protocol: &Protocol,
    urls: impl Iterator<Item = &'a Url> + Clone,
    advertised: &[String],
    warnings: &mut Vec<Warning>,
) -> Result<TlsConfig, ConfigError> {
    let mut identity = pair(given, names.certificate, names.key)?;
    let mut self_signed = None;
    if given.bool(names.automatic) {
        if identity.is_some() {
            let message = "no certificate is made, because one is given";
            warnings.extend(Warning::of_all(message, &[format!("--{}", names.automatic)]));
        } else {
            let folder = data_dir.join(names.folder);
            identity = Some(Identity::files(folder.join("cert.pem"), folder.join("key.pem")));
            let names = hosts(urls.clone(), advertised);
            self_signed = Some(SelfSigned { folder, names, days: days(given)? });
        }
    }
    let plain = urls.filter(|url| !url.is_encrypted());
    let plain: Vec<String> = plain.map(ToString::to_string).collect();
    if identity.is_some() || given.bool(names.demands_certificate) {
        let message =
            "connections to these URLs are not encrypted, and clients there need no certificate";
        warnings.extend(Warning::of_all(message, &plain));
    }
    let clients = clients(given, names)?;
    if clients.is_none() {
        let message = "these flags have no effect, because clients need no certificate";
        let limits = [names.revoked, names.common_names, names.host_names];
        let given = limits.into_iter().filter(|flag| !given.text(flag).is_empty());
        let given: Vec<String> = given.map(|flag| format!("--{flag}")).collect();
        warnings.extend(Warning::of_all(message, &given));
    }
    let accepts =
        identity.map(|identity| ServerSettings { identity, clients, protocol: protocol.clone() });
    Ok(TlsConfig { accepts, self_signed, ..TlsConfig::default() })
}

/// How a member connects to the others.
fn connects(
    given: &Given,
    names: &Names,
    ports: &TlsConfig,
    protocol: &Protocol,
) -> Result<Option<ClientSettings>, ConfigError> {
    let own = ports.accepts.as_ref().map(|accepts| accepts.identity.clone());
    let identity = pair(given, names.client_certificate, names.client_key)?.or(own);
    let authorities = file(given, names.authorities);
    if identity.is_none() && authorities.is_none() {
        return Ok(None);
    }
    Ok(Some(ClientSettings {
        authorities,
        identity,
        server_name: None,
        allowed: allowed(given, names)?,
        // Members that sign their own certificates do not know each other's.
        skips_verification: ports.self_signed.is_some(),
        protocol: protocol.clone(),
    }))
}

/// Which certificates clients need. As in etcd, naming the authorities is enough to demand one.
fn clients(given: &Given, names: &Names) -> Result<Option<Clients>, ConfigError> {
    let authorities = file(given, names.authorities);
    if authorities.is_none() && !given.bool(names.demands_certificate) {
        return Ok(None);
    }
    let revoked = file(given, names.revoked);
    Ok(Some(Clients { authorities, revoked, allowed: allowed(given, names)? }))
}

fn allowed(given: &Given, names: &Names) -> Result<Allowed, ConfigError> {
    let common = list(given, names.common_names);
    let hosts = list(given, names.host_names);
    match (common.is_empty(), hosts.is_empty()) {
        (true, true) => Ok(Allowed::All),
        (false, true) => Ok(Allowed::CommonNames(common)),
        (true, false) => Ok(Allowed::HostNames(hosts)),
        (false, false) => Err(invalid(format!(
            "AllowedCNs and AllowedHostnames are mutually exclusive (cns={common:?}, hostnames={hosts:?})"
        ))),
    }
}

/// A certificate and its key: both or none.
fn pair(given: &Given, certificate: &str, key: &str) -> Result<Option<Identity>, ConfigError> {
    let paths = (given.text(certificate), given.text(key));
    match paths {
        ("", "") => Ok(None),
        (_, "") | ("", _) => Err(invalid(format!(
            "KeyFile and CertFile must both be present[key: {}, cert: {}] (--{key}, --{certificate})",
            paths.1, paths.0
        ))),
        (certificate, key) => Ok(Some(Identity::files(certificate, key))),
    }
}

fn file(given: &Given, flag: &str) -> Option<Source> {
    Some(given.text(flag)).filter(|path| !path.is_empty()).map(|path| Source::File(path.into()))
}

fn list(given: &Given, flag: &str) -> Vec<String> {
    let items = given.text(flag).split(',').map(str::trim);
    items.filter(|item| !item.is_empty()).map(str::to_owned).collect()
}

fn days(given: &Given) -> Result<u32, ConfigError> {
    match given.number::<u32>("self-signed-cert-validity")?.checked_mul(365) {
        Some(days) if days > 0 => Ok(days),
        _ => Err(invalid("--self-signed-cert-validity is a number of years from 1 on".to_owned())),
    }
}

/// The hosts in the URLs, and this host's own names.
fn hosts<'a>(urls: impl Iterator<Item = &'a Url>, advertised: &[String]) -> Vec<String> {
    let advertised = advertised.iter().filter_map(|url| Url::parse(url).ok());
    let over_tcp = |url: &Url| matches!(url.scheme, Scheme::Http | Scheme::Https);
    let named = urls.cloned().chain(advertised).filter(over_tcp).map(|url| url.host);
    let own = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
    // The wildcard address is none that clients connect to.
    let hosts = named.chain(own).filter(|host| host != "0.0.0.0" && host != "::");
    hosts.collect::<BTreeSet<_>>().into_iter().collect()
}

fn invalid(message: String) -> ConfigError {
    ConfigError::Invalid(message)
}
