//! Where an endpoint is, and whether the connection is encrypted.

use std::path::PathBuf;

use http::Uri;
use http::uri::{Authority, PathAndQuery};
use kvd_proto::proxy::MEMBER_PATH;

use crate::error::Error;
use crate::options::Options;

/// Where an endpoint is.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Place {
    /// Host name or address, without brackets, and port.
    Host(String, u16),
    /// A Unix socket.
    Socket(PathBuf),
}

/// The address of an endpoint. Two ways to write the same address are equal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Address {
    pub(crate) place: Place,
    pub(crate) is_encrypted: bool,
    /// The path by which a proxy knows the member, without a final slash; usually empty.
    pub(crate) path: String,
}

/// An endpoint in one spelling: a URL with the scheme `http`, `https`, `unix` or `unixs`. `has_tls` says whether an
/// endpoint without a scheme is encrypted. [`Options::endpoints`] lists the spellings.
pub fn endpoint_url(endpoint: &str, has_tls: bool) -> Result<String, Error> {
    let Address { place, is_encrypted, path } = Address::with_tls(endpoint, has_tls)?;
    let secure = if is_encrypted { "s" } else { "" };
    Ok(match place {
        Place::Host(host, port) => format!("http{secure}://{}{path}", authority(&host, port)),
        Place::Socket(socket) => format!("unix{secure}://{}", socket.display()),
    })
}

const MALFORMED: &str = "not a host and port";

impl Address {
    /// Parses an endpoint as the caller wrote it. Without a scheme, the connection is encrypted if the options have
    /// settings for that, as in etcd's client.
    pub(crate) fn parse(name: &str, options: &Options) -> Result<Self, Error> {
        Self::with_tls(name, options.has_tls())
    }

    fn with_tls(name: &str, has_tls: bool) -> Result<Self, Error> {
        Self::read(name, has_tls).map_err(|reason| Error::InvalidEndpoint {
            endpoint: name.to_owned(),
            reason: reason.to_owned(),
        })
    }

    fn read(name: &str, has_tls: bool) -> Result<Self, &'static str> {
        // `unix:2379` is a host with this name.
        if let Some((scheme @ ("unix" | "unixs"), socket)) = name.split_once(':')
            && socket.parse::<u16>().is_err()
        {
            let socket = socket.strip_prefix("//").unwrap_or(socket);
            if socket.is_empty() {
                return Err("not a path");
            }
            let (place, is_encrypted) =
                (Place::Socket(socket.into()), scheme == "unixs" || has_tls);
            return Ok(Self { place, is_encrypted, path: String::new() });
        }
        let (is_encrypted, is_url, rest) = match name.split_once("://") {
            None => (has_tls, false, name),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => (false, true, rest),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => (true, true, rest),
            Some(_) => return Err("unknown scheme"),
        };
        if is_encrypted && !cfg!(feature = "tls") {
            return Err("this client was built without TLS");
        }
        // etcd's client uses only the host and the port of a URL.
        let rest = rest.split(['?', '#']).next().unwrap_or(rest);
        let (address, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let path = match path.trim_end_matches('/') {
            member if path.starts_with(MEMBER_PATH) => {
                let is_named =
                    member.starts_with(MEMBER_PATH) && member.parse::<PathAndQuery>().is_ok();
                is_named.then_some(member).ok_or(MALFORMED)?
            }
            other if is_url || other.is_empty() => "",
            _ => return Err(MALFORMED),
        };
        let place =
            Place::of_host(address.rsplit('@').next().unwrap_or(address)).ok_or(MALFORMED)?;
        Ok(Self { place, is_encrypted, path: path.to_owned() })
    }

    /// The host as it is written in requests and expected in the server's certificate.
    pub(crate) fn host(&self) -> &str {
        match &self.place {
            Place::Host(host, _) => host.split_once('%').map_or(host, |(address, _zone)| address),
            Place::Socket(_) => "localhost",
        }
    }

    /// The URI that requests are sent to.
    pub(crate) fn uri(&self) -> Uri {
        let scheme = if self.is_encrypted { "https" } else { "http" };
        let authority = match &self.place {
            Place::Host(_, port) => authority(self.host(), *port),
            Place::Socket(_) => "localhost".to_owned(),
        };
        let uri = Uri::builder().scheme(scheme).authority(authority).path_and_query("/").build();
        uri.unwrap_or_default()
    }
}

impl Place {
    /// Reads `host:port` as Go's dialer does: without a host it is this machine, and the port may be a service's name.
    fn of_host(address: &str) -> Option<Self> {
        let (host, port) = address.rsplit_once(':')?;
        let host = match host.strip_prefix('[') {
            // A URL escapes the sign before the zone of an IPv6 address.
            Some(host) => host.strip_suffix(']')?.replacen("%25", "%", 1),
            None if host.is_empty() => "127.0.0.1".to_owned(),
            None if host.contains(':') => return None,
            None => host.to_owned(),
        };
        let by_name = || service(&std::fs::read_to_string("/etc/services").ok()?, port);
        let port = port.parse().ok().or_else(by_name)?;
        let is_valid = !host.is_empty() && authority(&host, port).parse::<Authority>().is_ok();
        is_valid.then_some(Self::Host(host, port))
    }
}

/// The TCP port of a service in the text of `/etc/services`.
fn service(services: &str, name: &str) -> Option<u16> {
    services.lines().find_map(|line| {
        let words: Vec<&str> = line.split('#').next()?.split_whitespace().collect();
        words.get(1)?.strip_suffix("/tcp")?.parse().ok().filter(|_| words.contains(&name))
    })
}

fn authority(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn takes_what_etcdctl_takes() {
        for (name, url) in [
            ("127.0.0.1:2379", "http://127.0.0.1:2379"),
            (":2379", "http://127.0.0.1:2379"),
            ("HTTPS://localhost:2379/", "https://localhost:2379"),
            ("http://user:secret@a:1/v3?b#c", "http://a:1"),
            ("[::1]:1", "http://[::1]:1"),
            ("http://[fe80::1%25lo]:1", "http://[fe80::1%lo]:1"),
            ("https://kv.example:443/m/a/", "https://kv.example:443/m/a"),
            ("unix:///run/kvd.sock", "unix:///run/kvd.sock"),
            ("unix:/run/kvd.sock", "unix:///run/kvd.sock"),
            ("unixs:localhost:2379", "unixs://localhost:2379"),
            ("unix:2379", "http://unix:2379"),
        ] {
            assert_eq!(endpoint_url(name, false).unwrap(), url);
        }
        assert_eq!(service("# a 1/tcp\na 2/udp\nb 3/tcp a # c", "a"), Some(3));
        for name in [
            "",
            "http://",
            "ftp://a:1",
            "a:b",
            "a",
            "a:1/x",
            "http://a:1/m/",
            "unix://",
            "a b:1",
            "::1",
            "[]:1",
        ] {
            assert!(Address::read(name, false).is_err(), "{name}");
        }
    }

    #[test]
    fn a_scheme_decides_and_otherwise_the_settings() {
        let is_encrypted = |name, has_tls| Address::read(name, has_tls).unwrap().is_encrypted;
        assert!(is_encrypted("a:1", true) && !is_encrypted("a:1", false));
        assert!(is_encrypted("https://a:1", false) && !is_encrypted("http://a:1", true));
        assert!(is_encrypted("unixs://a", false) && is_encrypted("unix://a", true));
        assert_eq!(Address::read("https://[::1]:1", true).unwrap().uri(), "https://[::1]:1/");
    }
}
