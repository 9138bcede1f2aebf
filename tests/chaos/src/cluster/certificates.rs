//! The certificates of a run with mTLS.

use std::fs;
use std::path::Path;

use kvd_client::Tls;
use kvd_kit::cluster::Place;
use kvd_tls::issue::{Authority, Order};

/// The days on which they are valid. A member's clock may jump back by less than a day.
const DAYS: std::ops::Range<i32> = -2..400;

/// The flags with which kvctl uses the client's certificate in this folder.
pub(super) fn kvctl_flags(folder: &Path) -> Vec<String> {
    let files = [("cacert", "ca.crt"), ("cert", "client.crt"), ("key", "client.key")];
    files.map(|(flag, name)| format!("--{flag}={}", folder.join(name).display())).into()
}

/// Issues certificates for members and clients, and adds the members' flags. Returns how clients connect.
pub(super) fn issue(
    folder: &Path,
    places: &[Place],
    flags: &mut Vec<String>,
) -> anyhow::Result<Tls> {
    let authority = Authority::create("kvd-chaos", DAYS.end)?;
    let file = |name: &str| folder.join(name);
    fs::write(file("ca.crt"), &authority.own().certificate)?;
    // etcd compares a peer's source address with its certificate, and on loopback that address is 127.0.0.1.
    let addresses = places.iter().map(|place| place.address.to_string());
    let names = addresses.chain(["127.0.0.1".to_owned()]).collect();
    let client = Order {
        common_name: "client".to_owned(),
        for_client: true,
        days: DAYS,
        ..Order::default()
    };
    let member =
        Order { common_name: "member".to_owned(), names, for_server: true, ..client.clone() };
    authority.issue(&member)?.write(&file("member.crt"), &file("member.key"))?;
    authority.issue(&client)?.write(&file("client.crt"), &file("client.key"))?;
    for port in ["", "peer-"] {
        let files = [("cert", "member.crt"), ("key", "member.key"), ("trusted-ca", "ca.crt")];
        flags.extend(
            files.map(|(flag, name)| format!("--{port}{flag}-file={}", file(name).display())),
        );
        flags.push(format!("--{port}client-cert-auth"));
    }
    Ok(Tls::new().ca_file(file("ca.crt")).identity_files(file("client.crt"), file("client.key")))
}
