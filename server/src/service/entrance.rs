//! Gives each client the addresses of the members that work from where it is: their own, or those through an address
//! that all share.
//!
//! A request says by itself how it came. That needs no trust, because it only changes the answer to the same request.

use std::net::IpAddr;

use axum::extract::Request;
use http::HeaderValue;
use http::uri::Authority;
use kvd_config::{SharedAddress, Url};
use kvd_net::listen::Services;
use kvd_proto::etcdserverpb::Member;
use kvd_proto::proxy::{MEMBER_PATH, SCHEME};

/// Header of each answer with the member's name.
const MEMBER: &str = "kv-member";

/// How a request came.
#[derive(Clone, Debug)]
pub(crate) enum Entrance {
    /// Through the proxy with this URL.
    Proxy(String),
    /// To this host, which is a balancer unless it belongs to a member.
    Host { host: String, domain: String },
}

/// Notes the entrance of each request for the services, and names the member in each answer.
pub(crate) fn noted(services: Services, shared: Option<SharedAddress>, name: &str) -> Services {
    let Some(shared) = shared else { return services };
    let name = HeaderValue::from_bytes(name.as_bytes()).ok();
    Services::new(move |mut request| {
        if let Some(entrance) = Entrance::of(&request, &shared) {
            request.extensions_mut().insert(entrance);
        }
        let (answer, name) = (services.answer(request), name.clone());
        Box::pin(async move {
            let mut response = answer.await?;
            if let Some(name) = name {
                response.headers_mut().insert(MEMBER, name);
            }
            Ok(response)
        })
    })
}

impl Entrance {
    fn of(request: &Request, shared: &SharedAddress) -> Option<Self> {
        let address: Authority = kvd_net::request::host(request).parse().ok()?;
        Some(match shared {
            SharedAddress::Path => {
                let is_encrypted = request.headers().get(SCHEME)? == "https";
                let (scheme, port) = if is_encrypted { ("https", 443) } else { ("http", 80) };
                let port = address.port_u16().unwrap_or(port);
                Self::Proxy(format!("{scheme}://{}:{port}", address.host()))
            }
            SharedAddress::Subdomain(domain) => {
                let host = address.host().trim_matches(['[', ']']).to_owned();
                Self::Host { host, domain: domain.clone() }
            }
        })
    }

    /// Replaces the members' addresses by those that lead through this entrance.
    pub(super) fn address(&self, members: &mut [Member]) {
        if matches!(self, Self::Host { host, .. } if is_own(host, members)) {
            return;
        }
        for Member { name, client_ur_ls: urls, .. } in members {
            // It has not started yet.
            if urls.is_empty() {
                continue;
            }
            let is_encrypted = urls.iter().any(|url| url.starts_with("https"));
            *urls = vec![match self {
                Self::Proxy(proxy) => format!("{proxy}{MEMBER_PATH}{name}"),
                Self::Host { domain, .. } if is_encrypted => format!("https://{name}.{domain}"),
                Self::Host { domain, .. } => format!("http://{name}.{domain}"),
            }];
        }
    }
}

/// Whether a client that connects to this host reaches a member directly.
fn is_own(host: &str, members: &[Member]) -> bool {
    let mut urls = members.iter().flat_map(|member| &member.client_ur_ls);
    host == "localhost"
        || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
        || urls.any(|url| Url::parse(url).is_ok_and(|url| url.host.eq_ignore_ascii_case(host)))
}
