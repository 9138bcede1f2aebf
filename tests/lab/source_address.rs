//! Members on hosts with two addresses, of which their certificates name only the advertised one.

use anyhow::Result;
use kvd_kit::cluster::{Cluster, Place, Program, memory_folder};
use kvd_tests::pki::Pki;

use crate::network::Network;

#[test]
fn members_call_from_the_advertised_address_if_the_gate_says_so() -> Result<()> {
    let (network, folder) = (Network::new(2)?, memory_folder()?);
    let addresses = [network.add_address(0)?, network.add_address(1)?];
    let pki = Pki::new(&addresses)?;
    let places = addresses.into_iter().enumerate().map(|(at, address)| Place {
        folder: folder.path().to_owned(),
        address,
        network: Some(network.name(at)),
        encrypted: true,
    });
    let flags = [pki.flags(), vec!["--feature-gates=SetMemberLocalAddr=true".to_owned()]].concat();
    let mut cluster = Cluster::start_at(&Program::kvd()?, places.collect(), &flags)?;
    cluster.member(1).kill()?;
    cluster.member(1).arguments_mut().retain(|flag| !flag.starts_with("--feature-gates"));
    cluster.member(1).spawn()?;
    cluster.members()[0].wait_log(&format!("the connection comes from {}", Network::address(1)))
}
