//! Where members run: each has its own address on this machine, and a folder.

use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;

use parking_lot::Mutex;

/// Where a member runs.
#[derive(Clone, Debug)]
pub struct Place {
    /// The folder that contains the member's data directory.
    pub folder: PathBuf,
    /// The member's address.
    pub address: Ipv4Addr,
    /// The network namespace of this address, if it is not the test's own.
    pub network: Option<String>,
    /// Whether all its ports are encrypted.
    pub encrypted: bool,
}

impl Place {
    /// A place with an unused loopback address.
    pub fn new(folder: PathBuf) -> Self {
        Self { folder, address: loopback_address(), network: None, encrypted: false }
    }

    /// The URL at which the member serves clients.
    pub fn client_url(&self) -> String {
        format!("{}://{}:2379", self.scheme(), self.address)
    }

    /// The URL at which the member listens for its peers.
    pub fn peer_url(&self) -> String {
        format!("{}://{}:2380", self.scheme(), self.address)
    }

    fn scheme(&self) -> &'static str {
        if self.encrypted { "https" } else { "http" }
    }
}

/// An address that no other member uses, in any test process, for as long as this process lives.
pub fn loopback_address() -> Ipv4Addr {
    static NEXT: Mutex<Option<Ipv4Addr>> = Mutex::new(None);
    let mut next = NEXT.lock();
    let address = next.filter(|next| !matches!(next.octets(), [.., 255]));
    let address = address.unwrap_or_else(|| Ipv4Addr::from_bits(claim_network().to_bits() + 1));
    *next = Some(Ipv4Addr::from_bits(address.to_bits() + 1));
    address
}

/// The prefix of 254 addresses that only the caller uses, such as `127.1.2.`.
pub fn loopback_network() -> String {
    let [first, second, third, _] = claim_network().octets();
    format!("{first}.{second}.{third}.")
}

/// Claims a network `127.x.y.0/24` by listening at its first address until this process ends.
fn claim_network() -> Ipv4Addr {
    /// Below the range from which Linux takes the ports of outgoing connections.
    const PORT: u16 = 2378;
    static CLAIMS: Mutex<Vec<TcpListener>> = Mutex::new(Vec::new());
    // Other programs use addresses in 127.0.
    let networks =
        (1..255).flat_map(|high| (0..=255).map(move |low| Ipv4Addr::new(127, high, low, 0)));
    // Each process starts elsewhere, because the members of a process that just ended may still hold their ports.
    let skipped = std::process::id() as usize * 16 % 60_000;
    let claim = |network| Some((network, TcpListener::bind((network, PORT)).ok()?));
    let (network, claim) =
        networks.skip(skipped).find_map(claim).expect("a loopback network is free");
    CLAIMS.lock().push(claim);
    network
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn addresses_are_loopback_and_never_repeat() {
        let addresses: BTreeSet<Ipv4Addr> = (0..600).map(|_| loopback_address()).collect();
        assert_eq!(addresses.len(), 600);
        let network = loopback_network();
        for address in addresses {
            assert!(address.is_loopback() && !matches!(address.octets(), [.., 0 | 255]));
            assert!(!address.to_string().starts_with(&network));
        }
    }
}
