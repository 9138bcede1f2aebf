//! URLs in etcd's flags: scheme, host and port only.

use std::fmt;
use std::net::{IpAddr, ToSocketAddrs as _};

use thiserror::Error;

/// A URL to listen on or to advertise.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Url {
    /// Transport.
    pub scheme: Scheme,
    /// Name or address; IPv6 without brackets. For Unix sockets, everything after `//`.
    pub host: String,
    /// Port; zero for Unix sockets.
    pub port: u16,
}

/// The transport that a URL names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scheme {
    /// Plain TCP.
    Http,
    /// TLS over TCP.
    Https,
    /// A Unix socket.
    Unix,
    /// TLS over a Unix socket.
    Unixs,
}

/// Why a URL is invalid, in etcd's words.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum UrlError {
    /// The scheme is missing or unknown.
    #[error("URL scheme must be http, https, unix, or unixs: {0}")]
    Scheme(String),
    /// The host or port is missing or malformed.
    #[error("URL address does not have the form \"host:port\": {0}")]
    Address(String),
    /// A path follows the port.
    #[error("URL must not contain a path: {0}")]
    Path(String),
    /// The list is empty.
    #[error("no valid URLs given")]
    Empty,
}

impl Url {
    /// Parses one URL.
    pub fn parse(text: &str) -> Result<Self, UrlError> {
        let text = text.trim();
        let scheme_error = || UrlError::Scheme(text.to_owned());
        let socket = || text.split_once(':').filter(|(scheme, _)| scheme.starts_with("unix"));
        let (scheme, rest) = text.split_once("://").or_else(socket).ok_or_else(scheme_error)?;
        let scheme = Scheme::parse(&scheme.to_ascii_lowercase()).ok_or_else(scheme_error)?;
        if matches!(scheme, Scheme::Unix | Scheme::Unixs) {
            return Ok(Self { scheme, host: rest.to_owned(), port: 0 });
        }
        // A login, a query and a fragment have no effect in etcd.
        let rest = rest.split(['?', '#']).next().unwrap_or_default();
        if let Some((_, path)) = rest.split_once('/')
            && !path.is_empty()
        {
            return Err(UrlError::Path(text.to_owned()));
        }
        let rest = rest.rsplit('@').next().unwrap_or_default();
        let address_error = || UrlError::Address(text.to_owned());
        let (host, port) = rest.trim_end_matches('/').rsplit_once(':').ok_or_else(address_error)?;
        let port = port.parse().map_err(|_not_a_port| address_error())?;
        let bracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        if bracketed.is_none() && host.contains(':') {
            return Err(address_error());
        }
        Ok(Self { scheme, host: bracketed.unwrap_or(host).to_owned(), port })
    }

    /// Whether a socket can be bound to it without asking a name server. As in etcd, members listen on addresses, not
    /// on names.
    #[must_use]
    pub fn is_bindable(&self) -> bool {
        matches!(self.scheme, Scheme::Unix | Scheme::Unixs)
            || self.host == "localhost"
            || self.host.parse::<IpAddr>().is_ok()
    }

    /// Whether connections are encrypted.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        matches!(self.scheme, Scheme::Https | Scheme::Unixs)
    }

    /// The address to bind. As in etcd, `localhost` means the IPv4 address; otherwise the order of the hosts file would
    /// decide. `0.0.0.0` means all IPv6 addresses, too.
    #[must_use]
    pub fn bound_host(&self) -> &str {
        match (self.scheme, self.host.as_str()) {
            (Scheme::Unix | Scheme::Unixs, path) => path,
            (_, "localhost") => "127.0.0.1",
            (_, "0.0.0.0") => "::",
            (_, host) => host,
        }
    }

    /// `host:port`, with brackets around IPv6 addresses; the path for a Unix socket.
    #[must_use]
    pub fn address(&self) -> String {
        if matches!(self.scheme, Scheme::Unix | Scheme::Unixs) {
            self.host.clone()
        } else if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }
}

impl Scheme {
    fn parse(text: &str) -> Option<Self> {
        match text {
            "http" => Some(Self::Http),
            "https" => Some(Self::Https),
            "unix" => Some(Self::Unix),
            "unixs" => Some(Self::Unixs),
            _ => None,
        }
    }
}

impl fmt::Display for Scheme {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Http => "http",
            Self::Https => "https",
            Self::Unix => "unix",
            Self::Unixs => "unixs",
        })
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.scheme {
            Scheme::Http | Scheme::Https => write!(f, "{}://{}", self.scheme, self.address()),
            Scheme::Unix | Scheme::Unixs => write!(f, "{}://{}", self.scheme, self.host),
        }
    }
}

/// Parses URLs separated by commas, and sorts them as etcd does.
pub(crate) fn parse_list(text: &str) -> Result<Vec<Url>, UrlError> {
    if text.is_empty() {
        return Err(UrlError::Empty);
    }
    let mut urls = text.split(',').map(Url::parse).collect::<Result<Vec<_>, _>>()?;
    urls.sort_by_key(ToString::to_string);
    Ok(urls)
}

/// A URL with the address of its host in place of the name, if a name server knows it: two URLs that have the same lead to
/// the same place. It may take seconds. Of several addresses the lowest IPv4 one counts, so that the order does not matter.
pub fn with_address(url: &str) -> String {
    let Ok(mut parsed) = Url::parse(url) else { return url.to_owned() };
    let addresses = (parsed.host.as_str(), parsed.port).to_socket_addrs();
    let addresses = addresses.into_iter().flatten().map(|address| address.ip().to_canonical());
    match addresses.min_by_key(|address| (address.is_ipv6(), *address)) {
        Some(address) => {
            parsed.host = address.to_string();
            parsed.to_string()
        }
        None => url.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_scheme_host_and_port() {
        let url = Url::parse("http://[::1]:2379").unwrap();
        assert_eq!((url.host.as_str(), url.port), ("::1", 2379));
        assert_eq!(url.to_string(), "http://[::1]:2379");
        assert!(url.is_bindable());
        assert!(!Url::parse("http://example.org:1").unwrap().is_bindable());
        assert_eq!(Url::parse("http://a:1/").unwrap().to_string(), "http://a:1");
        assert_eq!(Url::parse("HTTP://a:1").unwrap().to_string(), "http://a:1");
        let unix = Url::parse("unix://localhost:m0").unwrap();
        assert_eq!(unix.to_string(), "unix://localhost:m0");
    }

    #[test]
    fn what_is_no_url_is_named() {
        let error = |text| Url::parse(text).unwrap_err().to_string();
        assert_eq!(error("ftp://a:1"), "URL scheme must be http, https, unix, or unixs: ftp://a:1");
        assert_eq!(error("a:1"), "URL scheme must be http, https, unix, or unixs: a:1");
        let form = "URL address does not have the form \"host:port\": ";
        for bad in ["http://a", "http://a:b", "http://a:65536", "http://::1:1"] {
            assert_eq!(error(bad), format!("{form}{bad}"));
        }
        assert_eq!(error("http://a:1/x"), "URL must not contain a path: http://a:1/x");
        assert!(parse_list("").is_err());
    }
}
