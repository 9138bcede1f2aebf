//! Reads certificates, keys and revocation lists. Files may begin with text, as OpenSSL writes it, and may have been
//! saved by Windows.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::pki_types::pem::{self, PemObject as _, SectionKind};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, TrustAnchor};
use rustls::sign::CertifiedKey;
use thiserror::Error;
use x509_parser::prelude::{CertificateRevocationList, FromDer as _};

use crate::certificate::{Certificate, plain_serial};
use crate::protocol::provider;

/// A file, or its content.
#[derive(Clone, PartialEq, Eq)]
pub enum Source {
    /// A file, which is read again when it changes.
    File(PathBuf),
    /// The content of such a file.
    Text(Arc<[u8]>),
}

/// A certificate, with the certificates of the authorities that signed it, and its private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The certificates.
    pub certificate: Source,
    /// The private key.
    pub key: Source,
}

/// A certificate that an end trusts.
#[derive(Clone, Debug)]
pub(crate) struct Trusted {
    pub(crate) der: CertificateDer<'static>,
    pub(crate) certificate: Certificate,
    /// Its name and its key, which is all that the TLS library keeps.
    pub(crate) anchor: TrustAnchor<'static>,
}

/// Why a file cannot be used, in one line that names it.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{name}: {reason}")]
pub struct FileError {
    name: String,
    reason: String,
}

impl Source {
    /// The path, unless the content was given.
    #[must_use]
    pub fn path(&self) -> Option<&Path> {
        match self {
            Self::File(path) => Some(path),
            Self::Text(_) => None,
        }
    }

    /// An error about this file.
    pub(crate) fn error(&self, reason: impl Into<String>) -> FileError {
        FileError { name: format!("{self:?}"), reason: reason.into() }
    }

    /// Reads the file. PEM is ASCII, so UTF-16 becomes PEM by leaving out the zeros; binary files are left as they are.
    fn read(&self) -> Result<Vec<u8>, FileError> {
        let mut bytes = match self {
            Self::File(path) => {
                std::fs::read(path).map_err(|error| self.error(error.to_string()))?
            }
            Self::Text(bytes) => bytes.to_vec(),
        };
        if bytes.starts_with(&[0xff, 0xfe]) || bytes.starts_with(&[0xfe, 0xff]) {
            bytes.drain(..2);
            bytes.retain(|byte| *byte != 0);
        }
        if bytes.starts_with(&[0xef, 0xbb, 0xbf]) {
            bytes.drain(..3);
        }
        Ok(bytes)
    }

    /// The certificates in the file.
    pub(crate) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, FileError> {
        let bytes = self.read()?;
        let all = CertificateDer::pem_slice_iter(&bytes).collect::<Result<Vec<_>, _>>();
        let all = all.map_err(|error| self.error(broken(&error)))?;
        if all.is_empty() {
            return Err(self.error("the file has no certificate in PEM format"));
        }
        Ok(all)
    }

    /// The authorities in the file, each of them usable.
    fn authorities(&self) -> Result<Vec<Trusted>, FileError> {
        let all = self.certificates()?.into_iter().map(Trusted::new);
        all.collect::<Result<_, _>>().map_err(|error| {
            self.error(format!("a certificate of the file cannot be used: {error}"))
        })
    }

    fn private_key(&self) -> Result<PrivateKeyDer<'static>, FileError> {
        let bytes = self.read()?;
        PrivateKeyDer::from_pem_slice(&bytes).map_err(|error| {
            let is_encrypted = contains(&bytes, b"ENCRYPTED");
            self.error(match error {
                _ if is_encrypted => {
                    "the key is encrypted: decrypt it with `openssl pkey -in FILE -out NEW_FILE`"
                        .to_owned()
                }
                pem::Error::NoItemsFound => "the file has no private key in PEM format".to_owned(),
                error => broken(&error),
            })
        })
    }

    /// The serial numbers of the revoked certificates. The file has one or more lists in PEM format, or one in DER.
    pub fn revoked(&self) -> Result<BTreeSet<Vec<u8>>, FileError> {
        let bytes = self.read()?;
        let sections = <(SectionKind, Vec<u8>)>::pem_slice_iter(&bytes);
        let sections = sections.collect::<Result<Vec<_>, _>>();
        let mut lists: Vec<Vec<u8>> = sections
            .map_err(|error| self.error(broken(&error)))?
            .into_iter()
            .filter(|(kind, _)| *kind == SectionKind::Crl)
            .map(|(_, list)| list)
            .collect();
        if lists.is_empty() {
            lists.push(bytes);
        }
        let mut serials = BTreeSet::new();
        for list in &lists {
            let (_, list) = CertificateRevocationList::from_der(list)
                .map_err(|_| self.error("the file is no revocation list in PEM or DER format"))?;
            let revoked = list.iter_revoked_certificates();
            serials.extend(revoked.map(|one| plain_serial(one.raw_serial())));
        }
        Ok(serials)
    }
}

/// Shows the path; a text may contain a key.
impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => write!(f, "{}", path.display()),
            Self::Text(_) => f.write_str("a given text"),
        }
    }
}

impl Trusted {
    fn new(der: CertificateDer<'static>) -> Result<Self, rustls::Error> {
        let mut store = RootCertStore::empty();
        store.add(der.clone())?;
        let read = Certificate::parse(&der).zip(store.roots.pop());
        let (certificate, anchor) = read.ok_or(rustls::CertificateError::BadEncoding)?;
        Ok(Self { der, certificate, anchor })
    }

    /// The authorities in a file; without one, those of the operating system.
    pub(crate) fn read(file: Option<&Source>) -> Result<Vec<Self>, FileError> {
        if let Some(file) = file {
            return file.authorities();
        }
        let found = rustls_native_certs::load_native_certs().certs;
        let usable: Vec<Self> = found.into_iter().flat_map(Self::new).collect();
        if usable.is_empty() {
            let name = "the certificates of the operating system".to_owned();
            let reason = "there are none: install ca-certificates, or name a file with authorities"
                .to_owned();
            return Err(FileError { name, reason });
        }
        Ok(usable)
    }
}

impl Identity {
    /// The identity in these two files.
    pub fn files(certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        Self { certificate: Source::File(certificate.into()), key: Source::File(key.into()) }
    }

    /// Reads both files and checks that they belong together.
    pub(crate) fn load(&self) -> Result<Arc<CertifiedKey>, FileError> {
        let chain = self.certificate.certificates()?;
        let certificate = chain.first().and_then(|first| Certificate::parse(first));
        let certificate =
            certificate.ok_or_else(|| self.certificate.error("the certificate is damaged"))?;
        if let Some(weakness) = certificate.weakness() {
            return Err(self.certificate.error(format!("the certificate has {weakness}")));
        }
        let key = self.key.private_key()?;
        let key = provider().key_provider.load_private_key(key).map_err(|_| {
            self.key.error(
                "this kind of key is not supported: use RSA with at least 2048 bits, ECDSA with P-256 or P-384, or \
                 Ed25519",
            )
        })?;
        let certified = CertifiedKey::new(chain, key);
        match certified.keys_match() {
            Err(rustls::Error::InconsistentKeys(rustls::InconsistentKeys::KeyMismatch)) => {
                Err(self.key.error(format!("the key does not belong to {:?}", self.certificate)))
            }
            _ => Ok(Arc::new(certified)),
        }
    }
}

impl Certificate {
    /// The certificates in a file, in its order.
    pub fn read(source: &Source) -> Result<Vec<Self>, FileError> {
        let all = source.certificates()?;
        let all = all.iter().map(|der| {
            Self::parse(der).ok_or_else(|| source.error("a certificate of the file is damaged"))
        });
        all.collect()
    }
}

fn broken(error: &pem::Error) -> String {
    format!("the file is broken or not complete: {error}")
}

fn contains(bytes: &[u8], word: &[u8]) -> bool {
    bytes.windows(word.len()).any(|window| window == word)
}
