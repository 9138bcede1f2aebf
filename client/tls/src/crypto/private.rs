//! Private keys, and the signatures of handshakes that they make.

use std::fmt;
use std::sync::Arc;

use p521::ecdsa::signature::hazmat::PrehashSigner as _;
use pkcs8::{EncodePrivateKey as _, PrivateKeyInfoRef};
use rsa::sha2::{Sha256, Sha384, Sha512};
use rsa::traits::PublicKeyParts as _;
use rsa::{BoxedUint, pkcs1};
use rustls::crypto::ring::sign::{any_eddsa_type, any_supported_type};
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::{Signer, SigningKey};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};
use sec1::EcPrivateKey;
use sec1::der::Decode as _;
use sec1::der::asn1::UintRef;

use super::public::{Curve, Hash, Method, PublicKey, SCHEMES, significant};

/// The private key of a certificate.
pub(crate) struct PrivateKey {
    /// The key for `ring`, if it takes it. It signs wherever it has a scheme that the other end offers.
    fast: Option<Arc<dyn SigningKey>>,
    /// The key for all other signatures.
    general: Option<Arc<General>>,
    algorithm: SignatureAlgorithm,
}

enum General {
    P224(p224::ecdsa::SigningKey),
    P256(p256::ecdsa::SigningKey),
    P384(p384::ecdsa::SigningKey),
    P521(p521::ecdsa::SigningKey),
    Rsa(rsa::PrivateKey),
}

struct GeneralSigner {
    key: Arc<General>,
    scheme: SignatureScheme,
    method: Method,
}

impl PrivateKey {
    /// Reads a key in PKCS #8, PKCS #1 or SEC 1. As in Go, the label of its PEM block does not count.
    pub(crate) fn read(der: &[u8]) -> Option<Self> {
        let Ok(wrapped) = PrivateKeyInfoRef::try_from(der) else {
            return Self::rsa(der).or_else(|| Self::ec(der, None));
        };
        if let Ok(key) = any_eddsa_type(&der.into()) {
            return Some(Self {
                fast: Some(key),
                general: None,
                algorithm: SignatureAlgorithm::ED25519,
            });
        }
        let curve = wrapped.algorithm.parameters_oid().ok().map(|oid| oid.to_string());
        let inner = wrapped.private_key.as_bytes();
        Self::rsa(inner).or_else(|| Self::ec(inner, curve))
    }

    fn rsa(der: &[u8]) -> Option<Self> {
        let algorithm = SignatureAlgorithm::RSA;
        let given = pkcs1::RsaPrivateKeyRef::from_der(der).ok()?;
        if let Ok(key) = any_supported_type(&PrivateKeyDer::Pkcs1(der.into())) {
            return Some(Self { fast: Some(key), general: None, algorithm });
        }
        let number = |given: UintRef<'_>| BoxedUint::from_be_slice_vartime(given.as_bytes());
        let further = given.other_prime_infos.iter().flatten().map(|info| info.prime);
        let primes = [given.prime1, given.prime2].into_iter().chain(further).map(number).collect();
        let [n, e, d] = [given.modulus, given.public_exponent, given.private_exponent].map(number);
        let key = rsa::PrivateKey::from_components(n, e, d, primes).ok()?;
        Some(Self { fast: None, general: Some(Arc::new(General::Rsa(key))), algorithm })
    }

    /// `ring` needs the public half, which a file may lack. So it gets the key anew.
    fn ec(der: &[u8], curve: Option<String>) -> Option<Self> {
        let given = EcPrivateKey::try_from(der).ok()?;
        let curve = curve.or_else(|| Some(given.parameters?.named_curve()?.to_string()))?;
        // Old programs wrote the number with more or fewer leading zeros than the curve asks for.
        let secret = significant(given.private_key);
        macro_rules! on {
            ($curve:ident, $variant:ident) => {{
                let mut bytes = $curve::FieldBytes::default();
                let zeros = bytes.len().checked_sub(secret.len())?;
                bytes[zeros..].copy_from_slice(secret);
                let key = $curve::SecretKey::from_bytes(&bytes).ok()?;
                (key.to_pkcs8_der().ok()?, General::$variant(key.into()))
            }};
        }
        let (whole, general) = match Curve::named(curve).ok()? {
            Curve::P224 => on!(p224, P224),
            Curve::P256 => on!(p256, P256),
            Curve::P384 => on!(p384, P384),
            Curve::P521 => on!(p521, P521),
        };
        let fast = any_supported_type(&PrivateKeyDer::Pkcs8(whole.as_bytes().into())).ok();
        Some(Self { fast, general: Some(Arc::new(general)), algorithm: SignatureAlgorithm::ECDSA })
    }

    /// Whether the public key accepts a signature of this one.
    pub(crate) fn belongs_to(&self, public: &PublicKey<'_>) -> bool {
        let Some(signer) = self.choose_scheme(&SCHEMES.map(|(scheme, _)| scheme)) else {
            return false;
        };
        let method = SCHEMES.iter().find(|(scheme, _)| *scheme == signer.scheme());
        let signed = method.zip(signer.sign(b"probe").ok());
        signed.is_some_and(|((_, method), signed)| public.verifies(*method, b"probe", &signed))
    }
}

impl SigningKey for PrivateKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        if let Some(signer) = self.fast.as_ref().and_then(|key| key.choose_scheme(offered)) {
            return Some(signer);
        }
        let key = Arc::clone(self.general.as_ref()?);
        let possible = SCHEMES
            .into_iter()
            .filter(|(scheme, method)| offered.contains(scheme) && key.can_sign(*method));
        // TLS 1.3 ties a curve to its hash; TLS 1.2 allows any. Only P-521 needs to look beyond the first.
        let is_tied =
            |method| matches!((&*key, method), (General::P521(_), Method::Ecdsa(Hash::Sha512)));
        let (scheme, method) = possible.min_by_key(|(_, method)| !is_tied(*method))?;
        Some(Box::new(GeneralSigner { key, scheme, method }))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        self.algorithm
    }
}

impl General {
    fn can_sign(&self, method: Method) -> bool {
        match (self, method) {
            // The padding holds the hash, as much salt, and two more bytes.
            (Self::Rsa(key), Method::Pss(hash)) => key.size() >= 2 * hash.bytes() + 2,
            (Self::Rsa(_), method) => matches!(method, Method::Pkcs1(_)),
            (_, method) => matches!(method, Method::Ecdsa(_)),
        }
    }

    fn sign(&self, method: Method, message: &[u8]) -> Option<Vec<u8>> {
        macro_rules! by {
            ($curve:ident, $key:ident, $hash:ident) => {{
                let signed: $curve::ecdsa::Signature =
                    $key.sign_prehash($hash.of(message).as_ref()).ok()?;
                Some(signed.to_der().as_bytes().to_vec())
            }};
        }
        match (self, method) {
            (Self::P224(key), Method::Ecdsa(hash)) => by!(p224, key, hash),
            (Self::P256(key), Method::Ecdsa(hash)) => by!(p256, key, hash),
            (Self::P384(key), Method::Ecdsa(hash)) => by!(p384, key, hash),
            (Self::P521(key), Method::Ecdsa(hash)) => by!(p521, key, hash),
            (Self::Rsa(key), Method::Pss(Hash::Sha256)) => key.pss_sign::<Sha256>(message).ok(),
            (Self::Rsa(key), Method::Pss(Hash::Sha384)) => key.pss_sign::<Sha384>(message).ok(),
            (Self::Rsa(key), Method::Pss(Hash::Sha512)) => key.pss_sign::<Sha512>(message).ok(),
            (Self::Rsa(key), Method::Pkcs1(Hash::Sha256)) => {
                key.pkcs1v15_sign::<Sha256>(message).ok()
            }
            (Self::Rsa(key), Method::Pkcs1(Hash::Sha384)) => {
                key.pkcs1v15_sign::<Sha384>(message).ok()
            }
            (Self::Rsa(key), Method::Pkcs1(Hash::Sha512)) => {
                key.pkcs1v15_sign::<Sha512>(message).ok()
            }
            _ => None,
        }
    }
}

impl Signer for GeneralSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signed = self.key.sign(self.method, message);
        signed.ok_or_else(|| Error::General(format!("the key cannot sign with {:?}", self.scheme)))
    }

    fn scheme(&self) -> SignatureScheme {
        self.scheme
    }
}

/// Leaves out the key.
impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.algorithm.fmt(f)
    }
}

/// Leaves out the key.
impl fmt::Debug for GeneralSigner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.scheme.fmt(f)
    }
}
