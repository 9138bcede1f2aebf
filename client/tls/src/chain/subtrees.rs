//! One list of `nameConstraints`, indexed. A chain can hold thousands of names and of constraints, so the time for a
//! name must not grow with their number.

use std::collections::{BTreeMap, BTreeSet};

/// Domains, as a tree of their labels from the right. Upper and lower case are the same.
#[derive(Debug, Default)]
pub(super) struct Domains {
    /// The numbers of the nodes, by the number of their parent and their label. The root has the number 0.
    nodes: BTreeMap<(usize, String), usize>,
    marks: BTreeSet<(usize, Mark)>,
}

/// The hosts that are listed, seen from a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Mark {
    Itself,
    AllBelow,
    /// At least one host that is one label longer.
    Child,
}

/// Networks, each from its first address to its last one. An address begins with its length, which keeps IPv4 and IPv6
/// apart.
#[derive(Debug, Default)]
pub(super) struct Networks(BTreeMap<Address, Address>);

type Address = (usize, u128);

impl Domains {
    /// Adds a domain with the hosts below it. A domain that begins with a dot means only the hosts below it.
    pub(super) fn add(&mut self, domain: &str) {
        let (mut parent, mut node) = (0, 0);
        let bare = domain.strip_prefix('.').unwrap_or(domain);
        for label in bare.rsplit_terminator('.') {
            let new = self.nodes.len() + 1;
            (parent, node) =
                (node, *self.nodes.entry((node, label.to_ascii_lowercase())).or_insert(new));
        }
        self.marks.insert((node, Mark::AllBelow));
        if bare == domain {
            self.marks.insert((node, Mark::Itself));
            self.marks.extend((parent != 0).then_some((parent, Mark::Child)));
        }
    }

    /// Whether a host is listed. With `as_wildcard`, a first label that begins with `*` stands for any label.
    pub(super) fn cover(&self, host: &str, as_wildcard: bool) -> bool {
        let has = |node, mark| self.marks.contains(&(node, mark));
        let (mut node, mut labels) = (0, host.rsplit('.').peekable());
        while let Some(label) = labels.next() {
            let is_wildcard = as_wildcard && label.starts_with('*') && labels.peek().is_none();
            if has(node, Mark::AllBelow) || is_wildcard && has(node, Mark::Child) {
                return true;
            }
            let Some(child) = self.nodes.get(&(node, label.to_ascii_lowercase())) else {
                return false;
            };
            node = *child;
        }
        has(node, Mark::Itself)
    }
}

impl Networks {
    /// Adds a network: an address, and a mask of the same length whose ones come first.
    pub(super) fn add(&mut self, bytes: &[u8]) {
        let (address, mask) = bytes.split_at(bytes.len() / 2);
        let (length, free) = number(mask.iter().map(|byte| !byte));
        let (_, address) = number(address.iter().copied());
        let (first, last) = ((length, address & !free), (length, address | free));
        // Of two networks that overlap, one holds the other. Only that one is kept.
        if !self.hold(first, last) {
            self.0.extract_if(first..=last, |_, _| true).for_each(drop);
            self.0.insert(first, last);
        }
    }

    pub(super) fn cover(&self, address: &[u8]) -> bool {
        let address = number(address.iter().copied());
        self.hold(address, address)
    }

    fn hold(&self, first: Address, last: Address) -> bool {
        self.0.range(..=first).next_back().is_some_and(|(_, end)| last <= *end)
    }
}

fn number(bytes: impl Iterator<Item = u8>) -> Address {
    bytes.fold((0, 0), |(length, all), byte| (length + 1, all << 8 | u128::from(byte)))
}
