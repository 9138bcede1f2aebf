//! Where a member runs (on a Kubernetes control plane's host or on a separate one), and the networks that clients may
//! connect from.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use super::args::Given;
use super::{ConfigError, Scheme, Url};

/// Where a member runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topology {
    /// On a control plane's host, where the API server reaches it on the loopback address. If processors are short, the
    /// thread that serves clients yields to other processes; consensus does not.
    Stacked,
    /// On a separate host, for clients from the configured networks.
    External,
}

impl Topology {
    /// The value of `--topology`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Stacked => "stacked",
            Self::External => "external",
        }
    }
}

impl fmt::Display for Topology {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Topology {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let named = [Self::Stacked, Self::External].into_iter().find(|it| it.name() == text);
        named.ok_or_else(|| format!("{text:?} is neither stacked nor external"))
    }
}

/// A range of addresses with a common prefix, such as `10.0.0.0/8`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network {
    address: IpAddr,
    /// Length of the prefix in bits.
    prefix: u32,
}

impl Network {
    /// Parses `address/prefix`. An address alone is a network of one address.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (address, prefix) = match text.split_once('/') {
            Some((address, prefix)) => (address, Some(prefix.parse().ok()?)),
            None => (text, None),
        };
        let address: IpAddr = address.parse().ok()?;
        let bits = if address.is_ipv4() { 32 } else { 128 };
        let prefix = prefix.unwrap_or(bits);
        (prefix <= bits).then_some(Self { address, prefix })
    }

    /// Whether an address belongs to the network. IPv4 addresses mapped to IPv6 count as IPv4.
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        match (self.address, address.to_canonical()) {
            (IpAddr::V4(own), IpAddr::V4(other)) => {
                (own.to_bits() ^ other.to_bits()).leading_zeros() >= self.prefix
            }
            (IpAddr::V6(own), IpAddr::V6(other)) => {
                (own.to_bits() ^ other.to_bits()).leading_zeros() >= self.prefix
            }
            _ => false,
        }
    }
}

/// Reads `--topology`. For a stacked member, adds the loopback address to the URLs to listen on.
pub(super) fn read(given: &Given, listen: &mut Vec<Url>) -> Result<Option<Topology>, ConfigError> {
    let topology = match given.text("topology") {
        "" => return Ok(None),
        text => text
            .parse::<Topology>()
            .map_err(|error| ConfigError::Invalid(format!("--topology: {error}")))?,
    };
    let first_with = |scheme| listen.iter().find(|url| url.scheme == scheme);
    if topology == Topology::Stacked
        && let Some(first) = first_with(Scheme::Http).or(first_with(Scheme::Https))
    {
        let everywhere = ["localhost", "127.0.0.1", "0.0.0.0", "::"];
        let Url { scheme, port, .. } = *first;
        let has_loopback = |url: &Url| url.port == port && everywhere.contains(&url.host.as_str());
        if !listen.iter().any(has_loopback) {
            listen.push(Url { scheme, host: "127.0.0.1".to_owned(), port });
        }
    }
    if topology == Topology::External && given.text("client-networks").is_empty() {
        let message =
            "--topology=external needs --client-networks, the networks that clients connect from";
        return Err(ConfigError::Invalid(message.to_owned()));
    }
    Ok(Some(topology))
}

/// Reads `--client-networks`; an empty list allows any client.
pub(super) fn networks(given: &Given) -> Result<Vec<Network>, ConfigError> {
    let text = given.text("client-networks");
    let networks = text.split(',').map(str::trim).filter(|network| !network.is_empty());
    networks
        .map(|network| {
            Network::parse(network).ok_or_else(|| {
                let message =
                    format!("--client-networks: {network:?} is not a network, such as 10.0.0.0/8");
                ConfigError::Invalid(message)
            })
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_are_the_first_bits_of_addresses() {
        let network = |text| Network::parse(text).unwrap();
        let contains = |text, address: &str| network(text).contains(address.parse().unwrap());
        assert!(contains("10.1.0.0/16", "10.1.255.3") && !contains("10.1.0.0/16", "10.2.0.1"));
        assert!(contains("10.1.2.3", "10.1.2.3") && !contains("10.1.2.3", "10.1.2.2"));
        assert!(contains("0.0.0.0/0", "1.2.3.4") && !contains("0.0.0.0/0", "::1"));
        assert!(contains("fd00::/8", "fd12::1") && !contains("fd00::/8", "fe80::1"));
        assert!(contains("10.0.0.0/8", "::ffff:10.9.9.9"));
        for bad in ["", "10.0.0.0/33", "10.0.0/8", "a/8", "10.0.0.0/x"] {
            assert_eq!(Network::parse(bad), None, "{bad}");
        }
    }
}
