//! The flags of TLS. The errors are those of etcd 3.6.14.

use kvd_tls::{Allowed, Identity};

use super::*;

const CLIENTS: &str =
    "--listen-client-urls https://127.0.0.1:1 --advertise-client-urls https://h:1";
const PEERS: &str = "--listen-peer-urls https://127.0.0.1:2";

#[test]
fn an_encrypted_port_needs_a_certificate() {
    assert_eq!(
        invalid(CLIENTS),
        "TLS key/cert (--cert-file, --key-file) must be provided for client url https://127.0.0.1:1 with HTTPS scheme"
    );
    assert_eq!(
        invalid("--listen-metrics-urls https://127.0.0.1:3"),
        "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url"
    );
    assert!(
        invalid(PEERS).starts_with("cannot listen on TLS for 127.0.0.1:2: KeyFile and CertFile")
    );
    assert!(
        invalid("--cert-file c")
            .starts_with("KeyFile and CertFile must both be present[key: , cert: c]")
    );
    let encrypted = config(&format!("{CLIENTS} --cert-file c --key-file k"));
    let accepts = encrypted.client_tls.accepts.unwrap();
    assert_eq!((accepts.identity, accepts.clients), (Identity::files("c", "k"), None));
    assert!(encrypted.peer_tls.accepts.is_none() && encrypted.peer_tls.connects.is_none());
}

#[test]
fn named_authorities_demand_a_certificate() {
    let line =
        format!("{CLIENTS} --cert-file c --key-file k --trusted-ca-file ca --client-crl-file l");
    let clients = config(&line).client_tls.accepts.unwrap().clients.unwrap();
    assert_eq!(clients.allowed, Allowed::All);
    assert!(clients.authorities.is_some() && clients.revoked.is_some());
    let allowed = |flags: &str| {
        let line =
            format!("{PEERS} --peer-cert-file c --peer-key-file k --peer-client-cert-auth {flags}");
        config(&line).peer_tls.accepts.unwrap().clients.unwrap().allowed
    };
    assert_eq!(
        allowed("--peer-cert-allowed-cn a,b"),
        Allowed::CommonNames(vec!["a".into(), "b".into()])
    );
    assert_eq!(allowed("--peer-cert-allowed-hostname h"), Allowed::HostNames(vec!["h".into()]));
    assert!(
        invalid(&format!(
            "{PEERS} --peer-cert-file c --peer-key-file k --peer-trusted-ca-file ca --peer-cert-allowed-cn a \
             --peer-cert-allowed-hostname h"
        ))
        .contains("mutually exclusive")
    );
}

#[test]
fn members_show_each_other_their_certificates() {
    let peers = config(&format!("{PEERS} --peer-cert-file c --peer-key-file k")).peer_tls;
    let connects = peers.connects.unwrap();
    assert_eq!(connects.identity, Some(Identity::files("c", "k")));
    assert!(peers.checks_origin && !connects.skips_verification);
    let other =
        "--peer-client-cert-file d --peer-client-key-file l --peer-skip-client-san-verification";
    let peers = config(&format!("{PEERS} --peer-cert-file c --peer-key-file k {other}")).peer_tls;
    assert_eq!(peers.connects.unwrap().identity, Some(Identity::files("d", "l")));
    assert!(!peers.checks_origin);
}

#[test]
fn a_member_makes_its_own_certificate() {
    let line = format!("{CLIENTS} --auto-tls --self-signed-cert-validity 2 --data-dir /d");
    let own = config(&line).client_tls;
    assert_eq!(
        own.accepts.unwrap().identity,
        Identity::files("/d/fixtures/client/cert.pem", "/d/fixtures/client/key.pem")
    );
    let made = own.self_signed.unwrap();
    assert_eq!(made.days, 730);
    assert_eq!(made.names, ["127.0.0.1", "::1", "h", "localhost"]);
    assert!(invalid(&format!("{line} --self-signed-cert-validity 0")).contains("from 1 on"));
    let peers = config(&format!("{PEERS} --peer-auto-tls")).peer_tls;
    assert!(peers.connects.unwrap().skips_verification);
    let refusal = invalid(&format!("{PEERS} --peer-auto-tls --peer-client-cert-auth"));
    assert!(refusal.starts_with("--peer-auto-tls with --peer-client-cert-auth"), "{refusal}");
    config("--peer-auto-tls --peer-client-cert-auth");
    let given = config(&format!("{line} --cert-file c --key-file k"));
    assert!(given.client_tls.self_signed.is_none());
    assert_eq!(given.warnings.len(), 1);
}

#[test]
fn a_plain_port_beside_a_certificate_is_noted() {
    let line = "--listen-client-urls https://127.0.0.1:1,http://127.0.0.1:2 --advertise-client-urls https://h:1 \
                --cert-file c --key-file k";
    assert_eq!(config(line).warnings[0].subject, "http://127.0.0.1:2");
}

#[test]
fn versions_and_suites_are_checked() {
    assert!(invalid("--tls-min-version TLS1.1").starts_with("unexpected TLS version"));
    assert!(invalid("--cipher-suites x").starts_with("unexpected TLS cipher suite"));
    let weak = "--cipher-suites TLS_RSA_WITH_AES_128_CBC_SHA,TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256";
    assert_eq!(config(weak).warnings[0].subject, "TLS_RSA_WITH_AES_128_CBC_SHA");
}
