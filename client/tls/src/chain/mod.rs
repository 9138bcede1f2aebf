//! Judges a chain of certificates as Go's `crypto/x509` does; pure.
//!
//! The TLS library has the rules of the public web, which refuse much that private CAs issue, and no library has Go's.
//! `tests/peers/certificates` compares these rules with Go itself.
//!
//! Two differences are deliberate. Go refuses some malformed details that restrict nothing; they get a [`Warning`]. And
//! Go skips empty parts of names and bytes after a field; they are refused, because parsers disagree about them.

mod candidates;
mod link;
mod names;
mod policies;
mod subtrees;

use std::collections::BTreeMap;

use self::candidates::{Candidate, Signatures};
use self::names::Verdict;
use crate::certificate::{Certificate, text_of};
use crate::crypto::{Method, Unsupported};
use crate::refusal::{Cause, End, Refusal};

pub(crate) use self::link::Link;
pub use self::link::Warning;

/// Limits the work for a chain in which many certificates have the same name, as in Go.
const SIGNATURES_MAX: usize = 100;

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
    candidates: &'a [Candidate<'a>],
    signatures: Signatures,
    /// The verdicts on names, by the places of their certificate and of the authority with the constraints.
    verdicts: BTreeMap<(usize, usize), Verdict>,
    attempts: usize,
    /// Whether the search only looks for the reason of a refusal. It then also passes authorities whose keys may not be
    /// used, as if they had made the signatures.
    is_explaining: bool,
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
    let own = Candidate::first(Link::read(first).ok_or_else(|| damaged(claim.owner))?);
    let others: Vec<_> = others.map(Link::read).collect();
    let has_damaged = others.iter().any(Option::is_none);
    let candidates = candidates::gather(&own.link, others.into_iter().flatten().collect(), trusted);
    let mut search = Search {
        claim,
        trusted,
        candidates: &candidates,
        signatures: Signatures::default(),
        verdicts: BTreeMap::new(),
        attempts: 0,
        is_explaining: false,
    };
    let (path, own) = ([&own], &own.link);
    search.check(&path)?;
    if let Some(host) = claim.host.filter(|host| !own.certificate.is_valid_for(host)) {
        return Err(search.refusal(&path, Cause::WrongName, wrong_name(&own.certificate, host)));
    }
    let mut warnings = match trusted.iter().any(|one| one.der == first) {
        true => search.conclude(&path)?,
        false => search.find(&path)?,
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
    /// Finds a path from the first certificate of a chain, or the reason why there is none.
    fn find(&mut self, path: &[&Candidate<'_>]) -> Result<Vec<Warning>, Refusal> {
        self.signatures = Signatures::vouch(self.candidates, self.claim.now);
        let end = match self.extend(path) {
            Ok(warnings) => return Ok(warnings),
            Err(end) => end,
        };
        if self.signatures.is_cut_short {
            return Err(self.too_many_attempts(path));
        }
        if self.candidates.iter().all(|one| self.signatures.may_use(one)) {
            return Err(end.into_refusal());
        }
        // This search skips signatures, so its success must never count.
        (self.is_explaining, self.attempts) = (true, 0);
        Err(self.extend(path).err().unwrap_or(end).into_refusal())
    }

    /// Tries each certificate that may have signed the last one of a path.
    fn extend(&mut self, path: &[&Candidate<'_>]) -> Result<Vec<Warning>, DeadEnd> {
        let issuer = path[path.len() - 1].link.issuer();
        let mut failed = None;
        for signer in self.candidates.iter().filter(|one| one.link.subject() == issuer) {
            let is_vouched = self.signatures.may_use(signer);
            if !is_vouched && !self.is_explaining {
                continue;
            }
            // A stranger can fill a chain with circles, so each comparison with such a certificate counts.
            let is_circle = path.iter().any(|earlier| earlier.link.is_same_as(&signer.link));
            self.attempts += usize::from(!is_circle || !is_vouched);
            if self.attempts > SIGNATURES_MAX {
                return Err(DeadEnd::Fault(self.too_many_attempts(path)));
            }
            if is_circle {
                continue;
            }
            match (self.follow(&[path, &[signer]].concat()), &failed) {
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
    fn follow(&mut self, path: &[&Candidate<'_>]) -> Result<Vec<Warning>, DeadEnd> {
        let (below, signer) = (&path[..path.len() - 1], path[path.len() - 1]);
        let child = below[below.len() - 1];
        let unsupported =
            |path, why: Unsupported| DeadEnd::Fault(self.refusal(path, Cause::BadCertificate, why));
        Method::read(&child.link.x509.signature_algorithm)
            .map_err(|why| unsupported(below, why))?;
        signer.key().map_err(|why| unsupported(path, why))?;
        if !self.signatures.check(child, signer).unwrap_or(self.is_explaining) {
            let issuer = signer.link.certificate.owner();
            let kind = if signer.is_trusted { "trusted" } else { "sent" };
            let why = format!(
                "was signed by {issuer}, but not with the key of the {kind} certificate of that name: there are two \
                 authorities with one name"
            );
            return Err(DeadEnd::NoSigner(self.refusal(below, Cause::UnknownAuthority, why)));
        }
        self.check(path).map_err(DeadEnd::Fault)?;
        match signer.is_trusted {
            true => self.conclude(path).map_err(DeadEnd::Fault),
            false => self.extend(path),
        }
    }

    /// Checks the last certificate of a path by itself.
    fn check(&self, path: &[&Candidate<'_>]) -> Result<(), Refusal> {
        let last = path[path.len() - 1];
        let (link, is_trusted) = (&last.link, last.is_trusted);
        let refuse = |cause, why: String| Err(self.refusal(path, cause, why));
        if let Some((cause, why)) = last.flaw(self.claim.now) {
            return refuse(*cause, why.clone());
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
    fn conclude(&mut self, path: &[&Candidate<'_>]) -> Result<Vec<Warning>, Refusal> {
        let mut malformed = BTreeMap::new();
        for (at, signer) in path.iter().enumerate() {
            let Some(constraints) = signer.link.name_constraints() else { continue };
            for below in &path[..at] {
                let judge = || constraints.judge(&below.link.alternative_names());
                match self.verdicts.entry((below.at, signer.at)).or_insert_with(judge) {
                    Verdict::Allowed => {}
                    Verdict::Malformed => _ = malformed.insert(below.at, &below.link),
                    Verdict::Refused(name) => {
                        let why =
                            format!("may not vouch for {name}: its nameConstraints forbid it");
                        return Err(self.refusal(&path[..=at], Cause::BadCertificate, why));
                    }
                }
            }
        }
        let links: Vec<_> = path.iter().map(|one| &one.link).collect();
        // The policies of the trusted certificate do not count.
        if !policies::hold(&links[..links.len() - 1]) {
            let why =
                "has no policy that all its authorities allow, and policyConstraints demand one";
            return Err(self.refusal(&path[..1], Cause::BadCertificate, why));
        }
        let fault = "has a malformed name, and its authority restricts names";
        let malformed = malformed.values().map(|link| link.oddity(fault));
        Ok(links.iter().flat_map(|link| link.warnings()).chain(malformed).collect())
    }

    fn too_many_attempts(&self, path: &[&Candidate<'_>]) -> Refusal {
        let why = format!("needs more than {SIGNATURES_MAX} attempts to find its authority");
        self.refusal(&path[..1], Cause::BadCertificate, why)
    }

    /// Explains that no certificate at hand has the name of the signer that a path needs next.
    fn unknown(&self, path: &[&Candidate<'_>]) -> Refusal {
        let last = &path[path.len() - 1].link;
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
    fn refusal(
        &self,
        path: &[&Candidate<'_>],
        cause: Cause,
        why: impl std::fmt::Display,
    ) -> Refusal {
        let (end, owner) = (self.claim.owner.name(), path[0].link.certificate.owner());
        let text = match path {
            [_, .., last] => {
                let signer = last.link.certificate.owner();
                format!(
                    "the {end}'s certificate ({owner}) depends on the certificate {signer}, which {why}"
                )
            }
            _ => format!("the {end}'s certificate ({owner}) {why}"),
        };
        Refusal::new(cause, text)
    }
}
