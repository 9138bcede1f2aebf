//! A virtual address on an interface of this host, set by the programs `ip` and `arping`.

use std::net::Ipv4Addr;
use std::process::Command;

use anyhow::{Context, ensure};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

/// Messages that tell the neighbours of the new holder, one a second: each may be lost, and a neighbour that has just
/// heard of the old holder ignores the first.
const ANNOUNCEMENTS: &str = "3";

/// The address, and where it belongs.
#[derive(Clone, Debug)]
pub(super) struct Address {
    address: Ipv4Addr,
    interface: String,
}

impl Address {
    /// Finds the interface of the route to the address, unless one is given.
    pub(super) async fn find(address: Ipv4Addr, interface: Option<String>) -> anyhow::Result<Self> {
        let interface = match interface {
            Some(interface) => interface,
            None => {
                let text = address.to_string();
                // If this host has the address already, the route to it does not name the interface.
                let shown = run("ip", &["-o", "-4", "address", "show", "to", &text]).await?;
                let routes = run("ip", &["-o", "-4", "route", "get", &text]).await?;
                let found = shown.split_whitespace().nth(1).or_else(|| device(&routes));
                let found = found.with_context(|| format!("no interface leads to {address}"))?;
                found.to_owned()
            }
        };
        Ok(Self { address, interface })
    }

    pub(super) fn interface(&self) -> &str {
        &self.interface
    }

    /// Has this host answer for the address until then, at most.
    pub(super) async fn set(&self, until: Instant) -> anyhow::Result<()> {
        let seconds = until.saturating_duration_since(Instant::now()).as_secs().max(1).to_string();
        let lasting = ["valid_lft", &seconds, "preferred_lft", &seconds];
        let (address, interface) = (format!("{}/32", self.address), &self.interface);
        let set = ["address", "replace", &address, "dev", interface];
        run("ip", &[&set[..], &lasting[..]].concat()).await.map(drop)
    }

    /// Removes the address, if this host has it.
    pub(super) async fn remove(&self) {
        let address = format!("{}/32", self.address);
        let removed = run("ip", &["address", "del", &address, "dev", &self.interface]).await;
        if let Err(error) = removed {
            tracing::debug!(%error, "there was no address to remove");
        }
    }

    /// Tells the neighbours in the background that this host has the address.
    pub(super) fn announce(&self) {
        let Self { address, interface } = self.clone();
        tokio::spawn(async move {
            let address = address.to_string();
            let words = ["-U", "-c", ANNOUNCEMENTS, "-I", &interface, &address];
            if let Err(error) = run("arping", &words).await {
                tracing::warn!(%error, "other hosts may look for the address at its old holder for a while");
            }
        });
    }
}

/// The interface in the output of `ip route get`, if the address is in one of its networks.
fn device(route: &str) -> Option<&str> {
    let mut words = route.split_whitespace().take_while(|word| *word != "via");
    words.find(|word| *word == "dev").and_then(|_| words.next()).filter(|name| *name != "lo")
}

/// The output of a program that must succeed.
async fn run(program: &'static str, words: &[&str]) -> anyhow::Result<String> {
    let words: Vec<String> = words.iter().map(|&word| word.to_owned()).collect();
    let ended =
        spawn_blocking(move || Command::new(program).args(&words).output().map(|it| (it, words)));
    let (output, words) = ended.await?.with_context(|| format!("cannot run {program}"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} {}: {}", words.join(" "), said.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_names_its_interface() {
        let route = "10.0.0.20 dev eth0 src 10.0.0.1 uid 0 \\    cache";
        assert_eq!(device(route), Some("eth0"));
        assert_eq!(device("local 10.0.0.20 dev lo src 10.0.0.20"), None);
        assert_eq!(device("10.9.0.20 via 10.0.0.254 dev eth0 src 10.0.0.1"), None);
    }
}
