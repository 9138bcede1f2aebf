//! Handshakes over a pipe, with certificates made for each test.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use rcgen::{CertificateParams, DnType, DnValue, KeyPair};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use crate::chain::{Claim, Trusted, verify};
use crate::issue::{Authority, Issued, Order, self_signed};
use crate::refusal::End;
use crate::{
    Acceptor, Allowed, Cause, Certificate, ClientSettings, Clients, Connector, Identity, Protocol,
    Refreshed, Refusal, ServerSettings, Source,
};

fn text(text: &str) -> Source {
    Source::Text(text.as_bytes().into())
}

fn identity(issued: &Issued) -> Identity {
    Identity { certificate: text(&issued.certificate), key: text(&issued.key) }
}

fn order(name: &str) -> Order {
    Order {
        common_name: name.to_owned(),
        names: vec!["kvd.test".to_owned(), "127.0.0.1".to_owned()],
        for_server: true,
        for_client: true,
        days: 0..30,
        ..Order::default()
    }
}

struct Pair {
    authority: Authority,
    server: ServerSettings,
    client: ClientSettings,
}

impl Pair {
    /// A server that demands certificates, and a client with one.
    fn new() -> Self {
        let authority = Authority::create("test-ca", 30).unwrap();
        let ca = text(&authority.own().certificate);
        let clients =
            Clients { authorities: Some(ca.clone()), revoked: None, allowed: Allowed::All };
        let server = ServerSettings {
            identity: identity(&authority.issue(&order("server")).unwrap()),
            clients: Some(clients),
            protocol: Protocol::default(),
        };
        let client = ClientSettings {
            authorities: Some(ca),
            identity: Some(identity(&authority.issue(&order("client")).unwrap())),
            ..ClientSettings::default()
        };
        Self { authority, server, client }
    }

    /// Connects; the client writes and the server answers. Returns the result of each end.
    async fn meet(&self) -> (Result<(), Refusal>, Result<(), Refusal>) {
        let server = Acceptor::new(self.server.clone()).unwrap();
        let client = Connector::new(self.client.clone()).unwrap();
        meet(&server, &client).await
    }
}

async fn meet(server: &Acceptor, client: &Connector) -> (Result<(), Refusal>, Result<(), Refusal>) {
    let (here, there) = duplex(1 << 16);
    let accepting = async {
        let accepted = server.accept(there).await.map_err(|(refusal, _io)| refusal)?;
        let mut stream = accepted.io;
        let asked = stream.read_u8().await.unwrap();
        stream.write_u8(asked + 1).await.unwrap();
        stream.flush().await.unwrap();
        Ok(())
    };
    let connecting = async {
        let mut stream = client.connect("kvd.test", here).await?;
        let asked = async {
            stream.write_u8(1).await?;
            stream.flush().await?;
            stream.read_u8().await
        };
        match asked.await {
            Ok(answer) => assert_eq!(answer, 2),
            Err(error) => {
                let refusal = error.get_ref().and_then(|inner| inner.downcast_ref::<Refusal>());
                return Err(refusal.expect("an alert").clone());
            }
        }
        Ok(())
    };
    tokio::join!(accepting, connecting)
}

fn cause(result: Result<(), Refusal>) -> (Cause, String) {
    let refusal = result.unwrap_err();
    (refusal.cause, refusal.text)
}

#[tokio::test]
async fn both_ends_meet() {
    let mut pair = Pair::new();
    assert_eq!(pair.meet().await, (Ok(()), Ok(())));
    let (old, _) = Protocol::parse("", "TLS1.2", &[]).unwrap();
    pair.client.protocol = old;
    assert_eq!(pair.meet().await, (Ok(()), Ok(())), "TLS 1.2");
}

#[tokio::test]
async fn each_end_says_what_is_wrong() {
    let pair = Pair::new();
    let with = |change: fn(&mut Pair)| {
        let mut pair = Pair::new();
        change(&mut pair);
        pair
    };
    let nameless = with(|pair| pair.client.identity = None);
    let (server, client) = nameless.meet().await;
    assert_eq!(cause(server).0, Cause::NoCertificate);
    assert!(cause(client).1.contains("demands a client certificate"));

    let stranger = with(|pair| {
        let other = Authority::create("other-ca", 30).unwrap();
        pair.client.identity = Some(identity(&other.issue(&order("stranger")).unwrap()));
    });
    let (server, client) = stranger.meet().await;
    let (kind, says) = cause(server);
    assert_eq!(kind, Cause::UnknownAuthority);
    assert!(
        says.contains("(stranger) was signed by other-ca") && says.contains("test-ca"),
        "{says}"
    );
    assert!(cause(client).1.contains("does not trust the authority"));

    let late = with(|pair| {
        let late = pair.authority.issue(&Order { days: -9..-2, ..order("late") }).unwrap();
        pair.client.identity = Some(identity(&late));
    });
    let (server, client) = late.meet().await;
    assert_eq!(cause(server).0, Cause::Expired);
    assert!(cause(client).1.contains("has expired"));

    let early = with(|pair| {
        let early = pair.authority.issue(&Order { days: 2..9, ..order("early") }).unwrap();
        pair.client.identity = Some(identity(&early));
    });
    assert_eq!(cause(early.meet().await.0).0, Cause::NotYetValid);

    let elsewhere = with(|pair| pair.client.server_name = Some("other.test".to_owned()));
    let (server, client) = elsewhere.meet().await;
    let (kind, says) = cause(client);
    assert_eq!(kind, Cause::WrongName);
    assert!(says.contains("valid for kvd.test, 127.0.0.1, but not for other.test"), "{says}");
    let (kind, says) = cause(server);
    assert_eq!(kind, Cause::RefusedByOther);
    assert!(says.contains("signed by test-ca, for kvd.test"), "{says}");

    let (server, client) = pair.meet().await;
    assert!(server.is_ok() && client.is_ok());
}

#[tokio::test]
async fn only_allowed_clients_that_were_not_revoked_connect() {
    let mut pair = Pair::new();
    let with = |pair: &mut Pair, revoked: Option<Source>, allowed: Allowed| {
        let clients = pair.server.clients.as_mut().unwrap();
        (clients.revoked, clients.allowed) = (revoked, allowed);
    };
    with(&mut pair, None, Allowed::CommonNames(vec!["client".to_owned()]));
    assert_eq!(pair.meet().await, (Ok(()), Ok(())));
    with(&mut pair, None, Allowed::HostNames(vec!["kvd.test".to_owned()]));
    assert_eq!(pair.meet().await, (Ok(()), Ok(())));
    for allowed in [Allowed::CommonNames(vec!["x".into()]), Allowed::HostNames(vec!["x".into()])] {
        with(&mut pair, None, allowed);
        assert_eq!(cause(pair.meet().await.0).0, Cause::WrongName);
    }
    let own = pair.client.identity.as_ref().unwrap();
    let serial = Certificate::read(&own.certificate).unwrap()[0].serial.clone();
    let list = pair.authority.revoke([vec![7], serial], 30).unwrap();
    with(&mut pair, Some(text(&list)), Allowed::All);
    let (server, client) = pair.meet().await;
    assert_eq!(cause(server).0, Cause::Revoked);
    assert!(cause(client).1.contains("was revoked"));
    let list = pair.authority.revoke([vec![7]], 30).unwrap();
    with(&mut pair, Some(text(&list)), Allowed::All);
    assert_eq!(pair.meet().await, (Ok(()), Ok(())));
}

#[tokio::test]
async fn a_certificate_that_is_itself_trusted_is_enough() {
    let mut pair = Pair::new();
    let own = self_signed(&order("alone")).unwrap();
    pair.server.identity = identity(&own);
    pair.client.authorities = Some(text(&own.certificate));
    assert_eq!(pair.meet().await, (Ok(()), Ok(())));
    // As `openssl req -x509` makes it: it may also sign others.
    let own = Authority::create("alone", 30).unwrap();
    pair.server.identity = identity(own.own());
    pair.client.authorities = Some(text(&own.own().certificate));
    assert_eq!(cause(pair.meet().await.1).0, Cause::WrongName);
    pair.client = ClientSettings { skips_verification: true, ..pair.client };
    assert_eq!(pair.meet().await, (Ok(()), Ok(())));
}

#[tokio::test]
async fn files_are_replaced_while_connections_are_made() {
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str| folder.path().join(name);
    let write = |issued: &Issued| {
        fs::write(file("crt"), &issued.certificate).unwrap();
        fs::write(file("key"), &issued.key).unwrap();
    };
    let mut pair = Pair::new();
    write(&pair.authority.issue(&order("server")).unwrap());
    pair.server.identity = Identity::files(file("crt"), file("key"));
    let server = Acceptor::new(pair.server.clone()).unwrap();
    let client = Connector::new(pair.client.clone()).unwrap();
    assert!(meet(&server, &client).await.1.is_ok());
    // Only the certificate: half of a set is not used.
    let other = Authority::create("other-ca", 400).unwrap();
    let next = other.issue(&Order { days: 0..400, ..order("server") }).unwrap();
    fs::write(file("crt"), &next.certificate).unwrap();
    let Refreshed::Failed(error) = server.refresh() else { panic!("the key does not fit") };
    assert!(error.to_string().contains("does not belong to"), "{error}");
    assert!(meet(&server, &client).await.1.is_ok());
    write(&next);
    assert_eq!(server.refresh(), Refreshed::Replaced);
    assert_eq!(cause(meet(&server, &client).await.1).0, Cause::UnknownAuthority);
    assert!(
        server.expiries()[0].not_after
            > Certificate::read(&Source::File(file("crt"))).unwrap()[0].not_before
    );
}

#[test]
fn what_is_wrong_with_a_file_is_said() {
    let authority = Authority::create("ca", 30).unwrap();
    let (one, other) = (authority.own(), authority.issue(&order("x")).unwrap());
    let fails = |certificate: &str, key: &str| {
        let identity = Identity { certificate: text(certificate), key: text(key) };
        identity.load().unwrap_err().to_string()
    };
    assert!(fails("", &one.key).contains("no certificate in PEM"));
    assert!(fails(&one.certificate[..200], &one.key).contains("not complete"));
    assert!(fails(&one.certificate, "x").contains("no private key"));
    assert!(fails(&one.certificate, &other.key).contains("does not belong"));
    let encrypted =
        "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAQID\n-----END ENCRYPTED PRIVATE KEY-----";
    assert!(fails(&one.certificate, encrypted).contains("openssl pkey"));
    let missing = Identity::files(Path::new("/no/such.crt"), "/no/such.key").load().unwrap_err();
    assert!(missing.to_string().starts_with("/no/such.crt: No such file"), "{missing}");
}

#[test]
fn files_are_read_however_they_were_saved() {
    let issued = Authority::create("ca", 30).unwrap().own().clone();
    let saved = |change: fn(&str) -> Vec<u8>| {
        let source = |text: &str| Source::Text(Arc::from(change(text)));
        Identity { certificate: source(&issued.certificate), key: source(&issued.key) }.load()
    };
    assert!(saved(|text| text.replace('\n', "\r\n").into()).is_ok());
    assert!(saved(|text| format!("\u{feff}{text}").into()).is_ok());
    assert!(saved(|text| format!("Certificate:\n  Data: x\n{text}\n\n").into()).is_ok());
    let utf16 =
        |text: &str| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert!(saved(utf16).is_ok());
}

#[tokio::test]
async fn an_authority_is_replaced_while_both_are_in_use() {
    let mut pair = Pair::new();
    let old = text(&pair.authority.own().certificate);
    let (next, bridge) = pair.authority.succeed("next-ca", 30).unwrap();
    let new = text(&next.own().certificate);
    let bundle = format!("{}{}", next.own().certificate, pair.authority.own().certificate);
    let renewed = |name: &str| {
        let mut issued = next.issue(&order(name)).unwrap();
        issued.certificate.push_str(&bridge);
        identity(&issued)
    };
    let (old_server, old_client) = (pair.server.clone(), pair.client.clone());
    let trusts = |pair: &mut Pair, server: &Source, client: &Source| {
        pair.server.clients.as_mut().unwrap().authorities = Some(server.clone());
        pair.client.authorities = Some(client.clone());
    };
    let both = text(&bundle);
    pair.server.identity = renewed("server");
    trusts(&mut pair, &both, &old);
    assert_eq!(pair.meet().await, (Ok(()), Ok(())), "the server is first");
    (pair.server, pair.client) = (old_server, old_client);
    pair.client.identity = Some(renewed("client"));
    trusts(&mut pair, &old, &both);
    assert_eq!(pair.meet().await, (Ok(()), Ok(())), "the client is first");
    pair.server.identity = renewed("server");
    trusts(&mut pair, &new, &both);
    assert_eq!(pair.meet().await, (Ok(()), Ok(())), "the old one is dropped");
}

#[tokio::test]
async fn the_owner_is_the_last_common_name() {
    let owned = |last: DnValue| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "Users");
        params.distinguished_name.push(DnType::CustomDnType(vec![2, 5, 4, 3]), last);
        let key = KeyPair::generate().unwrap();
        Issued { certificate: params.self_signed(&key).unwrap().pem(), key: key.serialize_pem() }
    };
    let owner =
        |issued: &Issued| Certificate::read(&text(&issued.certificate)).unwrap().remove(0).owner();
    assert_eq!(owner(&owned(DnValue::BmpString("jürg".try_into().unwrap()))), "jürg");
    assert_eq!(owner(&owned(DnValue::TeletexString("a_b".try_into().unwrap()))), "a_b");
    let (mut pair, anna) = (Pair::new(), owned("anna".into()));
    assert_eq!(owner(&anna), "anna");
    pair.client.identity = Some(identity(&anna));
    for (name, is_admitted) in [("anna", true), ("Users", false)] {
        let allowed = Allowed::CommonNames(vec![name.to_owned()]);
        let authorities = Some(text(&anna.certificate));
        pair.server.clients = Some(Clients { authorities, revoked: None, allowed });
        assert_eq!(pair.meet().await.0.is_ok(), is_admitted, "{name}");
    }
}

#[tokio::test]
async fn only_a_valid_authority_vouches_for_others() {
    let expired = Authority::create("old-ca", -2).unwrap();
    let pinned = Authority::open(self_signed(&order("pinned")).unwrap()).unwrap();
    for (signer, kind, why) in [
        (expired, Cause::Expired, "old-ca, which expired at"),
        (pinned, Cause::UnknownAuthority, "pinned, which is no authority"),
    ] {
        let (mut pair, signed) = (Pair::new(), identity(&signer.issue(&order("root")).unwrap()));
        let alone = &signer.own().certificate;
        let bundle = format!("{alone}{}", pair.authority.own().certificate);
        let own = pair.client.identity.replace(signed.clone());
        for trusted in [alone, &bundle] {
            pair.server.clients.as_mut().unwrap().authorities = Some(text(trusted));
            let (found, says) = cause(pair.meet().await.0);
            assert!(found == kind && says.contains(why), "{says}");
        }
        (pair.client.identity, pair.client.authorities) = (own, Some(text(&bundle)));
        assert_eq!(pair.meet().await, (Ok(()), Ok(())), "the other authority stays valid");
        pair.server.identity = signed;
        let (found, says) = cause(pair.meet().await.1);
        assert!(found == kind && says.contains(why), "{says}");
    }
}

#[test]
fn an_authority_expires_while_its_file_stays() {
    let authority = Authority::create("ca", 1).unwrap();
    let trusted = Trusted::read(Some(&text(&authority.own().certificate))).unwrap();
    let client = text(&authority.issue(&order("client")).unwrap().certificate);
    let client = client.certificates().unwrap().remove(0);
    let is_valid_after = |days: i64| {
        let claim = Claim { owner: End::Client, host: None, now: crate::now() + days * 86_400 };
        verify(&client, [].into_iter(), &trusted, claim).is_ok()
    };
    assert!(is_valid_after(0) && !is_valid_after(2));
}

#[test]
fn a_wildcard_stands_for_one_label() {
    let names = ["*.kvd", "M1", "::1"].map(str::to_owned).to_vec();
    let issued = self_signed(&Order { names, ..order("x") }).unwrap();
    let certificate = Certificate::read(&text(&issued.certificate)).unwrap().remove(0);
    let fits = |host| certificate.is_valid_for(host);
    assert!(["a.kvd", "a.KVD.", "m1", "0::1"].into_iter().all(fits));
    assert!(!["kvd", "a.b.kvd", "m1.test", "x", "127.0.0.1"].into_iter().any(fits));
}

#[test]
fn authorities_are_separate_unless_one_is_or_signs_the_other() {
    let pair = Pair::new();
    let port = |trusted: Option<&String>| {
        let clients = trusted.map(|trusted| Clients {
            authorities: Some(text(trusted)),
            revoked: None,
            allowed: Allowed::All,
        });
        Acceptor::new(ServerSettings { clients, ..pair.server.clone() }).unwrap()
    };
    let own = &pair.authority.own().certificate;
    let is_separate = |other| port(Some(own)).is_separate_from(&port(other));
    let namesake = Authority::create("test-ca", 30).unwrap().own().certificate.clone();
    let (both, (_, below)) =
        (format!("{namesake}{own}"), pair.authority.succeed("below", 30).unwrap());
    assert!(is_separate(Some(&namesake)));
    assert!(![None, Some(own), Some(&both), Some(&below)].into_iter().any(is_separate));
}

#[test]
fn no_changed_byte_of_a_certificate_passes() {
    let authority = Authority::create("ca", 30).unwrap();
    let trusted = Trusted::read(Some(&text(&authority.own().certificate))).unwrap();
    let der = text(&authority.issue(&order("client")).unwrap().certificate)
        .certificates()
        .unwrap()
        .remove(0);
    let claim = Claim { owner: End::Client, host: None, now: crate::now() };
    let passes = |der: &[u8]| verify(der, [].into_iter(), &trusted, claim).is_ok();
    assert!(passes(&der));
    // The signed part with its header, and the end of the signature. Nothing signs the envelope around them.
    let signed = 4..4 + X509Certificate::from_der(&der).unwrap().1.tbs_certificate.as_ref().len();
    for at in signed.chain(der.len() - 60..der.len()) {
        let mut changed = der.to_vec();
        changed[at] ^= 0x10;
        assert!(!passes(&changed) && !passes(&der[..at]), "byte {at}");
    }
}

#[test]
fn the_search_for_an_authority_is_bounded() {
    let authority = || Authority::create("ca", 30).unwrap();
    let der = |pem: &str| text(pem).certificates().unwrap().remove(0);
    let client = der(&authority().issue(&order("client")).unwrap().certificate);
    let namesakes: Vec<_> = (0..101).map(|_| der(&authority().own().certificate)).collect();
    let claim = Claim { owner: End::Client, host: None, now: crate::now() };
    let refusal = verify(&client, namesakes.iter().map(AsRef::as_ref), &[], claim).unwrap_err();
    assert!(refusal.text.contains("more than 100 attempts"), "{refusal}");
}

#[test]
fn authorities_may_have_the_labels_of_openssl() {
    let usual = Authority::create("ca", 30).unwrap().own().certificate.clone();
    for label in ["TRUSTED CERTIFICATE", "X509 CERTIFICATE"] {
        let other = usual.replace("CERTIFICATE", label);
        let count = |file: &str| Trusted::read(Some(&text(file))).unwrap().len();
        assert_eq!((count(&other), count(&format!("{usual}{other}"))), (1, 2), "{label}");
    }
}
