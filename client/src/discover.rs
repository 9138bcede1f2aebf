//! Looks up endpoints in DNS.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use hickory_resolver::TokioResolver;
use hickory_resolver::config::{ConnectionConfig, NameServerConfig, ResolverConfig};
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::RData;

use crate::balance::{Address, Place};
use crate::error::Error;
use crate::options::{Discovery, Options};
#[cfg(feature = "tls")]
use crate::tls::Tls;

/// Limit on endpoints. Clusters have fewer members, and more addresses of one name would not help.
pub(crate) const ENDPOINTS_MAX: usize = 64;

impl Options {
    /// Looks up the endpoints once, and uses these from then on.
    pub async fn discovered(self) -> Result<Self, Error> {
        if self.discovery == Discovery::Fixed || self.discovery == Discovery::Members {
            return Ok(self);
        }
        let endpoints = first(&self).await?;
        Ok(Self { endpoints, discovery: Discovery::Fixed, ..expect_names(self) })
    }
}

/// The initial endpoints.
pub(crate) async fn first(options: &Options) -> Result<Vec<String>, Error> {
    match options.discovery {
        Discovery::Fixed | Discovery::Members => Ok(options.endpoints.clone()),
        Discovery::Addresses | Discovery::Service { .. } => in_dns(options).await,
    }
}

/// If a host name is replaced by its addresses, the servers' certificates must still have that name.
pub(crate) fn expect_names(options: Options) -> Options {
    #[cfg(feature = "tls")]
    if options.discovery == Discovery::Addresses
        && !options.tls.as_ref().is_some_and(Tls::has_server_name)
    {
        let parsed = options.endpoints.iter().map(|endpoint| Address::parse(endpoint, &options));
        let hosts: BTreeSet<String> =
            parsed.flatten().filter(|it| it.is_encrypted).map(|it| it.host().to_owned()).collect();
        if let Some(host) = hosts.first().filter(|_| hosts.len() == 1) {
            let tls = options.tls.clone().unwrap_or_default().server_name(host);
            return Options { tls: Some(tls), ..options };
        }
    }
    options
}

pub(crate) async fn in_dns(options: &Options) -> Result<Vec<String>, Error> {
    let resolver = resolver(options).map_err(|error| unresolved("the system", error))?;
    let mut found = BTreeSet::new();
    match &options.discovery {
        Discovery::Service { domain, name } => {
            let name = name.as_ref().map_or_else(String::new, |name| format!("-{name}"));
            let mut last = None;
            for (service, scheme) in [("etcd-client-ssl", "https"), ("etcd-client", "http")] {
                if scheme == "http" && options.discovers_encrypted_only {
                    continue;
                }
                let name = format!("_{service}{name}._tcp.{domain}");
                match resolver.srv_lookup(name.as_str()).await {
                    Ok(records) => found.extend(records.answers().iter().filter_map(|record| {
                        let RData::SRV(service) = &record.data else { return None };
                        let target = service.target.to_utf8();
                        let target = target.trim_end_matches('.');
                        Some(format!("{scheme}://{target}:{}", service.port))
                    })),
                    Err(error) => last = Some(unresolved(&name, error)),
                }
            }
            if found.is_empty()
                && let Some(error) = last
            {
                return Err(error);
            }
        }
        _ => {
            for endpoint in &options.endpoints {
                let address = Address::parse(endpoint, options)?;
                let Place::Host(host, port) = &address.place else {
                    found.insert(endpoint.clone());
                    continue;
                };
                let scheme = if address.is_encrypted { "https" } else { "http" };
                let addresses = resolver.lookup_ip(host.as_str()).await;
                let addresses = addresses.map_err(|error| unresolved(host, error))?;
                let path = &address.path;
                let endpoint = |ip| format!("{scheme}://{}{path}", SocketAddr::new(ip, *port));
                found.extend(addresses.iter().map(endpoint));
            }
        }
    }
    if found.is_empty() {
        return Err(Error::NoEndpoints);
    }
    Ok(found.into_iter().take(ENDPOINTS_MAX).collect())
}

fn resolver(options: &Options) -> Result<TokioResolver, hickory_resolver::net::NetError> {
    let Some(server) = options.name_server else {
        return TokioResolver::builder_tokio()?.build();
    };
    let [mut udp, mut tcp] = [ConnectionConfig::udp(), ConnectionConfig::tcp()];
    (udp.port, tcp.port) = (server.port(), server.port());
    let server = NameServerConfig::new(server.ip(), true, vec![udp, tcp]);
    let config = ResolverConfig::from_parts(None, vec![], vec![server]);
    TokioResolver::builder_with_config(config, TokioRuntimeProvider::default()).build()
}

fn unresolved(name: &str, error: impl ToString) -> Error {
    Error::InvalidEndpoint { endpoint: name.to_owned(), reason: error.to_string() }
}
