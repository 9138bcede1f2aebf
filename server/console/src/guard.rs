//! Keeps the pages of other sites away from the console.
//!
//! The console sets no cookie, because browsers send a host's cookies to all of its ports. The script keeps the viewer's
//! token in the tab's `sessionStorage`, which belongs to one origin, and sends it in a header.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use http::header::{HOST, ORIGIN};
use http::uri::Authority;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use ring::digest::{SHA256, digest};

/// The header with [`Settings::key`].
const KEY: &str = "kvd-console-key";

/// The headers of every response.
const HEADERS: [(&str, &str); 7] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         form-action 'self'; frame-ancestors 'none'; base-uri 'none'; require-trusted-types-for 'script'; \
         trusted-types 'none'",
    ),
    ("cross-origin-resource-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    // Addresses contain keys.
    ("referrer-policy", "same-origin"),
    ("cache-control", "no-store"),
    ("x-robots-tag", "noindex"),
];

/// Who may reach the console.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// The host names that are accepted besides `localhost` and IP addresses. Any other name may belong to a foreign site
    /// that resolves it to this server.
    pub hosts: Vec<String>,
    /// A secret without which no data is shown. A server that lends its own identity to viewers needs it.
    pub key: Option<String>,
}

impl Settings {
    /// Whether a request has the key, if one is needed.
    pub(crate) fn admits(&self, headers: &HeaderMap) -> bool {
        let given = headers.get(KEY).map_or(&[][..], HeaderValue::as_bytes);
        // The time that a comparison of hashes takes says nothing about the key.
        let hash = |bytes| digest(&SHA256, bytes);
        self.key.as_ref().is_none_or(|key| hash(key.as_bytes()).as_ref() == hash(given).as_ref())
    }

    fn refusal(&self, request: &Request) -> Option<(StatusCode, &'static str)> {
        let header = |name: &str| request.headers().get(name).map(HeaderValue::as_bytes);
        let host = authority(request);
        let Some(host) = host.filter(|host| self.is_own(host.host())) else {
            let advice = "the console does not answer under this host name: use an IP address, or add the name to \
                          the member's --host-whitelist\n";
            return Some((StatusCode::MISDIRECTED_REQUEST, advice));
        };
        let is_own_origin = |origin: &[u8]| {
            let server = origin.strip_prefix(b"http://").or(origin.strip_prefix(b"https://"));
            server.is_some_and(|server| server.eq_ignore_ascii_case(host.as_str().as_bytes()))
        };
        // Another site may link to the console, because it cannot read the window that opens.
        let is_link = request.method() == Method::GET
            && header("sec-fetch-mode") == Some(b"navigate")
            && header("sec-fetch-dest") == Some(b"document");
        let is_own_site = matches!(header("sec-fetch-site"), None | Some(b"same-origin" | b"none"));
        let is_allowed =
            header(ORIGIN.as_str()).is_none_or(is_own_origin) && (is_own_site || is_link);
        (!is_allowed)
            .then_some((StatusCode::FORBIDDEN, "only the console's own pages may call it\n"))
    }

    fn is_own(&self, host: &str) -> bool {
        is_local_name(host)
            || address(host).is_some()
            || self.hosts.iter().any(|name| name.eq_ignore_ascii_case(host))
    }
}

fn is_local_name(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost")
}

fn address(host: &str) -> Option<IpAddr> {
    host.trim_start_matches('[').trim_end_matches(']').parse().ok()
}

/// The host and port that a request names. In HTTP/2 they are part of the URI.
fn authority(request: &Request) -> Option<Authority> {
    let header = || Authority::try_from(request.headers().get(HOST)?.as_bytes()).ok();
    request.uri().authority().cloned().or_else(header)
}

/// Refuses foreign hosts and origins, and adds the headers that confine a page.
pub(crate) async fn check(
    State(settings): State<Arc<Settings>>,
    request: Request,
    next: Next,
) -> Response {
    let is_loopback =
        |host: &str| is_local_name(host) || address(host).is_some_and(|it| it.is_loopback());
    let is_secure = request.uri().scheme_str() == Some("https")
        || authority(&request).is_some_and(|it| is_loopback(it.host()));
    let mut response = match settings.refusal(&request) {
        Some(refusal) => refusal.into_response(),
        None => next.run(request).await,
    };
    // On other origins, browsers ignore this header and log an error.
    let opener = is_secure.then_some(("cross-origin-opener-policy", "same-origin"));
    for (name, value) in HEADERS.into_iter().chain(opener) {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;

    fn status(headers: &[(&str, &str)]) -> u16 {
        let request =
            headers.iter().fold(Request::builder(), |it, (name, value)| it.header(*name, *value));
        let settings = Settings { hosts: vec!["kvd.example".to_owned()], key: None };
        settings.refusal(&request.body(Body::empty()).unwrap()).map_or(200, |it| it.0.as_u16())
    }

    #[test]
    fn only_known_hosts_are_served() {
        for good in ["localhost:1", "127.0.0.1:1", "[::1]:1", "10.0.0.1", "KVD.example:1"] {
            assert_eq!(status(&[("host", good)]), 200, "{good}");
        }
        for bad in ["", "other.example", "localhost.other.example", "127.0.0.1.other.example:1"] {
            assert_eq!(status(&[("host", bad)]), 421, "{bad}");
        }
        assert_eq!(status(&[]), 421);
    }

    #[test]
    fn other_origins_may_only_link() {
        let from = |more: &[(&str, &str)]| status(&[&[("host", "localhost:1")], more].concat());
        assert_eq!(
            from(&[("origin", "http://localhost:1"), ("sec-fetch-site", "same-origin")]),
            200
        );
        for origin in ["http://localhost:2", "http://localhost:11", "null", ""] {
            assert_eq!(from(&[("origin", origin)]), 403, "{origin}");
        }
        let opens = |place| {
            from(&[
                ("sec-fetch-site", "same-site"),
                ("sec-fetch-mode", "navigate"),
                ("sec-fetch-dest", place),
            ])
        };
        assert_eq!((opens("document"), opens("iframe"), opens("object")), (200, 403, 403));
        assert_eq!(from(&[("sec-fetch-site", "cross-site"), ("sec-fetch-mode", "no-cors")]), 403);
    }

    #[test]
    fn a_key_must_be_whole() {
        let settings = Settings { hosts: Vec::new(), key: Some("abc".to_owned()) };
        let with = |key: &str| HeaderMap::from_iter([(KEY.parse().unwrap(), key.parse().unwrap())]);
        assert!(settings.admits(&with("abc")));
        assert!(!settings.admits(&with("ab")) && !settings.admits(&HeaderMap::new()));
    }
}
