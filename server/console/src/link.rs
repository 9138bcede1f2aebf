//! The parameters in the address of a page. Their values are bytes, because keys need not be text.

use std::collections::BTreeMap;

use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

/// The bytes that are encoded in a link.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.');

/// The longest link. Servers refuse much longer addresses, so longer keys have no page.
const LINK_BYTES_MAX: usize = 8000;

/// The parameters of a request, or of a form.
#[derive(Clone, Debug, Default)]
pub(crate) struct Query(BTreeMap<String, Bytes>);

impl Query {
    pub(crate) fn parse(text: &str) -> Self {
        let decode = |text: &str| percent_decode_str(&text.replace('+', " ")).collect();
        let pairs = text.split('&').filter_map(|pair| pair.split_once('='));
        Self(pairs.map(|(name, value)| (name.to_owned(), decode(value))).collect())
    }

    /// A parameter; empty if it is absent.
    pub(crate) fn bytes(&self, name: &str) -> Bytes {
        self.0.get(name).cloned().unwrap_or_default()
    }

    pub(crate) fn text(&self, name: &str) -> String {
        String::from_utf8_lossy(&self.bytes(name)).into_owned()
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        !self.bytes(name).is_empty()
    }
}

/// A relative link to a screen, without the empty parameters; `None` if it would be too long.
pub(crate) fn link(screen: &str, parameters: &[(&str, &[u8])]) -> Option<String> {
    let mut link = screen.to_owned();
    for (at, (name, value)) in parameters.iter().filter(|(_, value)| !value.is_empty()).enumerate()
    {
        link.extend([if at == 0 { "?" } else { "&" }, name, "="]);
        link.extend(percent_encode(value.get(..LINK_BYTES_MAX).unwrap_or(value), ENCODED));
    }
    (link.len() <= LINK_BYTES_MAX).then_some(link)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_bytes_come_back() {
        let all: Vec<u8> = (0..=255).collect();
        let link = link("key", &[("at", b""), ("key", &all), ("as", b"hex")]).unwrap();
        let query = Query::parse(link.strip_prefix("key?").unwrap());
        assert_eq!((&query.bytes("key")[..], query.text("as").as_str()), (&all[..], "hex"));
        assert!(!query.has("at") && !link.contains(['"', '<', '\'', ' ', '#']));
        assert_eq!(Query::parse("a=1+2%2B&b").text("a"), "1 2+");
    }

    #[test]
    fn no_link_leads_to_a_part_of_a_key() {
        assert_eq!(link("key", &[("key", &[b'a'; 100_000])]), None);
    }
}
