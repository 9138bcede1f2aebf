//! Certificate policies (RFC 5280, 6.1). They matter only where an authority demands that a chain has one.
//!
//! No end asks for a particular policy. So the RFC's tree shrinks to its newest level: a chain has a policy if that
//! level is not empty.

use std::collections::{BTreeMap, BTreeSet};

use x509_parser::prelude::ParsedExtension;

use super::Link;

/// `anyPolicy`, 2.5.29.32.0.
const ANY: &[u8] = &[0x55, 0x1d, 0x20, 0x00];

/// The policies that hold so far, each with the policies that continue it in the next certificate.
type Level<'a> = BTreeMap<&'a [u8], Vec<&'a [u8]>>;

/// Whether a chain has a policy wherever it needs one. The chain ends below the trusted certificate.
pub(super) fn hold(chain: &[&Link<'_>]) -> bool {
    // How many more certificates may follow before a policy is needed, before mappings and `anyPolicy` stop counting.
    let [mut optional, mut mappings, mut wildcards] = [u32::MAX; 3];
    let mut level = Level::from([(ANY, vec![ANY])]);
    for (at, link) in chain.iter().enumerate().rev() {
        let is_renewal = at > 0 && link.is_self_issued();
        level = next(&level, link, wildcards > 0 || is_renewal);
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

/// The policies that still hold after a certificate.
fn next<'a>(level: &Level<'a>, link: &'a Link<'_>, wildcard_counts: bool) -> Level<'a> {
    let Some(ParsedExtension::CertificatePolicies(own)) = link.parsed("certificatePolicies") else {
        return Level::new();
    };
    let own: BTreeSet<_> = own.iter().map(|one| one.policy_id.as_bytes()).collect();
    let expected: BTreeSet<_> = level.values().flatten().copied().collect();
    let named = own
        .iter()
        .filter(|one| **one != ANY && (expected.contains(*one) || expected.contains(ANY)));
    let inherited = expected.iter().filter(|_| wildcard_counts && own.contains(ANY));
    named.chain(inherited).map(|policy| (*policy, vec![*policy])).collect()
}

/// Applies the mappings of an authority; false if one is invalid. Where mappings do not count, their policies end.
fn map<'a>(level: &mut Level<'a>, link: &'a Link<'_>, mappings_count: bool) -> bool {
    let Some(ParsedExtension::PolicyMappings(given)) = link.parsed("policyMappings") else {
        return true;
    };
    let mut mapped = Level::new();
    for one in &given.mappings {
        mapped
            .entry(one.issuer_domain_policy.as_bytes())
            .or_default()
            .push(one.subject_domain_policy.as_bytes());
    }
    for (from, to) in mapped {
        if !mappings_count {
            level.remove(from);
        } else if from == ANY || to.contains(&ANY) {
            return false;
        } else if level.contains_key(from) || level.contains_key(ANY) {
            level.insert(from, to);
        }
    }
    true
}
