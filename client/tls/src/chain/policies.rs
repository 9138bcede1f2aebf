//! Certificate policies (RFC 5280, 6.1). They matter only where an authority demands that a chain has one.
//!
//! No end asks for a particular policy. So the RFC's tree shrinks to its newest level: a chain has a policy if that
//! level is not empty.

use std::collections::BTreeSet;

use x509_parser::prelude::ParsedExtension;

use super::Link;

/// `anyPolicy`, 2.5.29.32.0.
const ANY: &[u8] = &[0x55, 0x1d, 0x20, 0x00];

/// The policies that hold so far, by the names that the next certificate must give them. It is changed in place, so the
/// time for a certificate depends only on its own size.
type Level<'a> = BTreeSet<&'a [u8]>;

/// Whether a chain has a policy wherever it needs one. The chain ends below the trusted certificate.
pub(super) fn hold(chain: &[&Link<'_>]) -> bool {
    // How many more certificates may follow before a policy is needed, before mappings and `anyPolicy` stop counting.
    let [mut optional, mut mappings, mut wildcards] = [u32::MAX; 3];
    let mut level = Level::from([ANY]);
    for (at, link) in chain.iter().enumerate().rev() {
        let is_renewal = at > 0 && link.is_self_issued();
        narrow(&mut level, link, wildcards > 0 || is_renewal);
        if at > 0 && !map(&mut level, link, mappings > 0) {
            return false;
        }
        if !is_renewal {
            [optional, mappings, wildcards] =
                [optional, mappings, wildcards].map(|left| left.saturating_sub(1));
        }
        if let Some(ParsedExtension::PolicyConstraints(limits)) = link.parsed("policyConstraints") {
            optional = optional.min(limits.require_explicit_policy.unwrap_or(u32::MAX));
            mappings = mappings.min(limits.inhibit_policy_mapping.unwrap_or(u32::MAX));
        }
        if let Some(ParsedExtension::InhibitAnyPolicy(limit)) = link.parsed("inhibitAnyPolicy") {
            wildcards = wildcards.min(limit.skip_certs);
        }
    }
    optional > 0 || !level.is_empty()
}

/// Keeps the policies that still hold after a certificate.
fn narrow<'a>(level: &mut Level<'a>, link: &'a Link<'_>, wildcard_counts: bool) {
    let Some(ParsedExtension::CertificatePolicies(own)) = link.parsed("certificatePolicies") else {
        return level.clear();
    };
    let own = own.iter().map(|one| one.policy_id.as_bytes());
    let is_expected = |one: &&[u8]| *one != ANY && (level.contains(one) || level.contains(ANY));
    let named: Level<'_> = own.clone().filter(is_expected).collect();
    if wildcard_counts && own.into_iter().any(|one| one == ANY) {
        level.extend(named);
    } else {
        *level = named;
    }
}

/// Applies the mappings of an authority; false if one is invalid. Where mappings do not count, their policies end.
fn map<'a>(level: &mut Level<'a>, link: &'a Link<'_>, mappings_count: bool) -> bool {
    let Some(ParsedExtension::PolicyMappings(given)) = link.parsed("policyMappings") else {
        return true;
    };
    let pairs = given.mappings.iter();
    let pairs = pairs
        .map(|one| (one.issuer_domain_policy.as_bytes(), one.subject_domain_policy.as_bytes()));
    if mappings_count && pairs.clone().any(|(from, to)| from == ANY || to == ANY) {
        return false;
    }
    let holds = |from| mappings_count && (level.contains(from) || level.contains(ANY));
    let mapped: Vec<_> = pairs.clone().filter(|(from, _)| holds(*from)).map(|(_, to)| to).collect();
    for (from, _) in pairs {
        level.remove(from);
    }
    level.extend(mapped);
    true
}
