//! The keys of JSON Web Tokens, from the files that etcd reads.
//!
//! A private key is PKCS#8, PKCS#1 or SEC1; a public key is SPKI, PKCS#1 or a certificate. As in etcd, the label of a PEM
//! block does not count, either key is enough, and two keys must belong together.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, crypto};
use kvd_config::JwtConfig;
use kvd_tls::p521::{TokenSigner, TokenVerifier};
use pkcs8::der::asn1::OctetStringRef;
use pkcs8::{AlgorithmIdentifierRef, ObjectIdentifier, PrivateKeyInfoRef, SubjectPublicKeyInfoRef};
use ring::signature::{Ed25519KeyPair, KeyPair as _, RsaKeyPair};
use sec1::der::Encode as _;
use sec1::{EcPrivateKey, LineEnding, pem};
use x509_parser::pem::Pem;
use x509_parser::prelude::{FromDer as _, X509Certificate};
use x509_parser::public_key::RSAPublicKey;

const RSA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.1");
const ED25519: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.101.112");
const EC: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.2.1");
const P256: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.3.1.7");
const P384: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.132.0.34");
const P521: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.132.0.35");

/// The sizes of RSA keys whose signatures `ring` checks, in bits.
const RSA_BITS: std::ops::RangeInclusive<usize> = 2048..=8192;

/// The keys of one method. `signs` is `None` without a private key.
pub(super) enum Keys {
    Library {
        method: Algorithm,
        checks: DecodingKey,
        signs: Option<EncodingKey>,
    },
    /// The library lacks this method.
    Es512 {
        checks: Box<TokenVerifier>,
        signs: Option<Box<TokenSigner>>,
    },
}

/// A file with a key.
struct File {
    /// The option and its path, for errors.
    name: String,
    content: Vec<u8>,
}

impl Keys {
    /// Reads the files, and makes sure that the member would accept its own tokens.
    pub(super) fn read(config: &JwtConfig) -> anyhow::Result<Self> {
        use Algorithm::{ES256, ES384, EdDSA, HS256, HS384, HS512};
        let private = File::read("priv-key", config.private_key.as_ref())?;
        if let Ok(method @ (HS256 | HS384 | HS512)) = config.method.parse() {
            return Self::secret(method, private.as_ref());
        }
        let public = File::read("pub-key", config.public_key.as_ref())?;
        let (private, public) = (private.as_ref(), public.as_ref());
        let keys = match config.method.parse() {
            Ok(ES256) => Self::ec(ES256, P256, "the curve P-256", private, public),
            Ok(ES384) => Self::ec(ES384, P384, "the curve P-384", private, public),
            Ok(EdDSA) => Self::ed25519(private, public),
            Ok(method) => Self::rsa(method, private, public),
            Err(_) if config.method == "ES512" => Self::es512(private, public),
            Err(_) => bail!(
                "sign-method is one of HS256, HS384, HS512, RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384, \
                 ES512 and EdDSA, not {:?}",
                config.method
            ),
        }?;
        if let Some(private) = private {
            let signature = keys.sign("probe");
            ensure!(
                signature.is_some_and(|signature| keys.verify("probe", &signature)),
                "{} and {} do not belong together",
                private.name,
                public.map_or("its public key", |public| &public.name)
            );
        }
        Ok(keys)
    }

    /// The signature of a text, as it stands in a token; `None` without a private key.
    pub(super) fn sign(&self, text: &str) -> Option<String> {
        let text = text.as_bytes();
        match self {
            Self::Library { method, signs, .. } => {
                crypto::sign(text, signs.as_ref()?, *method).ok()
            }
            Self::Es512 { signs, .. } => Some(URL_SAFE_NO_PAD.encode(signs.as_ref()?.sign(text))),
        }
    }

    /// Whether this is a signature of the text.
    pub(super) fn verify(&self, text: &str, signature: &str) -> bool {
        let text = text.as_bytes();
        match self {
            Self::Library { method, checks, .. } => {
                crypto::verify(signature, text, checks, *method).unwrap_or(false)
            }
            Self::Es512 { checks, .. } => {
                URL_SAFE_NO_PAD.decode(signature).is_ok_and(|it| checks.verify(text, &it))
            }
        }
    }

    fn secret(method: Algorithm, private: Option<&File>) -> anyhow::Result<Self> {
        // `echo "$UNSET" >FILE` writes a line break.
        let secret = private.map(|file| &file.content).filter(|it| !it.trim_ascii().is_empty());
        let secret = secret.context(
            "priv-key is missing or empty: the HS methods need a secret, or any client could sign tokens",
        )?;
        let signs = Some(EncodingKey::from_secret(secret));
        Ok(Self::Library { method, checks: DecodingKey::from_secret(secret), signs })
    }

    fn rsa(
        method: Algorithm,
        private: Option<&File>,
        public: Option<&File>,
    ) -> anyhow::Result<Self> {
        let private = find(private, "private RSA key of 2048, 3072 or 4096 bits", |der| {
            let der = unwrapped(der, RSA, None)?;
            let own = RsaKeyPair::from_der(der).ok()?.public().as_ref().to_vec();
            Some((EncodingKey::from_rsa_der(der), own))
        })?;
        let public = find(public, "public RSA key of 2048 to 8192 bits", |der| {
            let key = public_key(der, RSA, None).unwrap_or(der);
            let bits = RSAPublicKey::from_der(key).ok()?.1.key_size();
            RSA_BITS.contains(&bits).then(|| key.to_vec())
        })?;
        let (signs, own) = private.unzip();
        let checks = DecodingKey::from_rsa_der(&either(public, own)?);
        Ok(Self::Library { method, checks, signs })
    }

    fn ed25519(private: Option<&File>, public: Option<&File>) -> anyhow::Result<Self> {
        let private = find(private, "private Ed25519 key", |der| {
            let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).ok()?;
            Some((EncodingKey::from_ed_der(der), pair.public_key().as_ref().to_vec()))
        })?;
        let public = find(public, "public Ed25519 key", |der| {
            public_key(der, ED25519, None).map(<[u8]>::to_vec)
        })?;
        let (signs, own) = private.unzip();
        let checks = DecodingKey::from_ed_der(&either(public, own)?);
        Ok(Self::Library { method: Algorithm::EdDSA, checks, signs })
    }

    fn ec(
        method: Algorithm,
        curve: ObjectIdentifier,
        name: &str,
        private: Option<&File>,
        public: Option<&File>,
    ) -> anyhow::Result<Self> {
        let public = find(public, &format!("public key on {name}"), |der| {
            public_key(der, EC, Some(curve)).map(<[u8]>::to_vec)
        })?;
        let private = find(private, &format!("private key on {name}"), |der| {
            let key = ec_key(der, curve)?;
            Some((key.private_key.to_vec(), key.public_key.map(<[u8]>::to_vec)))
        })?;
        let (secret, own) = private.unzip();
        let point = public.or(own.flatten());
        ensure!(
            point.is_some() || secret.is_none(),
            "priv-key does not contain its public key: add pub-key, which `openssl pkey -pubout` writes"
        );
        let point = either(point, None)?;
        // The library reads only PKCS#8, and only with the public key in it.
        let pkcs8 = |secret: Vec<u8>| {
            let key =
                EcPrivateKey { private_key: &secret, parameters: None, public_key: Some(&point) };
            let algorithm = AlgorithmIdentifierRef { oid: EC, parameters: Some((&curve).into()) };
            PrivateKeyInfoRef::new(algorithm, OctetStringRef::new(&key.to_der().ok()?).ok()?)
                .to_der()
                .ok()
        };
        let signs = secret.and_then(pkcs8).map(|der| EncodingKey::from_ec_der(&der));
        Ok(Self::Library { method, checks: DecodingKey::from_ec_der(&point), signs })
    }

    fn es512(private: Option<&File>, public: Option<&File>) -> anyhow::Result<Self> {
        let text = |label, der: &[u8]| pem::encode_string(label, LineEnding::LF, der).ok();
        let signs = find(private, "private key on the curve P-521", |der| {
            TokenSigner::from_pem(&text("EC PRIVATE KEY", &ec_key(der, P521)?.to_der().ok()?)?)
        })?;
        let public = find(public, "public key on the curve P-521", |der| {
            TokenVerifier::from_pem(&text("PUBLIC KEY", key_info(der))?)
        })?;
        let checks = either(public, signs.as_ref().map(TokenSigner::verifier))?;
        Ok(Self::Es512 { checks: Box::new(checks), signs: signs.map(Box::new) })
    }
}

impl File {
    /// As in etcd, an empty path or an empty file is like a missing option.
    fn read(option: &str, path: Option<&PathBuf>) -> anyhow::Result<Option<Self>> {
        let Some(path) = path.filter(|path| *path != Path::new("")) else { return Ok(None) };
        let name = format!("{option}={}", path.display());
        let content = fs::read(path).with_context(|| name.clone())?;
        Ok((!content.is_empty()).then_some(Self { name, content }))
    }
}

/// The first PEM block that `parse` accepts, if there is a file.
fn find<T>(
    file: Option<&File>,
    what: &str,
    parse: impl Fn(&[u8]) -> Option<T>,
) -> anyhow::Result<Option<T>> {
    let Some(File { name, content }) = file else { return Ok(None) };
    let mut blocks = Pem::iter_from_buffer(content).map_while(Result::ok);
    let found = blocks.find_map(|block| parse(&block.contents));
    Ok(Some(found.with_context(|| format!("{name} has no {what} in unencrypted PEM format"))?))
}

/// The public key of `pub-key`, or else that of `priv-key`.
fn either<T>(public: Option<T>, of_private: Option<T>) -> anyhow::Result<T> {
    public
        .or(of_private)
        .context("priv-key and pub-key are missing or empty: one of them is needed")
}

/// The key inside PKCS#8 if it is of this algorithm and curve, or the input if it is no PKCS#8.
fn unwrapped(
    der: &[u8],
    algorithm: ObjectIdentifier,
    curve: Option<ObjectIdentifier>,
) -> Option<&[u8]> {
    let Ok(info) = PrivateKeyInfoRef::try_from(der) else { return Some(der) };
    (info.algorithm.oids().ok()? == (algorithm, curve)).then_some(info.private_key.as_bytes())
}

fn ec_key(der: &[u8], curve: ObjectIdentifier) -> Option<EcPrivateKey<'_>> {
    let key = EcPrivateKey::try_from(unwrapped(der, EC, Some(curve))?).ok()?;
    key.parameters.is_none_or(|named| named.named_curve() == Some(curve)).then_some(key)
}

/// The SPKI of a certificate, or the input if it is no certificate.
fn key_info(der: &[u8]) -> &[u8] {
    X509Certificate::from_der(der).map_or(der, |(_, read)| read.tbs_certificate.subject_pki.raw)
}

/// The bare key of a certificate or an SPKI, if it is of this algorithm and curve.
fn public_key(
    der: &[u8],
    algorithm: ObjectIdentifier,
    curve: Option<ObjectIdentifier>,
) -> Option<&[u8]> {
    let info = SubjectPublicKeyInfoRef::try_from(key_info(der)).ok()?;
    let is_wanted = info.algorithm.oids().ok()? == (algorithm, curve);
    info.subject_public_key.as_bytes().filter(|_| is_wanted)
}
