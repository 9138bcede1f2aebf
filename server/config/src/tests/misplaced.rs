//! A setting that protects takes effect or stops the start, wherever it stands in or beside a configuration file.

use kvd_tls::{Allowed, Source};

use super::*;

const CLIENTS: &str =
    "client-transport-security: {cert-file: c, key-file: k, trusted-ca-file: ca}\n";

fn with_file(text: &str, line: &str, set: &[(&str, &str)]) -> Result<Config, ConfigError> {
    let set = set.iter().map(|(name, value)| ((*name).into(), (*value).into()));
    match parse("kvd", &args(&format!("--config-file=f {line}")), set, |_| Ok(text.into()))? {
        Invocation::Serve(config) => Ok(*config),
        Invocation::Print(text) => panic!("{text}"),
    }
}

#[test]
fn revocation_lists_and_allowed_names_take_effect() {
    let text = "client-transport-security: {cert-file: c, key-file: k, trusted-ca-file: ca, allowed-cn: [a, b]}\n\
                peer-transport-security: {cert-file: c, key-file: k, trusted-ca-file: ca}\n\
                client-crl-file: one\npeer-crl-file: two";
    let config = with_file(text, "", &[]).unwrap();
    let [clients, peers] =
        [config.client_tls, config.peer_tls].map(|tls| tls.accepts.unwrap().clients.unwrap());
    assert_eq!(clients.allowed, Allowed::CommonNames(vec!["a".into(), "b".into()]));
    assert_eq!(clients.revoked, Some(Source::File("one".into())));
    assert_eq!(peers.revoked, Some(Source::File("two".into())));
}

#[test]
fn a_protection_without_effect_stops_the_start() {
    let of_clients = "trusted-ca-file in the only section client-transport-security";
    let of_peers = "trusted-ca-file in the only section peer-transport-security";
    let twice = format!("{CLIENTS}client-transport-security: {{auto-tls: true}}");
    for (text, right) in [
        ("trusted-ca-file: ca", of_clients),
        ("client-transport-security.trusted-ca-file: ca", of_clients),
        ("client-transport-securty: {trusted-ca-file: ca}", of_clients),
        ("client-transport-security: [{trusted-ca-file: ca}]", of_clients),
        ("client-transport-security: {trusted_ca_file: ca}", of_clients),
        ("client-transport-security: {trustd-ca-fiel: ca}", of_clients),
        ("client-transport-security: {trusted-ca-file:ca}", of_clients),
        ("client-transport-security: {ca-file: ca}", of_clients),
        ("etcd: {client-transport-security: {trusted-ca-file: ca}}", of_clients),
        ("client-transport-security: {cacert: ca}", of_clients),
        ("client-transport-security: {trusted-ca-file: ca, trusted-ca-file: ''}", of_clients),
        ("flags: [--trusted-ca-file=ca]", of_clients),
        ("audit-log-path: file", "audit-log at the top"),
        (&twice, of_clients),
        (&format!("name: a\n---\n{CLIENTS}"), of_clients),
        (&format!("{CLIENTS}peer-trusted-ca-file: ca"), of_peers),
        ("peer-transport-security: {peer-trusted-ca-file: ca}", of_peers),
        ("client-cert-auth: true", "client-cert-auth in the only section client-"),
        ("peerClientCertAuth: 'true'", "client-cert-auth in the only section peer-"),
        ("peer-cert-allowed-cn: [a]", "allowed-cn in the only section peer-"),
        ("client-cert-allowed-hostname: h", "allowed-hostname in the only section client-"),
        ("client-transport-security: {client-crl-file: l}", "client-crl-file at the top"),
        ("peer-transport-security: {crl-file: l}", "peer-crl-file at the top"),
        ("client-transport-security: {tls-min-version: TLS1.3}", "tls-min-version at the top"),
        ("client-network: 10.0.0.0/8", "client-networks at the top"),
    ] {
        let error = with_file(text, "", &[]).expect_err(text).to_string();
        assert!(error.contains(right) && error.lines().count() == 1, "{text}: {error}");
    }
    let error = |line, set| with_file("name: a", line, set).unwrap_err().to_string();
    assert!(error("--client-cert-auth", &[]).starts_with("--client-cert-auth has no effect"));
    assert!(error("", &[("ETCD_PEER_CRL_FILE", "l")]).starts_with("ETCD_PEER_CRL_FILE has no"));
}

#[test]
fn keys_by_which_nothing_is_lost_are_harmless() {
    for text in [
        "client-cert-auth: false\ntrusted-ca-file: ''\nca-file:\npeer-cert-allowed-cn: []",
        "tls: &tls {cert-file: c, key-file: k, trusted-ca-file: ca}\nclient-transport-security: *tls",
        "Client-Transport-Security: {Client-Cert-Auth: true}",
        "client-crl-file: old\nclient-crl-file: new",
        "tls-max-version: TLS1.3\nauth-token-ttl: 9\nclient-cert-file: c\npeer-cert-file: c",
        "name: a\n---\n[",
        &format!("{CLIENTS}trusted-ca-file: ca\nclient-cert-auth: true"),
    ] {
        with_file(text, "", &[]).expect(text);
    }
    let off = [("ETCD_CLIENT_CERT_AUTH", "false")];
    with_file(CLIENTS, "--trusted-ca-file=other", &off).unwrap();
}
