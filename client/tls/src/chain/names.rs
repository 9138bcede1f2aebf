//! The names for which an authority may vouch (`nameConstraints`), as Go compares them.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};

use x509_parser::asn1_rs::{Any, Class, FromDer as _};
use x509_parser::prelude::GeneralName;

use super::subtrees::{Domains, Networks};
use crate::certificate::address;

/// The names for which an authority may vouch.
#[derive(Debug)]
pub(super) struct Constraints {
    permitted: Subtrees,
    excluded: Subtrees,
    /// Whether all are about kinds of names that are compared.
    pub(super) are_understood: bool,
}

/// One list of constraints.
#[derive(Debug, Default)]
struct Subtrees {
    /// The tags of the kinds of names that it has.
    kinds: BTreeSet<u32>,
    hosts: Domains,
    uris: Domains,
    mail_hosts: Domains,
    /// Users with their hosts, which are in lower case.
    mailboxes: BTreeSet<(String, String)>,
    networks: Networks,
}

/// The result for the names of a certificate.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Allowed,
    /// Go cannot compare a name, but no constraint is about its kind.
    Malformed,
    /// The first name that is not allowed, as text.
    Refused(String),
}

impl Constraints {
    /// Reads the extension; `None` if it is malformed. The parser of certificates would drop malformed parts.
    pub(super) fn read(value: &[u8]) -> Option<Self> {
        let (mut permitted, mut excluded) = (Subtrees::default(), Subtrees::default());
        let mut are_understood = None;
        for list in elements(Any::from_der(value).ok()?.1.data)? {
            let subtrees = match (list.class(), list.tag().0) {
                (Class::ContextSpecific, 0) => &mut permitted,
                (Class::ContextSpecific, 1) => &mut excluded,
                _ => return None,
            };
            for subtree in elements(list.data)? {
                let name =
                    Some(GeneralName::from_der(subtree.data).ok()?.1).filter(is_constraint)?;
                *are_understood.get_or_insert(true) &= is_understood(&name);
                subtrees.add(&name);
            }
        }
        // An extension without any constraint is malformed, too.
        Some(Self { permitted, excluded, are_understood: are_understood? })
    }

    pub(super) fn judge(&self, names: &[GeneralName<'_>]) -> Verdict {
        let mut verdict = Verdict::Allowed;
        for name in names {
            let Some(kind) = kind_of(name) else { continue };
            let is_open = !self.permitted.kinds.contains(&kind);
            let is_allowed = if is_comparable(name) {
                (is_open || self.permitted.cover(name, false)) && !self.excluded.cover(name, true)
            } else {
                verdict = Verdict::Malformed;
                is_open && !self.excluded.kinds.contains(&kind)
            };
            if !is_allowed {
                return Verdict::Refused(text_of(name));
            }
        }
        verdict
    }
}

impl Subtrees {
    fn add(&mut self, constraint: &GeneralName<'_>) {
        self.kinds.extend(kind_of(constraint));
        match constraint {
            GeneralName::DNSName(domain) => self.hosts.add(domain),
            GeneralName::URI(domain) => self.uris.add(domain),
            GeneralName::RFC822Name(text) => match mailbox(text) {
                Some((user, host)) => _ = self.mailboxes.insert((user, host.to_ascii_lowercase())),
                None => self.mail_hosts.add(text),
            },
            GeneralName::IPAddress(bytes) => self.networks.add(bytes),
            _ => {}
        }
    }

    /// Whether a constraint applies to a name. With `as_wildcard`, it need only apply to one host for which the name stands.
    fn cover(&self, name: &GeneralName<'_>, as_wildcard: bool) -> bool {
        match name {
            GeneralName::DNSName(host) => self.hosts.cover(host, as_wildcard),
            GeneralName::URI(uri) => {
                host_of(uri).is_some_and(|host| self.uris.cover(host, as_wildcard))
            }
            GeneralName::RFC822Name(text) => mailbox(text).is_some_and(|(user, host)| {
                self.mailboxes.contains(&(user, host.to_ascii_lowercase()))
                    || self.mail_hosts.cover(host, as_wildcard)
            }),
            GeneralName::IPAddress(bytes) => self.networks.cover(bytes),
            _ => false,
        }
    }
}

fn text_of(name: &GeneralName<'_>) -> String {
    match name {
        GeneralName::RFC822Name(text) | GeneralName::DNSName(text) | GeneralName::URI(text) => {
            (*text).to_owned()
        }
        GeneralName::IPAddress(bytes) if let Some(address) = address(bytes) => address.to_string(),
        _ => "a malformed name".to_owned(),
    }
}

/// The values that follow each other in these bytes.
fn elements(mut bytes: &[u8]) -> Option<Vec<Any<'_>>> {
    let mut all = Vec::new();
    while !bytes.is_empty() {
        let (rest, element) = Any::from_der(bytes).ok()?;
        all.push(element);
        bytes = rest;
    }
    Some(all)
}

/// The tag of a name, if its kind is compared.
fn kind_of(name: &GeneralName<'_>) -> Option<u32> {
    match name {
        GeneralName::RFC822Name(_) => Some(1),
        GeneralName::DNSName(_) => Some(2),
        GeneralName::URI(_) => Some(6),
        GeneralName::IPAddress(_) => Some(7),
        GeneralName::Invalid(tag, _) => Some(tag.0).filter(|tag| [1, 2, 6].contains(tag)),
        _ => None,
    }
}

/// Whether names of this kind are compared.
pub(super) fn is_understood(name: &GeneralName<'_>) -> bool {
    kind_of(name).is_some()
}

/// Whether Go refuses a certificate for this name, even without constraints.
pub(super) fn is_malformed(name: &GeneralName<'_>) -> bool {
    match name {
        GeneralName::RFC822Name(text) | GeneralName::DNSName(text) => !text.is_ascii(),
        GeneralName::URI(text) => {
            !is_uri(text) || host_of(text).is_some_and(|host| !is_domain(host))
        }
        GeneralName::IPAddress(bytes) => address(bytes).is_none(),
        other => is_understood(other),
    }
}

fn is_constraint(name: &GeneralName<'_>) -> bool {
    let is_suffix = |text: &str| text != "." && is_domain(text.strip_prefix('.').unwrap_or(text));
    match name {
        GeneralName::RFC822Name(text) if text.contains('@') => mailbox(text).is_some(),
        GeneralName::RFC822Name(text) | GeneralName::DNSName(text) => is_suffix(text),
        GeneralName::URI(text) => is_suffix(text) && text.parse::<IpAddr>().is_err(),
        GeneralName::IPAddress(bytes) => {
            let mask = bytes[bytes.len() / 2..]
                .iter()
                .fold(0, |all: u128, byte| all << 8 | u128::from(!byte));
            matches!(bytes.len(), 8 | 32) && mask & mask.wrapping_add(1) == 0
        }
        other => !is_understood(other),
    }
}

fn is_comparable(name: &GeneralName<'_>) -> bool {
    match name {
        GeneralName::RFC822Name(text) => mailbox(text).is_some(),
        GeneralName::DNSName(text) => is_domain(text),
        GeneralName::URI(text) => host_of(text).is_some_and(|host| {
            !host.is_empty()
                && is_domain(host)
                && !host.starts_with('[')
                && host.parse::<IpAddr>().is_err()
        }),
        other => !is_malformed(other),
    }
}

fn is_domain(text: &str) -> bool {
    text.is_empty()
        || text
            .split('.')
            .all(|label| !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_graphic()))
}

/// The user and the host of a mail address. Quotes and backslashes are no part of the user.
fn mailbox(text: &str) -> Option<(String, &str)> {
    let (written, host) = text.rsplit_once('@')?;
    let quoted = written.strip_prefix('"').and_then(|user| user.strip_suffix('"'));
    let special = if quoted.is_some() { "\"\t" } else { "\"(),:;<>@[]" };
    let (mut user, mut letters) = (String::new(), quoted.unwrap_or(written).chars());
    while let Some(letter) = letters.next() {
        user.push(match letter {
            '\\' => letters.next()?,
            _ if special.contains(letter) => return None,
            _ => letter,
        });
    }
    let is_valid = match quoted {
        Some(_) => user.is_ascii() && !user.contains(['\0', '\n', '\r']),
        None => !user.is_empty() && is_domain(&user),
    };
    (is_valid && is_domain(host)).then_some((user, host))
}

/// Whether Go can split a URI into its parts.
fn is_uri(text: &str) -> bool {
    let has_only = |text: &str, signs: &str| {
        text.chars().all(|one| one.is_ascii_alphanumeric() || signs.contains(one))
    };
    let is_escaped = |text: &str| {
        let is_hex = |digits: &str| digits.bytes().all(|digit| digit.is_ascii_hexdigit());
        text.split('%').skip(1).all(|after| after.get(..2).is_some_and(is_hex))
    };
    let (uri, fragment) = text.split_once('#').unwrap_or((text, ""));
    if !text.is_ascii() || uri.contains(|one: char| one.is_ascii_control()) || !is_escaped(fragment)
    {
        return false;
    }
    let uri = uri.split_once('?').map_or(uri, |(before, _)| before);
    let (scheme, rest) = uri.split_once(':').filter(|(before, _)| !before.contains('/')).unzip();
    if scheme.is_some_and(|it| !it.starts_with(char::is_alphabetic) || !has_only(it, "+-.")) {
        return false;
    }
    if rest.is_some_and(|rest| !rest.starts_with('/')) {
        return true;
    }
    let rest = rest.unwrap_or(uri);
    let authority = rest.strip_prefix("//").and_then(|rest| rest.split('/').next());
    let user = authority.and_then(|it| it.rsplit_once('@')).map_or("", |(user, _)| user);
    let host = host_of(uri).unwrap_or_default();
    let is_web = scheme.is_some_and(|it| ["http", "https"].contains(&&*it.to_ascii_lowercase()));
    let is_host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(address) => {
            address.split("%25").next().is_some_and(|it| it.parse::<Ipv6Addr>().is_ok())
        }
        // Only the port follows a colon, but other schemes than the web's may list several hosts with ports.
        None if host.contains(':')
            && (is_web || authority.is_some_and(|it| it.ends_with(host))) =>
        {
            false
        }
        None => has_only(&host.replace("%25", ""), "-._~!$&'()*+,;=:]<>\""),
    };
    is_escaped(rest) && has_only(user, "-._~!$&'()*+,;=:%@") && is_host
}

/// The host of a URI, without its port.
fn host_of(uri: &str) -> Option<&str> {
    let (before, rest) = uri.split_once("//")?;
    if !(before.is_empty()
        || before.strip_suffix(':').is_some_and(|scheme| !scheme.contains([':', '/', '?', '#'])))
    {
        return None;
    }
    let host = rest.split(['/', '?', '#']).next()?.rsplit('@').next()?;
    let port =
        host.rsplit_once(':').filter(|(_, port)| port.bytes().all(|byte| byte.is_ascii_digit()));
    Some(port.map_or(host, |(host, _)| host))
}
