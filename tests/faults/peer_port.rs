//! A client's certificate does not open the peer port, even if one authority signs the certificates of clients and
//! members. Members that join, return or were removed still reach each other.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use hyper_util::rt::TokioIo;
use kvd_client::proto::etcdserverpb::{MemberAddRequest, MemberRemoveRequest, MoveLeaderRequest};
use kvd_client::{Options, Tls};
use kvd_kit::cluster::{Cluster, Place, Program, memory_folder};
use kvd_kit::{programs, wait};
use kvd_proto::peer::MembersRequest;
use kvd_proto::peer::peer_client::PeerClient;
use kvd_tests::fault::caller::Caller;
use kvd_tls::issue::{Authority, Issued, Order};
use kvd_tls::{ClientSettings, Connector, Identity, Source};
use tempfile::TempDir;
use tokio::net::TcpStream;
use tonic::transport::Endpoint;

/// The host from which all connections over loopback come.
const HERE: &str = "127.0.0.1";
const CLIENT: &str = "apiserver/pki/apiserver-etcd-client";

/// A folder of `kvctl tls`, and the places of its members.
struct Site {
    folder: TempDir,
    places: Vec<Place>,
}

impl Site {
    fn new(members: usize) -> Result<Self> {
        let mut site = Self { folder: memory_folder()?, places: Vec::new() };
        site.describe(members)?;
        site.kvctl(&["tls", "init", "cluster.yaml"])?;
        Ok(site)
    }

    /// Adds members to the description.
    fn describe(&mut self, more: usize) -> Result<()> {
        let place = |_| Place { encrypted: true, ..Place::new(self.folder.path().to_owned()) };
        self.places.extend((0..more).map(place));
        let members = self.places.iter().enumerate();
        let members =
            members.map(|(at, it)| format!("- {{name: m{at}, address: {}}}\n", it.address));
        let text = format!("certificates: /pki\nmembers:\n{}", members.collect::<String>());
        Ok(fs::write(self.file("cluster.yaml"), text)?)
    }

    fn file(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }

    fn kvctl(&self, words: &[&str]) -> Result<()> {
        let mut kvctl = programs::command(programs::kvctl()?);
        let output = kvctl.args(words).current_dir(&self.folder).output()?;
        ensure!(output.status.success(), "{words:?}: {output:?}");
        Ok(())
    }

    /// The flags that kubeadm gives a member: one authority, and no allowed names.
    fn flags(&self, member: &str) -> Vec<String> {
        let file = |name: &str| self.file(&format!("{member}/pki/etcd/{name}"));
        let of_port = |(kind, pair)| {
            [
                format!("--{kind}cert-file={}.crt", file(pair)),
                format!("--{kind}key-file={}.key", file(pair)),
                format!("--{kind}trusted-ca-file={}", file("ca.crt")),
            ]
        };
        let mut flags = [("", "server"), ("peer-", "peer")].map(of_port).concat();
        flags.push(format!("--data-dir={}", self.file(&format!("{member}/data"))));
        flags
    }

    fn start(&self, members: usize, more: &[String]) -> Result<(Cluster, Caller)> {
        let flags = |member: &str| [self.flags(member), more.to_vec()].concat();
        let cluster =
            Cluster::start_each(&Program::kvd()?, self.places[..members].to_vec(), flags)?;
        let caller = self.caller(cluster.endpoints())?;
        Ok((cluster, caller))
    }

    fn caller(&self, endpoints: Vec<String>) -> Result<Caller> {
        let [certificate, key] = self.pair(CLIENT);
        let tls = Tls::new().ca_file(self.file("ca/ca.crt")).identity_files(certificate, key);
        Caller::with(Options::new(endpoints).tls(tls))
    }

    fn pair(&self, name: &str) -> [String; 2] {
        ["crt", "key"].map(|end| self.file(&format!("{name}.{end}")))
    }

    /// Has the folder's authority sign a certificate for a client.
    fn issue(&self, name: &str, hosts: &[&str], for_server: bool) -> Result<()> {
        let [certificate, key] = self.pair("ca/ca").map(fs::read_to_string);
        let authority = Authority::open(Issued { certificate: certificate?, key: key? })?;
        let (common_name, names) =
            (name.to_owned(), hosts.iter().map(ToString::to_string).collect());
        let order = Order {
            common_name,
            names,
            for_server,
            for_client: true,
            days: 0..9,
            ..Order::default()
        };
        let [certificate, key] = self.pair(name);
        Ok(authority.issue(&order)?.write(Path::new(&certificate), Path::new(&key))?)
    }

    /// Whether the first member's peer port answers the certificate in these files.
    fn admits(&self, caller: &Caller, name: &str) -> Result<bool> {
        let [certificate, key] = self.pair(name);
        let connector = Connector::new(ClientSettings {
            authorities: Some(Source::File(self.file("ca/ca.crt").into())),
            identity: Some(Identity::files(certificate, key)),
            ..ClientSettings::default()
        })?;
        let (connector, address) = (Arc::new(connector), self.places[0].address);
        let connect = tower::service_fn(move |_uri| {
            let connector = Arc::clone(&connector);
            async move {
                let socket = TcpStream::connect((address, 2380)).await?;
                anyhow::Ok(TokioIo::new(connector.connect(&address.to_string(), socket).await?))
            }
        });
        let endpoint = Endpoint::from_static("http://member").timeout(wait::TIMEOUT);
        Ok(caller.run(|_| async {
            let mut peer = PeerClient::new(endpoint.connect_with_connector_lazy(connect));
            peer.members(MembersRequest {}).await.is_ok()
        }))
    }

    fn ensure_admits(&self, caller: &Caller, name: &str) -> Result<()> {
        wait::until(&format!("{name} is admitted"), || self.admits(caller, name))
    }

    /// The log shows that a silent port has refused the certificate, and was not just slow. It has one line a second.
    fn ensure_refuses(
        &self,
        cluster: &Cluster,
        caller: &Caller,
        name: &str,
        why: &str,
    ) -> Result<()> {
        wait::until(why, || {
            ensure!(!self.admits(caller, name)?, "{name} opens the peer port");
            Ok(cluster.members()[0].log().iter().any(|line| line.contains(why)))
        })
    }

    /// The findings of `kvctl doctor`.
    fn doctor(&self) -> Result<String> {
        let [certificate, key] = self.pair(CLIENT);
        let mut kvctl = programs::command(programs::kvctl()?);
        kvctl.args(["doctor", "--cacert", &self.file("ca/ca.crt"), "--cert", &certificate]);
        kvctl.args(["--key", &key, "--endpoints", &self.places[0].client_url()]);
        Ok(String::from_utf8(kvctl.output()?.stdout)?)
    }
}

#[test]
fn generated_members_admit_only_members_of_their_description() -> Result<()> {
    let mut site = Site::new(1)?;
    site.kvctl(&["generate", "--topology=stacked", "cluster.yaml"])?;
    let unit = fs::read_to_string(site.file("m0/kvd.service"))?;
    let of_peers = unit.split_whitespace().filter(|word| word.starts_with("--peer-"));
    let folder = format!("={}/", site.file("m0/pki/etcd"));
    let flags: Vec<String> = of_peers.map(|flag| flag.replace("=/pki/", &folder)).collect();
    let (cluster, caller) = site.start(1, &flags)?;
    let host = site.places[0].address.to_string();
    site.ensure_refuses(
        &cluster,
        &caller,
        CLIENT,
        "(kube-apiserver-etcd-client, for ) is not allowed",
    )?;
    site.issue("neighbour", &[HERE, &host], true)?;
    site.ensure_refuses(&cluster, &caller, "neighbour", "(neighbour, for")?;
    // As earlier releases made a member's certificate.
    site.issue("old", &["m0", "localhost", HERE, &host], true)?;
    site.ensure_admits(&caller, "old")?;
    site.describe(1)?;
    site.kvctl(&["tls", "add-member", "cluster.yaml"])?;
    site.ensure_admits(&caller, "m1/pki/etcd/peer")?;
    let found = site.doctor()?;
    ensure!(found.contains("whole cluster") && !found.contains("peer port"), "{found}");
    Ok(())
}

#[test]
fn with_one_authority_a_certificate_must_fit_a_member() -> Result<()> {
    let site = Site::new(1)?;
    let (cluster, caller) = site.start(1, &["--peer-skip-client-san-verification".to_owned()])?;
    site.ensure_admits(&caller, "m0/pki/etcd/peer")?;
    site.ensure_refuses(
        &cluster,
        &caller,
        CLIENT,
        "(kube-apiserver-etcd-client) is not a member's",
    )?;
    site.issue("elsewhere", &[HERE, "localhost"], true)?;
    site.ensure_refuses(
        &cluster,
        &caller,
        "elsewhere",
        "(elsewhere) is not a member's: it is valid for no",
    )?;
    site.issue("neighbour", &[HERE, &site.places[0].address.to_string()], false)?;
    site.ensure_refuses(
        &cluster,
        &caller,
        "neighbour",
        "(neighbour) is not a member's: its extended",
    )?;
    wait::until("doctor advises", || Ok(site.doctor()?.contains("advice: the peer port of m0 may")))
}

#[test]
fn members_that_connect_with_nameless_certificates_work_and_are_reported() -> Result<()> {
    let site = Site::new(2)?;
    site.issue("member", &[], false)?;
    let [certificate, key] = site.pair("member");
    let flags =
        [format!("--peer-client-cert-file={certificate}"), format!("--peer-client-key-file={key}")];
    let (_cluster, caller) = site.start(2, &flags)?;
    caller.put("a", "1")?;
    wait::until("doctor warns", || Ok(site.doctor()?.contains("problem: the peer port of m")))
}

#[test]
fn a_member_follows_a_leader_that_joined_while_it_was_down() -> Result<()> {
    let site = Site::new(4)?;
    // The strict check refuses a fourth member once the leader has noticed that the third is down.
    let (mut cluster, _) = site.start(3, &["--strict-reconfig-check=false".to_owned()])?;
    cluster.member(2).kill()?;
    let caller = site.caller(cluster.endpoints()[..2].to_vec())?;
    caller.put("a", "1")?;
    let request =
        MemberAddRequest { peer_ur_ls: vec![site.places[3].peer_url()], is_learner: false };
    let added = caller.run(|client| async move { client.member_add(request).await })?;
    let id = added.member.context("a member")?.id;
    cluster.join(&site.places[3], &[0, 1, 2], &site.flags("m3"))?;
    cluster.members()[3].wait_ready()?;
    wait::until("the new member leads", || {
        for endpoint in &cluster.endpoints()[..2] {
            let request = MoveLeaderRequest { target_id: id };
            let _only_the_leader_agrees =
                caller.run(|client| async move { client.at(endpoint)?.move_leader(request).await });
        }
        Ok(caller.status(&cluster.endpoints()[0])?.leader == id)
    })?;
    cluster.member(2).restart()?;
    site.caller(vec![site.places[2].client_url()])?.put("a", "2")?;

    cluster.member(3).kill()?;
    caller.put("a", "3")?;
    let remove = || {
        caller.run(|client| async move { client.member_remove(MemberRemoveRequest { id }).await })
    };
    wait::ok("it is removed", || Ok(remove()?))?;
    wait::until("it is a stranger", || Ok(!site.admits(&caller, "m3/pki/etcd/peer")?))?;
    cluster.members()[0].wait_log("(m3) is not a member's")?;
    cluster.member(3).spawn()?;
    cluster.members()[3].wait_log("removed from the cluster")
}
