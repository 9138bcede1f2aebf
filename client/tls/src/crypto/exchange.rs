//! The groups for the exchange of keys.

use ml_kem::{Encapsulate as _, EncapsulationKey, MlKem768, MlKem1024, TryKeyInit as _};
use p521::PublicKey;
use p521::ecdh::EphemeralSecret;
use p521::elliptic_curve::Generate as _;
use p521::elliptic_curve::sec1::ToSec1Point as _;
use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
use rustls::crypto::{ActiveKeyExchange, CompletedKeyExchange, SharedSecret, SupportedKxGroup};
use rustls::{Error, NamedGroup, PeerMisbehaved, ProtocolVersion};

/// The groups that nearly every client has.
pub(crate) const CHEAP_GROUPS: [&dyn SupportedKxGroup; 2] = [X25519, SECP256R1];

/// These take at least ten times as long. A server of the TLS library would prefer them, so it gets them only for a
/// client that has no other.
pub(crate) const COSTLY_GROUPS: [&dyn SupportedKxGroup; 2] = [SECP384R1, &P521];

/// A curve together with ML-KEM, which withstands quantum computers. Only servers have them, and as the costly ones: a
/// client that offered them would have to repeat its hello to every etcd.
pub(crate) const HYBRID_GROUPS: [&dyn SupportedKxGroup; 3] = [
    &Hybrid { name: NamedGroup::X25519MLKEM768, curve: X25519, point_bytes: 32 },
    &Hybrid { name: NamedGroup::secp256r1MLKEM768, curve: SECP256R1, point_bytes: 65 },
    &Hybrid { name: NamedGroup::secp384r1MLKEM1024, curve: SECP384R1, point_bytes: 97 },
];

#[derive(Debug)]
struct Hybrid {
    name: NamedGroup,
    curve: &'static dyn SupportedKxGroup,
    point_bytes: usize,
}

#[derive(Debug)]
struct P521;

struct Exchange {
    secret: EphemeralSecret,
    public: Vec<u8>,
}

impl SupportedKxGroup for Hybrid {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        Err(Error::General(format!("only a server has {:?}", self.name)))
    }

    /// Shares and secrets are those of both halves, one after the other. Only with X25519 does ML-KEM come first.
    fn start_and_complete(&self, share: &[u8]) -> Result<CompletedKeyExchange, Error> {
        let is_curve_first = self.name != NamedGroup::X25519MLKEM768;
        let key_bytes =
            share.len().checked_sub(self.point_bytes).ok_or(PeerMisbehaved::InvalidKeyShare)?;
        let (first, second) =
            share.split_at(if is_curve_first { self.point_bytes } else { key_bytes });
        let (point, key) = if is_curve_first { (first, second) } else { (second, first) };
        macro_rules! encapsulate {
            ($size:ty) => {{
                let key = EncapsulationKey::<$size>::new_from_slice(key)
                    .map_err(|_| PeerMisbehaved::InvalidKeyShare)?;
                let (sealed, secret) = key.encapsulate();
                (sealed.to_vec(), secret)
            }};
        }
        let (sealed, secret) = match self.name {
            NamedGroup::secp384r1MLKEM1024 => encapsulate!(MlKem1024),
            _ => encapsulate!(MlKem768),
        };
        let curve = self.curve.start_and_complete(point)?;
        let join = |curve: &[u8], other: &[u8]| {
            if is_curve_first { [curve, other] } else { [other, curve] }.concat()
        };
        Ok(CompletedKeyExchange {
            group: self.name,
            pub_key: join(&curve.pub_key, &sealed),
            secret: join(curve.secret.secret_bytes(), &secret).into(),
        })
    }

    fn name(&self) -> NamedGroup {
        self.name
    }

    fn usable_for_version(&self, version: ProtocolVersion) -> bool {
        version == ProtocolVersion::TLSv1_3
    }
}

impl SupportedKxGroup for P521 {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let secret = EphemeralSecret::try_generate().map_err(|_| Error::FailedToGetRandomBytes)?;
        let public = secret.public_key().to_sec1_point(false).as_bytes().to_vec();
        Ok(Box::new(Exchange { secret, public }))
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}

impl ActiveKeyExchange for Exchange {
    fn complete(self: Box<Self>, other: &[u8]) -> Result<SharedSecret, Error> {
        // TLS allows no compressed points, which are shorter.
        let other =
            PublicKey::from_sec1_bytes(other).ok().filter(|_| other.len() == self.public.len());
        let other = other.ok_or(PeerMisbehaved::InvalidKeyShare)?;
        Ok(self.secret.diffie_hellman(&other).raw_secret_bytes().as_slice().into())
    }

    fn pub_key(&self) -> &[u8] {
        &self.public
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}
