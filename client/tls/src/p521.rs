//! The method ES512 of JSON Web Tokens, which their library lacks.

use p521::ecdsa::signature::{Signer as _, Verifier as _};
use p521::ecdsa::{Signature, SigningKey, VerifyingKey};
use p521::pkcs8::{DecodePrivateKey as _, DecodePublicKey as _};
use p521::{PublicKey, SecretKey};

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
        Some(Self(key.ok()?.into()))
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
