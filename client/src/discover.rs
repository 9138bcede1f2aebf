//! Looks up endpoints in DNS, or by asking the cluster for its members.
//!
//! If a lookup fails, the known endpoints stay: an old list is better than none.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use hickory_resolver::TokioResolver;
use hickory_resolver::config::{ConnectionConfig, NameServerConfig, ResolverConfig};
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::RData;
use kvd_proto::etcdserverpb::Member;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::sleep;

use crate::balance::{Address, Balance, Place};
use crate::client::Client;
use crate::error::Error;
use crate::options::{Discovery, Options};
#[cfg(feature = "tls")]
use crate::tls::Tls;

/// Pause before a failed lookup is repeated.
const RETRY: Duration = Duration::from_secs(1);
/// Limit on endpoints. Clusters have fewer members, and more addresses of one name would not help.
const ENDPOINTS_MAX: usize = 64;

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

/// Repeats the lookup for as long as the client exists.
pub(crate) fn keep_looking(balance: &Arc<Balance>, options: &Options) {
    if options.discovery != Discovery::Fixed {
        tokio::spawn(look(Arc::downgrade(balance), options.clone()));
    }
}

async fn look(balance: Weak<Balance>, options: Options) {
    let mut random: StdRng = rand::make_rng();
    let mut pause = Duration::ZERO;
    loop {
        sleep(pause).await;
        let Some(balance) = balance.upgrade() else { return };
        let found = match options.discovery {
            Discovery::Members => members(&balance, &options).await,
            _ => in_dns(&options).await,
        };
        let taken = found.and_then(|names| balance.replace(&names));
        if let Err(error) = &taken {
            tracing::warn!(%error, "no endpoints were found; keeping the old ones");
        }
        let period = if taken.is_ok() { options.discovery_interval } else { RETRY };
        // Random, so that clients that started together do not ask at the same time.
        pause = period.mul_f64(random.random_range(0.8..1.2));
    }
}

async fn in_dns(options: &Options) -> Result<Vec<String>, Error> {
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

/// The client addresses of the voting members. If no member answers, returns the configured endpoints.
async fn members(balance: &Arc<Balance>, options: &Options) -> Result<Vec<String>, Error> {
    let client = Client::of(Arc::clone(balance), options.clone());
    match client.member_list().await {
        Ok(list) => Ok(client_urls(list.members, options)),
        Err(Error::Unavailable { .. }) => Ok(options.endpoints.clone()),
        Err(error) => Err(error),
    }
}

fn client_urls(members: Vec<Member>, options: &Options) -> Vec<String> {
    let voters = members.into_iter().filter(|member| !member.is_learner);
    // One URL for each member: more would count a member twice.
    let urls = voters.filter_map(|member| {
        member.client_ur_ls.into_iter().find(|url| can_be_reached(url, options))
    });
    urls.take(ENDPOINTS_MAX).collect()
}

/// Whether the URL names a specific address, not the wildcard address.
fn can_be_reached(url: &str, options: &Options) -> bool {
    Address::parse(url, options).is_ok_and(|address| {
        address.host().parse::<IpAddr>().map_or(true, |address| !address.is_unspecified())
    })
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
