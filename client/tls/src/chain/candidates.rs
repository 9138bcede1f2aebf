//! The certificates that may be on a path, and which of their keys may be used.
//!
//! Any caller can send a chain, and chooses its keys. So signatures are checked from the trusted end downwards: a sent
//! key is used only after a trusted authority has vouched for it, directly or through other authorities.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use super::{Link, SIGNATURES_MAX, Trusted};
use crate::certificate::date;
use crate::crypto::{Method, PublicKey, Unsupported};
use crate::refusal::Cause;

/// A certificate that may be on a path.
pub(super) struct Candidate<'a> {
    pub(super) link: Link<'a>,
    /// Its place among the candidates.
    pub(super) at: usize,
    pub(super) is_trusted: bool,
    /// Many paths can lead to one large certificate, so it is examined only once.
    flaw: OnceCell<Option<Flaw>>,
}

/// Why a certificate cannot be on any path. The words follow its name.
type Flaw = (Cause, String);

/// The results of signatures, and the keys that may be used.
#[derive(Default)]
pub(super) struct Signatures {
    /// By the places of a certificate and of its signer.
    checked: BTreeMap<(usize, usize), bool>,
    /// The places of the sent authorities for which a trusted one vouches.
    vouched: BTreeSet<usize>,
    /// Whether [`SIGNATURES_MAX`] has ended the search for them.
    pub(super) is_cut_short: bool,
}

/// The certificates to which the names of issuers lead from `first`: the trusted ones, and then the sent ones in their
/// order. No signature is checked.
pub(super) fn gather<'a>(
    first: &Link<'a>,
    sent: Vec<Link<'a>>,
    trusted: &'a [Trusted],
) -> Vec<Candidate<'a>> {
    let mut issuers = BTreeMap::<_, Vec<_>>::new();
    for link in &sent {
        issuers.entry(link.subject()).or_default().push(link.issuer());
    }
    let (mut wanted, mut open) = (BTreeSet::new(), vec![first.issuer()]);
    while let Some(name) = open.pop() {
        wanted.insert(name);
        open.extend(issuers.remove(name).unwrap_or_default());
    }
    let trusted = trusted.iter().filter(|one| wanted.contains(one.certificate.subject.as_slice()));
    let trusted = trusted.filter_map(|one| Link::read(&one.der)).map(|link| (link, true));
    let sent = sent.into_iter().filter(|link| wanted.contains(link.subject()));
    // A copy opens no further path.
    let mut seen = BTreeSet::new();
    let all =
        trusted.chain(sent.map(|link| (link, false))).filter(|(link, _)| seen.insert(link.der));
    all.zip(1..).map(|((link, is_trusted), at)| Candidate::new(link, at, is_trusted)).collect()
}

impl<'a> Candidate<'a> {
    /// The first certificate of a chain.
    pub(super) fn first(link: Link<'a>) -> Self {
        Self::new(link, 0, false)
    }

    fn new(link: Link<'a>, at: usize, is_trusted: bool) -> Self {
        Self { link, at, is_trusted, flaw: OnceCell::new() }
    }

    /// Checks it by itself. `now` must be the same in each call.
    pub(super) fn flaw(&self, now: i64) -> Option<&Flaw> {
        self.flaw.get_or_init(|| self.examine(now)).as_ref()
    }

    fn examine(&self, now: i64) -> Option<Flaw> {
        let own = &self.link.certificate;
        let clock = || format!("the clock here says {}", date(now));
        if now > own.not_after {
            return Some((
                Cause::Expired,
                format!("expired at {}; {}", date(own.not_after), clock()),
            ));
        }
        if now < own.not_before {
            let why = format!("is valid only from {}; {}", date(own.not_before), clock());
            return Some((Cause::NotYetValid, why));
        }
        let key = || self.key().err().map(|why| why.to_string());
        self.link.defect(self.is_trusted).or_else(key).map(|why| (Cause::BadCertificate, why))
    }

    pub(super) fn key(&self) -> Result<PublicKey<'_>, Unsupported> {
        if self.is_trusted { self.link.key() } else { self.link.sent_key() }
    }

    fn is_sound_authority(&self, now: i64) -> bool {
        self.link.may_sign(self.is_trusted) && self.flaw(now).is_none()
    }
}

impl Signatures {
    /// Finds the sent authorities for which a trusted one vouches.
    pub(super) fn vouch(all: &[Candidate<'_>], now: i64) -> Self {
        let mut this = Self::default();
        let mut by_issuer = BTreeMap::<_, Vec<_>>::new();
        for one in all.iter().filter(|one| !one.is_trusted) {
            by_issuer.entry(one.link.issuer()).or_default().push(one);
        }
        // Pairs whose key identifiers match come first, so that many namesakes do not use up the limit.
        let pairs = |signer| {
            let signer: &Candidate<'_> = signer;
            let children = by_issuer.get(signer.link.subject()).into_iter().flatten();
            children.map(move |child| {
                ((!child.link.names_key_of(&signer.link), child.at, signer.at), (*child, signer))
            })
        };
        let mut open: BTreeMap<_, _> =
            all.iter().filter(|one| one.is_trusted).flat_map(pairs).collect();
        while let Some((_, (child, signer))) = open.pop_first() {
            if this.vouched.contains(&child.at) {
                continue;
            }
            if this.checked.len() == SIGNATURES_MAX {
                this.is_cut_short = true;
                break;
            }
            if this.check(child, signer) == Some(true)
                && signer.is_sound_authority(now)
                && child.is_sound_authority(now)
            {
                this.vouched.insert(child.at);
                open.extend(pairs(child));
            }
        }
        this
    }

    /// Whether the key of this certificate may be used.
    pub(super) fn may_use(&self, signer: &Candidate<'_>) -> bool {
        signer.is_trusted || self.vouched.contains(&signer.at)
    }

    /// Whether the key of `signer` has signed `child`; `None` if that key may not be used.
    pub(super) fn check(&mut self, child: &Candidate<'_>, signer: &Candidate<'_>) -> Option<bool> {
        let verify = || match (signer.key(), Method::read(&child.link.x509.signature_algorithm)) {
            (Ok(key), Ok(method)) => child.link.is_signed_by(&key, method),
            _ => false,
        };
        self.may_use(signer)
            .then(|| *self.checked.entry((child.at, signer.at)).or_insert_with(verify))
    }
}
