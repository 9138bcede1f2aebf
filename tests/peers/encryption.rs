//! A running cluster without encryption gets it, with certificates that OpenSSL made, while clients write.

use anyhow::{Result, ensure};
use kvd_client::proto::etcdserverpb::MemberUpdateRequest;
use kvd_kit::cluster::{Cluster, Place, Program};
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::load::{Load, Shape};
use kvd_tests::fault::steady;
use kvd_tests::pki::Pki;

/// Keys that the load writes.
const PREFIX: &str = "encrypted/";

/// Which kinds of URLs members listen on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ports {
    Plain,
    Both,
    Encrypted,
}

impl Ports {
    /// The URLs of a member; encrypted ports have other numbers.
    fn urls(self, address: &str, plain: u16, encrypted: u16) -> String {
        let (plain, encrypted) =
            (format!("http://{address}:{plain}"), format!("https://{address}:{encrypted}"));
        match self {
            Self::Plain => plain,
            Self::Both => format!("{plain},{encrypted}"),
            Self::Encrypted => encrypted,
        }
    }
}

/// Restarts each member in turn with these ports.
fn listen(cluster: &mut Cluster, addresses: &[String], pki: &Pki, ports: Ports) -> Result<()> {
    for (member, address) in addresses.iter().enumerate() {
        let arguments = cluster.member(member).arguments_mut();
        // If a flag is given twice, the last one counts.
        arguments.push(format!("--listen-peer-urls={}", ports.urls(address, 2380, 2480)));
        for flag in ["--listen-client-urls", "--advertise-client-urls"] {
            arguments.push(format!("{flag}={}", ports.urls(address, 2379, 2479)));
        }
        arguments.extend(pki.flags());
        ensure!(cluster.member(member).terminate()?.success(), "member {member}");
        cluster.member(member).restart()?;
    }
    Ok(())
}

/// Tells the cluster where its members are reached.
fn move_peers(caller: &Caller, addresses: &[String], ports: Ports) -> Result<()> {
    let members = caller.run(|client| async move { client.member_list().await })?.members;
    for member in members {
        let number: usize = member.name.trim_start_matches('m').parse()?;
        let peer_ur_ls = vec![ports.urls(&addresses[number], 2380, 2480)];
        let update = MemberUpdateRequest { id: member.id, peer_ur_ls };
        caller.run(|client| async move { client.member_update(update).await })?;
    }
    Ok(())
}

#[test]
fn a_running_cluster_is_encrypted_and_decrypted_without_a_stop() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let places: Vec<Place> = (0..3).map(|_| Place::new(folder.path().to_owned())).collect();
    let pki = Pki::new(&places.iter().map(|place| place.address).collect::<Vec<_>>())?;
    let addresses: Vec<String> = places.iter().map(|place| place.address.to_string()).collect();
    let mut cluster = Cluster::start_at(&Program::kvd()?, places, &steady())?;
    let all = |ports: Ports| addresses.iter().map(move |one| ports.urls(one, 2379, 2479));
    let endpoints: Vec<String> = all(Ports::Plain).chain(all(Ports::Encrypted)).collect();
    let caller = Caller::with(pki.options(&endpoints))?;
    let shape = Shape { prefix: PREFIX.to_owned(), writers: 4, value_bytes: 100 };
    let load = Load::with(pki.options(&endpoints), shape)?;
    for end in [Ports::Encrypted, Ports::Plain] {
        load.wait_acknowledged(100)?;
        listen(&mut cluster, &addresses, &pki, Ports::Both)?;
        move_peers(&caller, &addresses, end)?;
        load.wait_acknowledged(100)?;
        listen(&mut cluster, &addresses, &pki, end)?;
        load.wait_acknowledged(100)?;
    }
    let ledger = load.stop()?;
    let failed = (ledger.refused(), ledger.unknown());
    ensure!(failed == (0, 0), "refused, and with an unknown outcome: {failed:?}");
    let (found, revision) = caller.all(&endpoints[0], PREFIX)?;
    ledger.ensure_holds(&found, revision)
}
