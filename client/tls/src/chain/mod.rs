//! Judges a chain of certificates as Go's `crypto/x509` does; pure.
//!
//! The TLS library has the rules of the public web, which refuse much that private CAs issue, and no library has Go's.
//! `tests/peers/certificates` compares these rules with Go itself.
//!
//! One difference is deliberate: Go refuses some malformed details that restrict nothing. They get a [`Warning`].

mod link;
mod names;
mod policies;

use crate::certificate::{Certificate, date, text_of};
use crate::crypto::{Method, PublicKey, Unsupported};
use crate::refusal::{Cause, End, Refusal};

pub(crate) use self::link::Link;
pub use self::link::Warning;

/// Limits the work for a chain in which many certificates have the same name, as in Go.
const SIGNATURES_MAX: usize = 100;

/// Limits the work for an RSA key that the other end sends, as in Go.
const SENT_RSA_BITS_MAX: usize = 8192;

/// The number of trusted authorities that a refusal names.
const AUTHORITIES_NAMED: usize = 4;

/// A certificate that an end trusts.
#[derive(Clone, Debug)]
pub(crate) struct Trusted {
    pub(crate) der: Vec<u8>,
    pub(crate) certificate: Certificate,
}

/// The claim of a chain.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Claim<'a> {
    /// The end that presents the chain.
    pub(crate) owner: End,
    /// The name or address of that end, if it must be in the certificate.
    pub(crate) host: Option<&'a str>,
    /// Seconds since 1970.
    pub(crate) now: i64,
}

/// The search for a path from a certificate to a trusted one.
struct Search<'a> {
    claim: Claim<'a>,
    trusted: &'a [Trusted],
    sent: &'a [Link<'a>],
    signatures: usize,
}

/// Why a path ends.
enum DeadEnd {
    /// No certificate at hand made the signature.
    NoSigner(Refusal),
    /// The signer was found, and is at fault. This says more.
    Fault(Refusal),
}

/// Checks that a trusted certificate is the first of a chain, or vouches for it.
pub(crate) fn verify<'a>(
    first: &'a [u8],
    others: impl Iterator<Item = &'a [u8]>,
    trusted: &'a [Trusted],
    claim: Claim<'a>,
) -> Result<Vec<Warning>, Refusal> {
    let own = Link::read(first).ok_or_else(|| damaged(claim.owner))?;
    let others: Vec<_> = others.map(Link::read).collect();
    let has_damaged = others.iter().any(Option::is_none);
    let sent: Vec<_> = others.into_iter().flatten().collect();
    let mut search = Search { claim, trusted, sent: &sent, signatures: 0 };
    let is_trusted = trusted.iter().any(|one| one.der == first);
    let path = [&own];
    search.check(&path, false)?;
    if let Some(host) = claim.host.filter(|host| !own.certificate.is_valid_for(host)) {
        return Err(search.refusal(&path, Cause::WrongName, wrong_name(&own.certificate, host)));
    }
    let mut warnings = match is_trusted {
        true => search.conclude(&path)?,
        false => search.extend(&path).map_err(DeadEnd::into_refusal)?,
    };
    warnings.extend(own.warnings_as_first());
    warnings.extend(has_damaged.then(|| own.oddity("is followed by a damaged certificate")));
    Ok(warnings)
}

pub(crate) fn damaged(owner: End) -> Refusal {
    Refusal::new(Cause::BadCertificate, format!("the {}'s certificate is damaged", owner.name()))
}

fn wrong_name(certificate: &Certificate, host: &str) -> String {
    let names = certificate.names();
    if names.is_empty() {
        return format!(
            "is valid for no name, so not for {host}: only subjectAltName counts, not the common name"
        );
    }
    format!("is valid for {}, but not for {host}", names.join(", "))
}

impl DeadEnd {
    fn into_refusal(self) -> Refusal {
        let (Self::NoSigner(refusal) | Self::Fault(refusal)) = self;
        refusal
    }
}

impl Search<'_> {
    /// Tries each certificate that may have signed the last one of a path.
    fn extend(&mut self, path: &[&Link<'_>]) -> Result<Vec<Warning>, DeadEnd> {
        let child = path[path.len() - 1];
        let (trusted, sent) = (self.trusted, self.sent);
        let is_named = |signer: &Certificate| child.certificate.names_as_signer(signer);
        let trusted = trusted.iter().filter(|one| is_named(&one.certificate));
        let trusted: Vec<_> = trusted.filter_map(|one| Link::read(&one.der)).collect();
        let sent = sent.iter().filter(|one| is_named(&one.certificate));
        let candidates = trusted.iter().map(|one| (one, true)).chain(sent.map(|one| (one, false)));
        let mut failed = None;
        for (signer, is_trusted) in candidates {
            if path.iter().any(|earlier| earlier.is_same_as(signer)) {
                continue;
            }
            self.signatures += 1;
            if self.signatures > SIGNATURES_MAX {
                let why =
                    format!("needs more than {SIGNATURES_MAX} attempts to find its authority");
                return Err(DeadEnd::Fault(self.refusal(&path[..1], Cause::BadCertificate, why)));
            }
            match (self.follow(&[path, &[signer]].concat(), is_trusted), &failed) {
                (Ok(warnings), _) => return Ok(warnings),
                (Err(end), None) | (Err(end @ DeadEnd::Fault(_)), Some(DeadEnd::NoSigner(_))) => {
                    failed = Some(end)
                }
                (Err(_), Some(_)) => {}
            }
        }
        Err(failed.unwrap_or_else(|| DeadEnd::NoSigner(self.unknown(path))))
    }

    /// Checks the newest step of a path, and goes on from there.
    fn follow(&mut self, path: &[&Link<'_>], is_trusted: bool) -> Result<Vec<Warning>, DeadEnd> {
        let (below, signer) = (&path[..path.len() - 1], path[path.len() - 1]);
        let child = below[below.len() - 1];
        let unsupported =
            |path, why: Unsupported| DeadEnd::Fault(self.refusal(path, Cause::BadCertificate, why));
        let method =
            Method::read(&child.x509.signature_algorithm).map_err(|why| unsupported(below, why))?;
        let key = signer.key().map_err(|why| unsupported(path, why))?;
        if !child.is_signed_by(&key, method) {
            let (issuer, kind) =
                (signer.certificate.owner(), if is_trusted { "trusted" } else { "sent" });
            let why = format!(
                "was signed by {issuer}, but not with the key of the {kind} certificate of that name: there are two \
                 authorities with one name"
            );
            return Err(DeadEnd::NoSigner(self.refusal(below, Cause::UnknownAuthority, why)));
        }
        self.check(path, is_trusted).map_err(DeadEnd::Fault)?;
        match is_trusted {
            true => self.conclude(path).map_err(DeadEnd::Fault),
            false => self.extend(path),
        }
    }

    /// Checks the last certificate of a path by itself.
    fn check(&self, path: &[&Link<'_>], is_trusted: bool) -> Result<(), Refusal> {
        let link = path[path.len() - 1];
        let refuse = |cause, why: String| Err(self.refusal(path, cause, why));
        let (now, own) = (self.claim.now, &link.certificate);
        let clock = || format!("the clock here says {}", date(now));
        if now > own.not_after {
            return refuse(
                Cause::Expired,
                format!("expired at {}; {}", date(own.not_after), clock()),
            );
        }
        if now < own.not_before {
            return refuse(
                Cause::NotYetValid,
                format!("is valid only from {}; {}", date(own.not_before), clock()),
            );
        }
        if let Some(defect) = link.defect(is_trusted) {
            return refuse(Cause::BadCertificate, defect);
        }
        match link.key() {
            Err(why) => return refuse(Cause::BadCertificate, why.to_string()),
            Ok(PublicKey::Rsa { bits, .. }) if bits > SENT_RSA_BITS_MAX && !is_trusted => {
                return refuse(
                    Cause::BadCertificate,
                    Unsupported::LongKey(bits, SENT_RSA_BITS_MAX).to_string(),
                );
            }
            Ok(_) => {}
        }
        if let Some(between) = path.len().checked_sub(2) {
            if !link.may_sign(is_trusted) {
                let cause =
                    if is_trusted { Cause::UnknownAuthority } else { Cause::BadCertificate };
                return refuse(
                    cause,
                    "is no authority: it lacks CA:TRUE or keyCertSign".to_owned(),
                );
            }
            if let Some(max) = link.path_length().filter(|max| between > *max) {
                let why =
                    format!("allows {max} authorities below it (pathlen), but there are {between}");
                return refuse(Cause::BadCertificate, why);
            }
        }
        if !link.is_for(self.claim.owner) {
            let purpose = self.claim.owner.name();
            let why = format!("is not for this purpose: its extendedKeyUsage lacks {purpose}Auth");
            return refuse(Cause::BadCertificate, why);
        }
        Ok(())
    }

    /// Checks the restrictions that span a whole path.
    fn conclude(&self, path: &[&Link<'_>]) -> Result<Vec<Warning>, Refusal> {
        let mut warnings: Vec<_> = path.iter().flat_map(|link| link.warnings()).collect();
        for (at, signer) in path.iter().enumerate() {
            let Some(constraints) = signer.name_constraints() else { continue };
            for link in &path[..at] {
                for name in &link.alternative_names() {
                    match constraints.judge(name) {
                        names::Verdict::Allowed => {}
                        names::Verdict::Malformed => {
                            warnings.push(
                                link.oddity(
                                    "has a malformed name, and its authority restricts names",
                                ),
                            );
                        }
                        names::Verdict::Refused(name) => {
                            let why =
                                format!("may not vouch for {name}: its nameConstraints forbid it");
                            return Err(self.refusal(&path[..=at], Cause::BadCertificate, why));
                        }
                    }
                }
            }
        }
        // The policies of the trusted certificate do not count.
        if !policies::hold(&path[..path.len() - 1]) {
            let why =
                "has no policy that all its authorities allow, and policyConstraints demand one";
            return Err(self.refusal(&path[..1], Cause::BadCertificate, why));
        }
        Ok(warnings)
    }

    /// Explains that no certificate at hand has the name of the signer that a path needs next.
    fn unknown(&self, path: &[&Link<'_>]) -> Refusal {
        let last = path[path.len() - 1];
        // Such a signature is refused even if the authority is trusted.
        if let Err(why) = Method::read(&last.x509.signature_algorithm)
            && !last.is_self_issued()
        {
            return self.refusal(path, Cause::BadCertificate, why);
        }
        let issuer = &last.certificate.issuer;
        let namesake = self.trusted.iter().find(|one| one.certificate.common_name == *issuer);
        let why = match namesake.and_then(|one| Link::read(&one.der)) {
            Some(namesake) => {
                let (wanted, known) =
                    (text_of(last.x509.issuer()), text_of(namesake.x509.subject()));
                match wanted == known {
                    true => format!(
                        "names its authority ({wanted}) in another encoding than the trusted certificate does"
                    ),
                    false => format!(
                        "was signed by \"{wanted}\", but the trusted authority is \"{known}\""
                    ),
                }
            }
            None => {
                let known = self.trusted.iter().take(AUTHORITIES_NAMED);
                let mut known: Vec<_> = known.map(|one| one.certificate.owner()).collect();
                known.extend((self.trusted.len() > known.len()).then(|| "…".to_owned()));
                let known = known.join(", ");
                format!(
                    "was signed by {issuer}, which is not among the trusted authorities ({known})"
                )
            }
        };
        // A root that came with the chain is the authority in question.
        let about =
            if last.is_self_issued() && path.len() > 1 { &path[..path.len() - 1] } else { path };
        self.refusal(about, Cause::UnknownAuthority, why)
    }

    /// A refusal because of the last certificate of a path. `why` follows that certificate's name.
    fn refusal(&self, path: &[&Link<'_>], cause: Cause, why: impl std::fmt::Display) -> Refusal {
        let (end, owner) = (self.claim.owner.name(), path[0].certificate.owner());
        let text = match path {
            [_, .., last] => {
                let signer = last.certificate.owner();
                format!(
                    "the {end}'s certificate ({owner}) depends on the certificate {signer}, which {why}"
                )
            }
            _ => format!("the {end}'s certificate ({owner}) {why}"),
        };
        Refusal::new(cause, text)
    }
}
