//! Names the main cause of a cluster's load in one sentence; pure.
//!
//! A client is named only if that tells something: not the only one, and no API server of Kubernetes, which acts for
//! others. Otherwise the search begins at the busiest prefix, and goes down as long as one directory or key has most of it.

use bytes::Bytes;
use kvd_proto::insight::{ClientUsage, KeyUsage, LoadReply, Usage};

use crate::kubernetes::Place;
use crate::text;

/// The ledger's cost of a request apart from its bytes. A write of Kubernetes may come with two reads, so writes count as
/// the cause from a third of the cost on.
const WRITE_COST: u64 = 2 << 10;

/// Below this share, the busiest cause is no culprit.
const CULPRIT_PERCENT_MIN: u64 = 30;

/// A piece of the sentence. Its text is escaped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Piece {
    /// Our own words.
    Words(String),
    /// A name that a user has chosen.
    Name(String),
    /// The name of a key, and that key.
    Key(String, Bytes),
    /// The name of the keys with a prefix, and that prefix.
    Prefix(String, Bytes),
}

impl Piece {
    /// The text without its link.
    #[must_use]
    pub fn text(&self) -> &str {
        let (Self::Words(text) | Self::Name(text) | Self::Key(text, _) | Self::Prefix(text, _)) =
            self;
        text
    }
}

/// The sentence, without a full stop; empty if there is no load.
#[must_use]
pub fn culprit(load: &LoadReply) -> Vec<Piece> {
    let total = load.total.unwrap_or_default();
    if total.requests == 0 && total.bytes_out == 0 {
        return Vec::new();
    }
    match (telling_client(load), of_keys(load)) {
        (Some(client), _) => of_client(client, total),
        (None, Some(sentence)) => sentence,
        (None, None) => vec![words("No request has named a key")],
    }
}

/// The busiest client, unless naming it would tell nothing.
#[must_use]
pub fn telling_client(load: &LoadReply) -> Option<&ClientUsage> {
    let [first, _, ..] = &load.clients[..] else { return None };
    let is_kubernetes = |prefix: &Bytes| Place::is_below_root(prefix);
    let works_on_kubernetes = match &first.prefix {
        Some(prefix) => is_kubernetes(prefix),
        None => load.prefixes.first().is_some_and(|it| is_kubernetes(&it.prefix)),
    };
    // An API server always watches. Past periods do not count watches, so there any client may be one.
    let usage = first.usage.unwrap_or_default();
    let has_name = first.client.as_ref().is_some_and(|it| it.certificate.contains("apiserver"));
    let is_api_server = has_name || usage.watches > 0 || load.begun_ms > 0;
    (!(works_on_kubernetes && is_api_server)).then_some(first)
}

fn of_client(first: &ClientUsage, total: Usage) -> Vec<Piece> {
    let share = percent(first.usage.unwrap_or_default().cost, total.cost);
    let name = first.client.as_ref().map(text::client).unwrap_or_default();
    let mut sentence = vec![Piece::Name(name), words(format!(" causes {share} % of the load"))];
    if let Some(prefix) = first.prefix.as_ref().filter(|prefix| !prefix.is_empty()) {
        sentence
            .extend([words(", mostly on "), Piece::Prefix(text::distinct(prefix), prefix.clone())]);
    }
    sentence
}

fn of_keys(load: &LoadReply) -> Option<Vec<Piece>> {
    let busiest = load.prefixes.first()?;
    let (prefix, all) = (&busiest.prefix, busiest.usage?);
    // Watches repeat each write, so only the calls with one response tell whether reads or writes cost more.
    let calls =
        load.directories.iter().filter(|it| it.key.starts_with(prefix)).filter_map(|it| it.usage);
    let cost_of_calls = calls.map(|it| it.cost).fold(0, u64::saturating_add);
    let writing = all.writes.saturating_mul(WRITE_COST).saturating_add(all.bytes_in);
    let is_written = all.writes > 0 && writing.saturating_mul(3) >= cost_of_calls;
    let weight =
        |usage: Option<Usage>| usage.map_or(0, |it| if is_written { it.writes } else { it.cost });
    let most = |rows: &[KeyUsage]| {
        let below = rows.iter().filter(|row| row.key.starts_with(prefix));
        let heaviest = below.rev().max_by_key(|row| weight(row.usage));
        heaviest.filter(|row| weight(row.usage) > weight(Some(all)) / 2).cloned()
    };
    let key = most(&load.keys);
    let is_key = key.is_some();
    let found = key.or_else(|| most(&load.directories));
    let found =
        found.unwrap_or(KeyUsage { key: prefix.clone(), usage: Some(all), ..KeyUsage::default() });

    let is_read =
        found.usage.is_some_and(|it| !is_written && it.writes.saturating_mul(3) < it.requests);
    let (mut sentence, is_plural) = subject(&found, is_key, is_read);
    let (verb, share) = (
        if is_plural { "cause" } else { "causes" },
        percent(weight(found.usage), weight(load.total)),
    );
    if share < CULPRIT_PERCENT_MIN {
        sentence.insert(0, words("Nothing stands out. "));
    }
    let whole = if is_written { "writes" } else { "load" };
    sentence.push(words(format!(" {verb} {share} % of the {whole}")));
    // The hottest keys of a directory stand for it only if they agree.
    let below = load
        .keys
        .iter()
        .filter(|it| if is_key { it.key == found.key } else { it.key.starts_with(&found.key) });
    let mut writers =
        below.filter(|it| weight(it.usage) > 0).map(|it| &it.writer).filter(|it| !it.is_empty());
    if let Some(writer) =
        writers.next().filter(|first| is_written && writers.all(|it| it == *first))
    {
        sentence.extend([words(", last changed by "), Piece::Name(text::key(writer.as_bytes()))]);
    }
    Some(sentence)
}

/// The subject of the sentence, and whether it is a plural.
fn subject(found: &KeyUsage, is_key: bool, is_read: bool) -> (Vec<Piece>, bool) {
    let (path, escaped) = (found.key.clone(), |name: &str| text::distinct(name.as_bytes()));
    let begin = |alone: &str, after_reads: &str| {
        words(if is_read { format!("Reads of {after_reads}") } else { alone.to_owned() })
    };
    let kind = text::key(found.kind.as_bytes());
    match Place::of(&found.key) {
        Some(Place { resource, namespace, name: "" }) => {
            let prefix = if is_key { [&path[..], b"/"].concat().into() } else { path };
            let mut pieces = vec![begin("The ", "")];
            pieces.extend(match namespace {
                "" => vec![Piece::Prefix(escaped(&resource), prefix)],
                _ => vec![
                    words(escaped(&resource) + " in the namespace "),
                    Piece::Prefix(escaped(namespace), prefix),
                ],
            });
            (pieces, true)
        }
        Some(Place { resource, namespace, name }) => {
            let name =
                if namespace.is_empty() { name.to_owned() } else { format!("{namespace}/{name}") };
            let (kind, name) = match kind.is_empty() {
                true => (String::new(), format!("{resource}/{name}")),
                false => (kind + " ", name),
            };
            (vec![begin(&kind, &kind), Piece::Key(escaped(&name), path)], is_read)
        }
        None if is_key => {
            let kind = if kind.is_empty() { "key".to_owned() } else { kind };
            let begin = begin(&format!("The {kind} "), &format!("the {kind} "));
            (vec![begin, Piece::Key(text::distinct(&path), path)], is_read)
        }
        None if path.is_empty() => {
            (vec![begin("Keys without a directory", "keys without a directory")], true)
        }
        None => {
            (vec![begin("Keys in ", "keys in "), Piece::Prefix(text::distinct(&path), path)], true)
        }
    }
}

fn words(text: impl Into<String>) -> Piece {
    Piece::Words(text.into())
}

/// A share, rounded. It is at most 100, although an estimate from a sample may exceed the exact total.
#[must_use]
pub fn percent(part: u64, all: u64) -> u64 {
    (part.saturating_mul(100).saturating_add(all / 2) / all.max(1)).min(100)
}

#[cfg(test)]
mod tests {
    use kvd_proto::insight::{Client, PrefixUsage};

    use super::*;

    fn usage(requests: u64, writes: u64) -> Option<Usage> {
        Some(Usage { requests, writes, cost: 1000 * requests, ..Usage::default() })
    }

    fn row(key: &'static str, requests: u64, writes: u64) -> KeyUsage {
        KeyUsage { key: key.into(), usage: usage(requests, writes), ..KeyUsage::default() }
    }

    fn client(address: &str, watches: u64) -> ClientUsage {
        let client = Some(Client { address: address.to_owned(), ..Client::default() });
        ClientUsage { client, usage: usage(80, 0).map(|it| Usage { watches, ..it }), prefix: None }
    }

    /// 100 requests, of which the prefix has 95.
    fn load(prefix: &'static str, writes: u64, directory: KeyUsage, key: KeyUsage) -> LoadReply {
        LoadReply {
            total: usage(100, writes + 5),
            clients: vec![client("10.0.0.1", 60)],
            prefixes: vec![PrefixUsage { prefix: prefix.into(), usage: usage(95, writes) }],
            directories: vec![directory],
            keys: vec![key],
            ..LoadReply::default()
        }
    }

    fn told(load: &LoadReply) -> String {
        culprit(load).iter().map(Piece::text).collect()
    }

    #[test]
    fn the_search_ends_at_the_narrowest_place_that_has_most_of_the_load() {
        let cart = |writes| KeyUsage {
            kind: "ConfigMap".into(),
            writer: "cart-operator".into(),
            ..row("/registry/configmaps/shop/cart", writes, writes)
        };
        let (maps, shop) = ("/registry/configmaps/", "/registry/configmaps/shop/");
        for (load, expected) in [
            (
                load(maps, 95, row(shop, 95, 95), cart(93)),
                "ConfigMap shop/cart causes 93 % of the writes, last changed by cart-operator",
            ),
            (
                load(maps, 95, row(shop, 90, 90), cart(1)),
                "The configmaps in the namespace shop cause 90 % of the writes, last changed by cart-operator",
            ),
            (
                load(maps, 0, row(maps, 95, 0), cart(0)),
                "Reads of configmaps cause 95 % of the load",
            ),
            (
                load("/registry/", 0, row("/registry/", 95, 0), row("/registry/minions", 94, 0)),
                "Reads of nodes cause 94 % of the load",
            ),
            (
                load("jobs/", 95, row("jobs/", 95, 95), row("jobs/7", 60, 60)),
                "The key jobs/7 causes 60 % of the writes",
            ),
            (LoadReply::default(), ""),
        ] {
            assert_eq!(told(&load), expected);
        }
    }

    #[test]
    fn large_reads_outweigh_as_many_small_writes() {
        let large = |key| KeyUsage {
            usage: usage(5, 0).map(|it| Usage { cost: 990_000, ..it }),
            ..row(key, 0, 0)
        };
        let mut load = load("a/", 5, large("a/"), large("a/large"));
        load.total = usage(1000, 5);
        load.prefixes[0].usage = usage(10, 5).map(|it| Usage { cost: 1_000_000, ..it });
        load.keys.push(row("a/small", 5, 5));
        assert_eq!(told(&load), "Reads of the key a/large cause 99 % of the load");
        load.total = usage(10_000, 5);
        assert!(told(&load).starts_with("Nothing stands out."));
    }

    #[test]
    fn one_of_several_clients_is_named_unless_it_is_an_api_server() {
        let mut load = load("/registry/pods/", 0, row("/registry/pods/", 95, 0), row("a", 1, 0));
        load.clients.push(client("10.0.0.2", 60));
        assert_eq!(told(&load), "Reads of pods cause 95 % of the load");
        load.clients[0] = client("10.0.0.9", 0);
        assert_eq!(told(&load), "10.0.0.9 causes 80 % of the load");
    }
}
