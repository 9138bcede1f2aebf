//! How clients reach a certain member through an address that all members share.

use super::args::Given;
use super::{ConfigError, Url};

/// Where a member's name stands in the shared address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SharedAddress {
    /// After the address of a proxy that ends the encryption: `/m/NAME`.
    Path,
    /// Before this domain and port.
    Subdomain(String),
}

/// Reads the flags.
pub(super) fn read(given: &Given) -> Result<Option<SharedAddress>, ConfigError> {
    parse(given.text("high-availability-mode"), given.text("shared-domain"))
        .map_err(ConfigError::Invalid)
}

fn parse(mode: &str, domain: &str) -> Result<Option<SharedAddress>, String> {
    match (mode, domain) {
        ("off", "") => Ok(None),
        ("path", "") => Ok(Some(SharedAddress::Path)),
        ("subdomain", _) => match Url::parse(&format!("https://{domain}")) {
            Ok(url) if url.host.ends_with(char::is_alphabetic) && !url.host.contains(':') => {
                Ok(Some(SharedAddress::Subdomain(url.address())))
            }
            _ => Err(format!(
                "--shared-domain={domain}: the mode subdomain needs a domain and a port, such as kv.example:2379"
            )),
        },
        ("off" | "path", _) => {
            Err("--shared-domain needs --high-availability-mode=subdomain".to_owned())
        }
        _ => Err(format!("--high-availability-mode={mode}: it is off, path or subdomain")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_mode_subdomain_has_a_domain() {
        let named = SharedAddress::Subdomain("kv.example:443".to_owned());
        assert_eq!(parse("subdomain", "kv.example:443"), Ok(Some(named)));
        for domain in ["", "kv.example", "10.0.0.1:443", "[fd00::a]:443", "https://kv.example:1"] {
            assert!(parse("subdomain", domain).is_err(), "{domain}");
        }
        assert!(parse("path", "kv.example:443").is_err() && parse("third", "").is_err());
    }
}
