//! Checks that a member connects from an address for which its certificate is valid, as etcd does. So a stolen
//! certificate is of no use elsewhere.

use std::net::IpAddr;
use std::time::Duration;

use hickory_resolver::TokioResolver;
use hickory_resolver::proto::rr::RData;
use kvd_tls::{Cause, Certificate, Refusal};
use tokio::net::lookup_host;

/// Time limit for all questions to name servers about one certificate.
const LOOKUP_DEADLINE: Duration = Duration::from_secs(5);

/// Accepts a certificate that names no host at all, or this address, or a host with this address.
pub(super) async fn check(certificate: &Certificate, from: IpAddr) -> Result<(), Refusal> {
    let from = from.to_canonical();
    let is_named = certificate.addresses.iter().any(|address| address.to_canonical() == from);
    if is_named || certificate.names().is_empty() {
        return Ok(());
    }
    let names = &certificate.dns_names;
    let found = tokio::time::timeout(LOOKUP_DEADLINE, is_host_of(names, from)).await;
    if found.unwrap_or(false) {
        return Ok(());
    }
    let text = format!(
        "the certificate ({}) is valid for {}, but the connection comes from {from}: issue it for that address, or \
         start with --peer-skip-client-san-verification",
        certificate.owner(),
        certificate.names().join(", ")
    );
    Err(Refusal::new(Cause::WrongName, text))
}

/// Whether one of these names has the address, or the address one of the names. Names may begin with `*.`.
async fn is_host_of(names: &[String], address: IpAddr) -> bool {
    for name in names.iter().filter(|name| !name.starts_with("*.")) {
        let found = lookup_host((name.as_str(), 0)).await;
        if found.is_ok_and(|mut found| found.any(|one| one.ip().to_canonical() == address)) {
            return true;
        }
    }
    let known = names_of(address).await;
    known.iter().any(|known| names.iter().any(|name| covers(name, known)))
}

/// The names that name servers know for an address.
async fn names_of(address: IpAddr) -> Vec<String> {
    let Ok(resolver) = TokioResolver::builder_tokio().and_then(|builder| builder.build()) else {
        return Vec::new();
    };
    let Ok(found) = resolver.reverse_lookup(address).await else { return Vec::new() };
    let names = found.answers().iter().filter_map(|record| match &record.data {
        RData::PTR(name) => Some(name.to_utf8().trim_end_matches('.').to_owned()),
        _ => None,
    });
    names.collect()
}

fn covers(name: &str, host: &str) -> bool {
    match name.strip_prefix('*') {
        Some(domain) => host.to_ascii_lowercase().ends_with(&domain.to_ascii_lowercase()),
        None => name.eq_ignore_ascii_case(host),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn certificate(names: &[&str]) -> Certificate {
        let order = kvd_tls::issue::Order {
            names: names.iter().map(ToString::to_string).collect(),
            days: 0..1,
            ..Default::default()
        };
        let issued = kvd_tls::issue::self_signed(&order).unwrap();
        let source = kvd_tls::Source::Text(issued.certificate.as_bytes().into());
        Certificate::read(&source).unwrap().remove(0)
    }

    #[tokio::test]
    async fn a_certificate_names_where_it_is_used() {
        let here = IpAddr::from([127, 0, 0, 1]);
        for names in [&["10.0.0.1", "127.0.0.1"][..], &["localhost"], &[]] {
            assert_eq!(check(&certificate(names), here).await, Ok(()), "{names:?}");
        }
        let refusal = check(&certificate(&["10.0.0.1"]), here).await.unwrap_err();
        assert_eq!(refusal.cause, Cause::WrongName);
        assert!(refusal.text.contains("10.0.0.1, but the connection comes from 127.0.0.1"));
    }

    #[test]
    fn a_wildcard_covers_a_domain() {
        assert!(covers("*.kvd.test", "a.kvd.test") && covers("a.test", "A.test"));
        assert!(!covers("*.kvd.test", "kvd.test") && !covers("a.test", "b.a.test"));
    }
}
