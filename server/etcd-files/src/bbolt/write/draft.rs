//! A page that is being filled.

use crate::bbolt::format::{ELEMENT_BYTES, Element, HEADER_BYTES, Header, PageSize};

/// A branch or leaf that is being filled.
#[derive(Debug)]
pub(super) struct Draft {
    kind: u16,
    elements: Vec<Element>,
    /// The keys, each followed by its value. While a file is planned, the values are missing.
    data: Vec<u8>,
    /// Size of the page in bytes, with all values.
    bytes: u64,
}

impl Draft {
    pub(super) fn new(kind: u16) -> Self {
        Self { kind, elements: Vec::new(), data: Vec::new(), bytes: HEADER_BYTES as u64 }
    }

    /// Number of keys.
    pub(super) fn count(&self) -> usize {
        self.elements.len()
    }

    /// The first key, or an empty one.
    pub(super) fn first_key(&self) -> &[u8] {
        &self.data[..self.elements.first().map_or(0, |first| first.key_bytes as usize)]
    }

    /// Whether an element fits. An element that is larger than a page gets its own, which further pages continue;
    /// the next elements fill the space in the last of them.
    pub(super) fn has_room(&self, element: Element, page_size: PageSize) -> bool {
        self.elements.is_empty() || self.bytes + element_bytes(element) <= self.space(page_size)
    }

    /// Adds a key.
    pub(super) fn push(&mut self, element: Element, key: &[u8]) {
        self.elements.push(element);
        self.data.extend_from_slice(key);
        self.bytes += element_bytes(element);
    }

    /// Adds the value of the last key. Returns whether it has this length.
    pub(super) fn append(&mut self, bytes: usize, append: impl FnOnce(&mut Vec<u8>)) -> bool {
        let end = self.data.len() + bytes;
        append(&mut self.data);
        self.data.len() == end
    }

    /// Removes the last child of a branch, with its key.
    pub(super) fn pop(&mut self) -> Option<(Element, Vec<u8>)> {
        let last = self.elements.pop()?;
        self.bytes -= element_bytes(last);
        Some((last, self.data.split_off(self.data.len() - last.key_bytes as usize)))
    }

    pub(super) fn clear(&mut self) {
        self.elements.clear();
        self.data.clear();
        self.bytes = HEADER_BYTES as u64;
    }

    /// Number of the file's pages that this one fills.
    pub(super) fn pages(&self, page_size: PageSize) -> u64 {
        self.space(page_size) / page_size.bytes() as u64
    }

    fn space(&self, page_size: PageSize) -> u64 {
        self.bytes.next_multiple_of(page_size.bytes() as u64)
    }

    /// Appends this as the page with number `id`.
    pub(super) fn write(&self, id: u64, page_size: PageSize, to: &mut Vec<u8>) {
        let count = u16::try_from(self.count()).expect("a page has room for fewer than 4096 keys");
        let overflow = narrow(self.pages(page_size) - 1);
        Header { id, kind: self.kind, count, overflow }.encode(to);
        // An element's position counts from the element, so it shrinks by the element's own size.
        let mut position = (self.elements.len() * ELEMENT_BYTES) as u64;
        for element in &self.elements {
            element.encode(narrow(position), to);
            position = position + element.data_bytes() - ELEMENT_BYTES as u64;
        }
        to.extend_from_slice(&self.data);
        let rest = self.space(page_size) - self.bytes;
        to.resize(to.len() + usize::try_from(rest).expect("less than a page"), 0);
    }
}

/// Size of an element with its key and value.
fn element_bytes(element: Element) -> u64 {
    ELEMENT_BYTES as u64 + element.data_bytes()
}

/// Only the first value of a page can be longer than a page, and it has less than 2 GiB.
fn narrow(bytes: u64) -> u32 {
    u32::try_from(bytes).expect("a page has less than 4 GiB")
}
