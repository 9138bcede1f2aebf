//! Reads the owner, the names and the validity of a certificate.

use std::net::IpAddr;

use rustls::pki_types::UnixTime;
use x509_parser::asn1_rs::Tag;
use x509_parser::oid_registry::OID_X509_EXT_SUBJECT_ALT_NAME;
use x509_parser::prelude::{FromDer as _, GeneralName, ParsedExtension, X509Certificate};
use x509_parser::time::ASN1Time;
use x509_parser::x509::X509Name;

use crate::der::{self, Form};
use crate::shapes;

/// A longer name is not written out in messages, because its numbers can take long to format.
const NAME_BYTES_MAX: usize = 1024;

/// The owner, the names and the validity of a certificate. Times are seconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The common name of the owner; empty if there is none, or if the owner's name is malformed. Of several, this is the
    /// last one, as in etcd.
    pub common_name: String,
    /// The organisations of the owner.
    pub organizations: Vec<String>,
    /// The host names for which it is valid.
    pub dns_names: Vec<String>,
    /// The addresses for which it is valid.
    pub addresses: Vec<IpAddr>,
    /// The common name of the authority that signed it, or its whole name if it has none.
    pub issuer: String,
    /// Its number, without leading zeros.
    pub serial: Vec<u8>,
    /// When it becomes valid.
    pub not_before: i64,
    /// When it expires.
    pub not_after: i64,
    /// Whether it may sign other certificates.
    pub is_authority: bool,
    /// Whether a server may use it.
    pub for_server: bool,
    /// The whole names of its owner and of its authority, and its public key, in DER format.
    pub(crate) subject: Vec<u8>,
    signer: Vec<u8>,
    key: Vec<u8>,
}

impl Certificate {
    /// Reads a certificate in DER format.
    #[must_use]
    pub fn parse(der: &[u8]) -> Option<Self> {
        X509Certificate::from_der(der).ok().map(|(_, read)| Self::of(&read))
    }

    pub(crate) fn of(read: &X509Certificate<'_>) -> Self {
        let names = alternative_names(read);
        let dns_names = names.iter().filter_map(|name| match name {
            GeneralName::DNSName(name) => Some((*name).to_owned()),
            _ => None,
        });
        let addresses = names.iter().filter_map(|name| match name {
            GeneralName::IPAddress(bytes) => address(bytes),
            _ => None,
        });
        let organizations = read.subject().iter_organization();
        let organizations = organizations.filter_map(|name| name.as_str().ok().map(str::to_owned));
        let usages = read.extended_key_usage();
        let for_server =
            usages.is_ok_and(|it| it.is_none_or(|it| it.value.server_auth || it.value.any));
        Self {
            common_name: common_name(read.subject()).unwrap_or_default(),
            organizations: organizations.collect(),
            dns_names: dns_names.collect(),
            addresses: addresses.collect(),
            issuer: common_name(read.issuer()).unwrap_or_else(|| text_of(read.issuer())),
            serial: plain_serial(read.raw_serial()),
            not_before: read.validity().not_before.timestamp(),
            not_after: read.validity().not_after.timestamp(),
            is_authority: read.is_ca(),
            for_server,
            subject: read.subject().as_raw().to_vec(),
            signer: read.issuer().as_raw().to_vec(),
            key: read.public_key().raw.to_vec(),
        }
    }

    /// All names and addresses for which it is valid, as text.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        let addresses = self.addresses.iter().map(ToString::to_string);
        self.dns_names.iter().cloned().chain(addresses).collect()
    }

    /// The owner, for messages.
    #[must_use]
    pub fn owner(&self) -> String {
        if !self.common_name.is_empty() {
            return self.common_name.clone();
        }
        let address = || self.addresses.first().map(ToString::to_string);
        let first = self.dns_names.first().cloned().or_else(address);
        first.unwrap_or_else(|| "an owner without a name".to_owned())
    }

    /// Whether it is valid for a host name or an address. A first label `*` stands for one label.
    #[must_use]
    pub fn is_valid_for(&self, host: &str) -> bool {
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        if let Ok(host) = bare.parse::<IpAddr>() {
            return self.addresses.iter().any(|own| own.to_canonical() == host.to_canonical());
        }
        // As in Go, anything but a host name must be in the certificate letter by letter.
        let Some(host) =
            Some(host.strip_suffix('.').unwrap_or(host)).filter(|host| is_host_name(host))
        else {
            return !matches!(host, "" | ".")
                && self.dns_names.iter().any(|name| name.eq_ignore_ascii_case(host));
        };
        let domain = host.split_once('.').map(|(_, domain)| domain);
        self.dns_names.iter().any(|name| match name.strip_prefix("*.") {
            Some(own) => domain.is_some_and(|domain| domain.eq_ignore_ascii_case(own)),
            None => name.eq_ignore_ascii_case(host),
        })
    }

    /// Whether it names the owner of `other` as its authority. The signature is not checked.
    pub(crate) fn names_as_signer(&self, other: &Self) -> bool {
        self.signer == other.subject
    }

    /// Whether one certificate can pass both authorities: they are the same, or one is below the other.
    pub(crate) fn is_related_to(&self, other: &Self) -> bool {
        match self.subject == other.subject {
            true => self.key == other.key,
            false => self.names_as_signer(other) || other.names_as_signer(self),
        }
    }
}

/// Whether the parser has read all parts of a name. It stops at an empty or malformed one, and reports no error.
pub(crate) fn is_whole(name: &X509Name<'_>) -> bool {
    der::form(&[shapes::NAME], name.as_raw()) != Form::Malformed
}

/// A whole name, for messages.
pub(crate) fn text_of(name: &X509Name<'_>) -> String {
    match name.as_raw().len() {
        ..=NAME_BYTES_MAX => name.to_string(),
        bytes => format!("a name of {bytes} bytes"),
    }
}

/// The names in `subjectAltName`. The parser also takes a constructed value for a host or an address; Go skips it.
pub(crate) fn alternative_names<'a>(read: &X509Certificate<'a>) -> Vec<GeneralName<'a>> {
    let Ok(Some(extension)) = read.get_extension_unique(&OID_X509_EXT_SUBJECT_ALT_NAME) else {
        return Vec::new();
    };
    let ParsedExtension::SubjectAlternativeName(names) = extension.parsed_extension() else {
        return Vec::new();
    };
    let values = der::values(extension.value).take(1).flat_map(|list| der::values(list.content));
    let names = names.general_names.iter().zip(values);
    names
        .filter(|(_, value)| !shapes::is_false_name(value.tag))
        .map(|(name, _)| name.clone())
        .collect()
}

/// The last common name. An earlier one never replaces it, because directories put a group there.
fn common_name(name: &X509Name<'_>) -> Option<String> {
    let last = name.iter_common_name().last().filter(|_| is_whole(name))?;
    let bytes = last.as_slice();
    match last.attr_value().tag() {
        // Go reads this as Latin-1.
        Tag::T61String => Some(bytes.iter().copied().map(char::from).collect()),
        Tag::BmpString => {
            // Go drops a terminating zero.
            let bytes = bytes.strip_suffix(&[0, 0]).unwrap_or(bytes);
            let units = bytes.chunks(2).map(|pair| pair.try_into().ok().map(u16::from_be_bytes));
            String::from_utf16(&units.collect::<Option<Vec<_>>>()?).ok()
        }
        _ => last.as_str().ok().map(str::to_owned),
    }
}

fn is_host_name(host: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    host.split('.')
        .all(|label| !label.is_empty() && !label.starts_with('-') && label.bytes().all(is_allowed))
}

pub(crate) fn address(bytes: &[u8]) -> Option<IpAddr> {
    let four = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    four.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// The time by which certificates are judged, in seconds since 1970.
#[must_use]
pub fn now() -> i64 {
    seconds(UnixTime::now())
}

pub(crate) fn seconds(time: UnixTime) -> i64 {
    i64::try_from(time.as_secs()).unwrap_or(i64::MAX)
}

/// A time in seconds since 1970, as `2026-12-31 23:59:59 UTC`.
#[must_use]
pub fn date(seconds: i64) -> String {
    let Ok(time) = ASN1Time::from_timestamp(seconds) else { return format!("second {seconds}") };
    let time = time.to_datetime();
    let (year, month, day) = (time.year(), u8::from(time.month()), time.day());
    let (hour, minute, second) = (time.hour(), time.minute(), time.second());
    format!("{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02} UTC")
}

/// A serial number without leading zeros.
pub(crate) fn plain_serial(bytes: &[u8]) -> Vec<u8> {
    bytes.iter().copied().skip_while(|byte| *byte == 0).collect()
}
