//! Where an endpoint is, and whether the connection is encrypted.

use std::path::PathBuf;

use http::Uri;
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

impl Address {
    /// Parses an endpoint as the caller wrote it. Without a scheme, the connection is encrypted if the options have
    /// settings for that, as in etcd's client.
    pub(crate) fn parse(name: &str, options: &Options) -> Result<Self, Error> {
        Self::read(name, options.has_tls()).map_err(|reason| Error::InvalidEndpoint {
            endpoint: name.to_owned(),
            reason: reason.to_owned(),
        })
    }

    fn read(name: &str, has_tls: bool) -> Result<Self, &'static str> {
        let (is_encrypted, address) = match name.split_once("://") {
            None => (has_tls, name),
            Some(("http", address)) => (false, address),
            Some(("https", address)) => (true, address),
            Some((scheme @ ("unix" | "unixs"), path)) => {
                let place = Place::Socket(path.into());
                let is_encrypted = scheme == "unixs" || has_tls;
                return if path.is_empty() {
                    Err("not a path")
                } else {
                    Ok(Self { place, is_encrypted, path: String::new() })
                };
            }
            Some(_) => return Err("unknown scheme"),
        };
        if is_encrypted && !cfg!(feature = "tls") {
            return Err("this client was built without TLS");
        }
        let address = address.trim_end_matches('/');
        let uri: Uri = format!("http://{address}").parse().map_err(|_| "not a host and port")?;
        let path = uri.path().trim_end_matches('/').to_owned();
        if !path.is_empty() && !path.starts_with(MEMBER_PATH) {
            return Err("not a host and port");
        }
        let host = uri.host().filter(|host| !host.is_empty());
        let (Some(host), Some(port)) = (host, uri.port_u16()) else {
            return Err("not a host and port");
        };
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        Ok(Self { place: Place::Host(host, port), is_encrypted, path })
    }

    /// The host as it is written in requests and expected in the server's certificate.
    pub(crate) fn host(&self) -> &str {
        match &self.place {
            Place::Host(host, _) => host,
            Place::Socket(_) => "localhost",
        }
    }

    /// The URI that requests are sent to.
    pub(crate) fn uri(&self) -> Uri {
        let scheme = if self.is_encrypted { "https" } else { "http" };
        let authority = match &self.place {
            Place::Host(host, port) if host.contains(':') => format!("[{host}]:{port}"),
            Place::Host(host, port) => format!("{host}:{port}"),
            Place::Socket(_) => "localhost".to_owned(),
        };
        let uri = Uri::builder().scheme(scheme).authority(authority).path_and_query("/").build();
        uri.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn takes_what_etcdctl_takes() {
        for name in [
            "127.0.0.1:2379",
            "http://127.0.0.1:2379",
            "https://localhost:2379/",
            "[::1]:1",
            "https://kv.example:443/m/a",
            "unix:///run/kvd.sock",
        ] {
            assert!(Address::read(name, false).is_ok(), "{name}");
        }
        for name in ["", "http://", "ftp://a:1", "a:b", "a", "a:1/x", "a:1/m/", "unix://", "a b"] {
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
