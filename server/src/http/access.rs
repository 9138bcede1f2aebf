//! Access to the HTTP routes: accepted host names, and origins of web pages whose scripts may call this server.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ORIGIN, UPGRADE,
};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use kvd_net::request::host;

/// The values of `--cors` and `--host-whitelist`.
#[derive(Clone, Debug)]
pub struct Access {
    /// Allowed origins of web pages, or `*`.
    pub origins: Arc<BTreeSet<String>>,
    /// Accepted host names, or `*`. A page cannot forge the host of its requests, so this refuses foreign domain names
    /// that resolve to this server.
    pub hosts: Arc<BTreeSet<String>>,
}

impl Access {
    /// Parses lists separated by commas. Like `*`, an empty list allows all.
    #[must_use]
    pub fn new(origins: &str, hosts: &str) -> Self {
        let names = |text: &str| {
            let text = if text.is_empty() { "*" } else { text };
            Arc::new(text.split(',').map(|name| bare(name.trim()).to_owned()).collect())
        };
        Self { origins: names(origins), hosts: names(hosts) }
    }

    /// The value of `Access-Control-Allow-Origin`, if the answer has that header.
    fn origin(&self, headers: &HeaderMap) -> Option<HeaderValue> {
        if self.origins.contains("*") {
            return Some(HeaderValue::from_static("*"));
        }
        let origin = headers.get(ORIGIN)?;
        self.origins.contains(origin.to_str().ok()?).then(|| origin.clone())
    }

    pub(super) fn may_call(&self, host: &str) -> bool {
        let name = match host.rsplit_once(':') {
            Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
            _ => host,
        };
        self.hosts.contains("*") || self.hosts.contains(bare(name))
    }
}

/// Removes the brackets of an IPv6 address.
fn bare(host: &str) -> &str {
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

/// Whether a page of another origin sends a POST or opens a WebSocket. Browsers send both for any page, and at most
/// hide the answer from it.
fn is_of_a_strange_page(request: &Request, host: &str) -> bool {
    let headers = request.headers();
    let Some(origin) = headers.get(ORIGIN) else { return false };
    let own = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
    (request.method() == Method::POST || headers.contains_key(UPGRADE))
        && own.is_none_or(|(_scheme, server)| server != host)
}

/// Checks host and origin, answers OPTIONS, and adds the headers that let allowed pages read the answer.
pub(super) async fn control(
    State(access): State<Access>,
    request: Request,
    next: Next,
) -> Response {
    let host = host(&request);
    if !access.may_call(host) {
        let advice = format!(
            "host name {host:?} is not accepted: add it to --host-whitelist, \
             or use a name from that list\n"
        );
        return (StatusCode::MISDIRECTED_REQUEST, advice).into_response();
    }
    let origin = access.origin(request.headers());
    if origin.is_none() && is_of_a_strange_page(&request, host) {
        let advice = "pages of this origin may not call this server: add the origin to --cors\n";
        return (StatusCode::FORBIDDEN, advice).into_response();
    }
    let mut response = if request.method() == Method::OPTIONS {
        StatusCode::OK.into_response()
    } else {
        next.run(request).await
    };
    let headers = response.headers_mut();
    let methods = HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE");
    headers.insert(ACCESS_CONTROL_ALLOW_METHODS, methods);
    if let Some(origin) = origin {
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    }
    let allowed = HeaderValue::from_static("accept, content-type, authorization");
    headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, allowed);
    response
}
