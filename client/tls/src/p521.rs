//! Signatures with the curve P-521 and SHA-512, which `ring` lacks. `etcd --auto-tls` makes such certificates, and the
//! method ES512 of JSON Web Tokens uses them.

use std::fmt;
use std::sync::Arc;

use p521::ecdsa::signature::{Signer as _, Verifier as _};
use p521::ecdsa::{DerSignature, Signature, SigningKey, VerifyingKey};
use p521::pkcs8::{DecodePrivateKey as _, DecodePublicKey as _};
use p521::{PublicKey, SecretKey};
use rustls::crypto::{CryptoProvider, KeyProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm, alg_id,
};
use rustls::{Error, SignatureAlgorithm, SignatureScheme, sign};

/// A private key that signs tokens.
#[derive(Clone)]
pub struct TokenSigner(SigningKey);

/// A public key that checks the signatures of tokens.
#[derive(Clone)]
pub struct TokenVerifier(VerifyingKey);

impl TokenSigner {
    /// The key in a PEM file; `None` if there is no such key.
    #[must_use]
    pub fn from_pem(text: &str) -> Option<Self> {
        let key = SecretKey::from_pkcs8_pem(text).or_else(|_| SecretKey::from_sec1_pem(text));
        signing_key(&key.ok()?).map(Self)
    }

    /// Its public key.
    #[must_use]
    pub fn verifier(&self) -> TokenVerifier {
        TokenVerifier(VerifyingKey::from(&self.0))
    }

    /// Signs a text; the signature has the form that tokens need.
    #[must_use]
    pub fn sign(&self, text: &[u8]) -> Vec<u8> {
        let signature: Signature = self.0.sign(text);
        signature.to_bytes().to_vec()
    }
}

impl TokenVerifier {
    /// The key in a PEM file; `None` if there is no such key.
    #[must_use]
    pub fn from_pem(text: &str) -> Option<Self> {
        let key = PublicKey::from_public_key_pem(text).ok()?;
        VerifyingKey::from_affine(*key.as_affine()).ok().map(Self)
    }

    /// Whether the owner of the private key signed this text.
    #[must_use]
    pub fn verify(&self, text: &[u8], signature: &[u8]) -> bool {
        Signature::from_slice(signature).is_ok_and(|signed| self.0.verify(text, &signed).is_ok())
    }
}

fn signing_key(key: &SecretKey) -> Option<SigningKey> {
    SigningKey::from_bytes(&key.to_bytes()).ok()
}

/// Adds the curve to the signatures that a provider knows. This allocates for the rest of the process.
pub(crate) fn added_to(provider: CryptoProvider) -> CryptoProvider {
    let known = provider.signature_verification_algorithms;
    let all = known.all.iter().copied().chain([&Check as &dyn SignatureVerificationAlgorithm]);
    let mut mapping = known.mapping.to_vec();
    mapping.push((SignatureScheme::ECDSA_NISTP521_SHA512, &[&Check]));
    CryptoProvider {
        signature_verification_algorithms: WebPkiSupportedAlgorithms {
            all: Vec::leak(all.collect()),
            mapping: Vec::leak(mapping),
        },
        key_provider: Box::leak(Box::new(Keys(provider.key_provider))),
        ..provider
    }
}

/// Checks signatures of certificates and handshakes.
#[derive(Debug)]
struct Check;

impl SignatureVerificationAlgorithm for Check {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let key = VerifyingKey::from_sec1_bytes(public_key).map_err(|_| InvalidSignature)?;
        let signature = Signature::from_der(signature).map_err(|_| InvalidSignature)?;
        key.verify(message, &signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_P521
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_SHA512
    }
}

/// Loads private keys of this curve, and leaves all others to the provider.
#[derive(Debug)]
struct Keys(&'static dyn KeyProvider);

impl KeyProvider for Keys {
    fn load_private_key(
        &self,
        key: PrivateKeyDer<'static>,
    ) -> Result<Arc<dyn sign::SigningKey>, Error> {
        let found = match &key {
            PrivateKeyDer::Pkcs8(key) => SecretKey::from_pkcs8_der(key.secret_pkcs8_der()).ok(),
            PrivateKeyDer::Sec1(key) => SecretKey::from_sec1_der(key.secret_sec1_der()).ok(),
            _ => None,
        };
        match found.as_ref().and_then(signing_key) {
            Some(key) => Ok(Arc::new(Key(key))),
            None => self.0.load_private_key(key),
        }
    }
}

/// The private key of a certificate.
#[derive(Clone)]
struct Key(SigningKey);

/// Leaves out the key.
impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("P-521")
    }
}

impl sign::SigningKey for Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn sign::Signer>> {
        let is_offered = offered.contains(&SignatureScheme::ECDSA_NISTP521_SHA512);
        is_offered.then(|| Box::new(self.clone()) as Box<dyn sign::Signer>)
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl sign::Signer for Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature: Signature = self.0.sign(message);
        Ok(DerSignature::from(signature).as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP521_SHA512
    }
}
