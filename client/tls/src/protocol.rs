//! Versions of TLS and cipher suites, by the names that Go uses.

use std::sync::{Arc, OnceLock};

use rustls::crypto::{CryptoProvider, ring};
use rustls::{CipherSuite, SupportedProtocolVersion, version};
use thiserror::Error;

use crate::crypto::{CHEAP_GROUPS, COSTLY_GROUPS};

/// A version of TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// TLS 1.2.
    Tls12,
    /// TLS 1.3.
    Tls13,
}

/// The versions and cipher suites that a connection may use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Protocol {
    oldest: Version,
    newest: Version,
    /// Suites of TLS 1.2. Those of TLS 1.3 cannot be chosen, as in Go.
    suites: Option<Vec<CipherSuite>>,
}

/// Why versions or cipher suites cannot be used. The texts are etcd's, where it has them.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ProtocolError {
    /// The version is unknown or too old.
    #[error("unexpected TLS version {0:?} (must be one of: TLS1.2, TLS1.3)")]
    Version(String),
    /// No version is left.
    #[error("min version ({0}) is greater than max version ({1})")]
    Order(String, String),
    /// No such suite exists.
    #[error("unexpected TLS cipher suite {0:?}")]
    Suite(String),
    /// Suites were given that no allowed version uses.
    #[error("cipher suites cannot be configured when only TLS1.3 is enabled")]
    SuitesOfTls13,
    /// Only suites were given that are known to be weak.
    #[error(
        "none of the given cipher suites is secure enough; available for TLS 1.2: {}",
        suite_names()
    )]
    NoSuite,
}

/// The suites of TLS 1.2 that are available. They also have a shorter name in etcd.
const SUITES: [(&str, CipherSuite); 6] = [
    (
        "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
        CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
    ),
    (
        "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
        CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
    ),
    (
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
        CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    ),
    ("TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384", CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384),
    ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256),
    (
        "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
        CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
    ),
];

/// Suites of TLS 1.3, which etcd accepts in the list although they have no effect there.
const SUITES_OF_TLS13: [&str; 3] =
    ["TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"];

/// Suites that Go still has. They encrypt without authentication, or have no forward secrecy.
const WEAK: [&str; 17] = [
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_FALLBACK_SCSV",
];

impl Default for Protocol {
    fn default() -> Self {
        Self { oldest: Version::Tls12, newest: Version::Tls13, suites: None }
    }
}

impl Protocol {
    /// Reads etcd's settings: `TLS1.2` or `TLS1.3`, or nothing for the default, and names of cipher suites. Also
    /// returns the suites that are left out because they are weak.
    pub fn parse(
        oldest: &str,
        newest: &str,
        suites: &[&str],
    ) -> Result<(Self, Vec<String>), ProtocolError> {
        let versions = (
            Version::parse(oldest)?.unwrap_or(Version::Tls12),
            Version::parse(newest)?.unwrap_or(Version::Tls13),
        );
        if versions.0 > versions.1 {
            return Err(ProtocolError::Order(oldest.to_owned(), newest.to_owned()));
        }
        if versions.0 == Version::Tls13 && !suites.is_empty() {
            return Err(ProtocolError::SuitesOfTls13);
        }
        let (mut chosen, mut weak) = (Vec::new(), Vec::new());
        for name in suites {
            let found = SUITES.iter().find(|(known, _)| {
                known == name
                    || known.strip_suffix("_SHA256") == Some(name) && name.ends_with("1305")
            });
            match found {
                Some((_, suite)) => chosen.push(*suite),
                None if WEAK.contains(name) => weak.push((*name).to_owned()),
                None if SUITES_OF_TLS13.contains(name) => {}
                None => return Err(ProtocolError::Suite((*name).to_owned())),
            }
        }
        if chosen.is_empty() && !weak.is_empty() {
            return Err(ProtocolError::NoSuite);
        }
        // A list with only suites of TLS 1.3 leaves none for TLS 1.2.
        let oldest =
            if chosen.is_empty() && !suites.is_empty() { Version::Tls13 } else { versions.0 };
        if oldest > versions.1 {
            return Err(ProtocolError::NoSuite);
        }
        let suites = Some(chosen).filter(|chosen| !chosen.is_empty());
        Ok((Self { oldest, newest: versions.1, suites }, weak))
    }

    pub(crate) fn versions(&self) -> Vec<&'static SupportedProtocolVersion> {
        let all = [(Version::Tls13, &version::TLS13), (Version::Tls12, &version::TLS12)];
        let allowed = all.into_iter().filter(|(one, _)| (self.oldest..=self.newest).contains(one));
        allowed.map(|(_, version)| version).collect()
    }

    /// The cryptography, with the allowed suites in the given order.
    pub(crate) fn provider(&self) -> Arc<CryptoProvider> {
        let Some(suites) = &self.suites else { return provider() };
        let mut chosen = CryptoProvider::clone(&provider());
        let of_tls13 = |suite: &rustls::SupportedCipherSuite| suite.tls13().is_some();
        let named = |wanted: &CipherSuite| {
            chosen.cipher_suites.iter().find(|suite| suite.suite() == *wanted).copied()
        };
        let for_tls12: Vec<_> = suites.iter().filter_map(named).collect();
        chosen.cipher_suites.retain(of_tls13);
        chosen.cipher_suites.extend(for_tls12);
        Arc::new(chosen)
    }
}

impl Version {
    fn parse(name: &str) -> Result<Option<Self>, ProtocolError> {
        match name {
            "" => Ok(None),
            "TLS1.2" => Ok(Some(Self::Tls12)),
            "TLS1.3" => Ok(Some(Self::Tls13)),
            _ => Err(ProtocolError::Version(name.to_owned())),
        }
    }
}

/// The cryptography with all suites.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: OnceLock<Arc<CryptoProvider>> = OnceLock::new();
    Arc::clone(PROVIDER.get_or_init(|| {
        let kx_groups = [CHEAP_GROUPS, COSTLY_GROUPS].concat();
        Arc::new(CryptoProvider { kx_groups, ..default_provider() })
    }))
}

#[expect(
    deprecated,
    reason = "it lacks the key exchanges that withstand quantum computers, which `HYBRID_GROUPS` adds"
)]
fn default_provider() -> CryptoProvider {
    ring::default_provider()
}

fn suite_names() -> String {
    SUITES.map(|(name, _)| name).join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_read_as_etcd_reads_them() {
        let parse = |oldest, newest, suites: &[&str]| Protocol::parse(oldest, newest, suites);
        assert_eq!(parse("TLS1.2", "", &[]).unwrap().0, Protocol::default());
        let error = |oldest, newest, suites: &[&str]| {
            parse(oldest, newest, suites).unwrap_err().to_string()
        };
        assert!(error("TLS1.1", "", &[]).starts_with("unexpected TLS version \"TLS1.1\""));
        assert_eq!(
            error("TLS1.3", "TLS1.2", &[]),
            "min version (TLS1.3) is greater than max version (TLS1.2)"
        );
        assert_eq!(error("", "", &["x"]), "unexpected TLS cipher suite \"x\"");
        assert!(error("TLS1.3", "", &[SUITES[0].0]).contains("only TLS1.3"));
        assert!(error("", "", &["TLS_RSA_WITH_AES_128_CBC_SHA"]).contains(SUITES[5].0));
        assert_eq!(parse("", "", &["TLS_AES_128_GCM_SHA256"]), parse("TLS1.3", "", &[]));
        assert!(error("", "TLS1.2", &["TLS_AES_128_GCM_SHA256"]).contains(SUITES[5].0));
    }

    #[test]
    fn chosen_suites_keep_their_order_beside_those_of_tls13() {
        let names = [
            "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305",
            "TLS_RSA_WITH_AES_128_GCM_SHA256",
            "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
            "TLS_AES_128_GCM_SHA256",
        ];
        let (protocol, weak) = Protocol::parse("TLS1.2", "", &names).unwrap();
        assert_eq!(weak, ["TLS_RSA_WITH_AES_128_GCM_SHA256"]);
        let provider = protocol.provider();
        let suites = provider.cipher_suites.iter().map(|suite| suite.suite());
        let for_tls12 = suites.clone().filter(|suite| SUITES.iter().any(|(_, one)| one == suite));
        assert_eq!(
            for_tls12.collect::<Vec<_>>(),
            [
                CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
                CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256
            ]
        );
        assert_eq!(suites.count(), 5);
    }
}
