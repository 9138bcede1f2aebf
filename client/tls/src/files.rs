//! Reads certificates, keys and revocation lists. Files may begin with text, as OpenSSL writes it, and may have been
//! saved by Windows.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::sign::CertifiedKey;
use thiserror::Error;
use x509_parser::prelude::{CertificateRevocationList, FromDer as _, X509Certificate};

use crate::certificate::{Certificate, plain_serial};
use crate::chain::{Link, Trusted};
use crate::crypto::PrivateKey;
use crate::pem;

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

    fn blocks(
        &self,
        bytes: &[u8],
        is_wanted: fn(&str) -> bool,
    ) -> Result<Vec<(String, Vec<u8>)>, FileError> {
        pem::blocks(bytes, is_wanted).map_err(|error| self.error(error.to_string()))
    }

    /// The certificates in the file. As among etcd's authorities, they may have OpenSSL's other labels, unless OpenSSL has
    /// appended its own settings.
    pub(crate) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, FileError> {
        let is_wanted = |label: &str| {
            ["CERTIFICATE", "TRUSTED CERTIFICATE", "X509 CERTIFICATE"].contains(&label)
        };
        let mut all = self.blocks(&self.read()?, is_wanted)?;
        all.retain(|(label, der)| {
            label == "CERTIFICATE" || matches!(X509Certificate::from_der(der), Ok(([], _)))
        });
        if all.is_empty() {
            return Err(self.error("the file has no certificate in PEM format"));
        }
        Ok(all.into_iter().map(|(_, der)| der.into()).collect())
    }

    fn authorities(&self) -> Result<Vec<Trusted>, FileError> {
        let all = self.certificates()?.into_iter().map(Trusted::new);
        all.collect::<Option<_>>().ok_or_else(|| self.error("a certificate of the file is damaged"))
    }

    fn private_key(&self) -> Result<PrivateKey, FileError> {
        let bytes = self.read()?;
        let all = self.blocks(&bytes, |label| label.ends_with("PRIVATE KEY"))?;
        let (label, der) =
            all.first().ok_or_else(|| self.error("the file has no private key in PEM format"))?;
        let is_encrypted = label.starts_with("ENCRYPTED")
            || String::from_utf8_lossy(&bytes).contains("4,ENCRYPTED");
        PrivateKey::read(der).ok_or_else(|| {
            self.error(match is_encrypted {
                true => "the key is encrypted: decrypt it with `openssl pkey -in FILE -out NEW_FILE`",
                false => "the key is damaged, or is neither RSA, nor ECDSA on a named curve of NIST, nor Ed25519",
            })
        })
    }

    /// The serial numbers of the revoked certificates. The file has one or more lists, in PEM or DER format.
    pub fn revoked(&self) -> Result<BTreeSet<Vec<u8>>, FileError> {
        let bytes = self.read()?;
        let lists = self.blocks(&bytes, |label| label == "X509 CRL")?;
        let mut lists: Vec<_> = lists.into_iter().map(|(_, list)| list).collect();
        if lists.is_empty() {
            lists.push(bytes);
        }
        let mut serials = BTreeSet::new();
        for list in &lists {
            // The parser stops after one list. A dropped rest would let revoked certificates pass.
            let mut rest = list.as_slice();
            loop {
                let (after, list) = CertificateRevocationList::from_der(rest).map_err(|_| {
                    self.error("the file is no revocation list in PEM or DER format")
                })?;
                let revoked = list.iter_revoked_certificates();
                serials.extend(revoked.map(|one| plain_serial(one.raw_serial())));
                rest = after.trim_ascii_start();
                if rest.is_empty() {
                    break;
                }
            }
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
    fn new(der: CertificateDer<'static>) -> Option<Self> {
        Some(Self { certificate: Certificate::parse(&der)?, der: der.to_vec() })
    }

    /// The authorities in a file; without one, those of the operating system.
    pub(crate) fn read(file: Option<&Source>) -> Result<Vec<Self>, FileError> {
        if let Some(file) = file {
            return file.authorities();
        }
        let found = rustls_native_certs::load_native_certs().certs;
        let usable: Vec<Self> = found.into_iter().filter_map(Self::new).collect();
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
        let first = chain.first().and_then(|first| Link::read(first));
        let first = first.ok_or_else(|| self.certificate.error("the certificate is damaged"))?;
        let public =
            first.key().map_err(|why| self.certificate.error(format!("the certificate {why}")))?;
        let key = self.key.private_key()?;
        if !key.belongs_to(&public) {
            return Err(self
                .key
                .error(format!("the key does not belong to {:?}", self.certificate)));
        }
        Ok(Arc::new(CertifiedKey::new(chain, Arc::new(key))))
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
