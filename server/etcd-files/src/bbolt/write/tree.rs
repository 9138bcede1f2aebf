//! Distributes the keys of one bucket over pages, from the first key to the last.

use super::WriteError;
use super::draft::Draft;
use super::output::Output;
use crate::bbolt::format::{BRANCH, Element, KEY_BYTES_MAX, LEAF, Target, VALUE_BYTES_MAX};

/// bbolt panics if it deletes from a page that is its parent's only child.
const CHILDREN_MIN: usize = 2;

/// A tree whose unfinished pages are in memory: one for each level.
#[derive(Debug)]
pub(super) struct Tree {
    leaf: Draft,
    /// The branches above the leaf, from the lowest level.
    branches: Vec<Draft>,
    last_key: Vec<u8>,
}

impl Tree {
    pub(super) fn new() -> Self {
        Self { leaf: Draft::new(LEAF), branches: Vec::new(), last_key: Vec::new() }
    }

    /// Adds a key with a value that `append` appends to the page.
    pub(super) fn put(
        &mut self,
        output: &mut Output<'_>,
        key: &[u8],
        flags: u32,
        value_bytes: usize,
        append: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), WriteError> {
        let target = Target::Value {
            flags,
            bytes: length(value_bytes, VALUE_BYTES_MAX)
                .ok_or(WriteError::ValueLength(value_bytes))?,
        };
        let element = element(key, target)?;
        // An empty key was refused, so the first key is greater than the initial one.
        if key <= self.last_key.as_slice() {
            return Err(WriteError::Order);
        }
        self.last_key.clear();
        self.last_key.extend_from_slice(key);
        if !self.leaf.has_room(element, output.page_size()) {
            let (first_key, page) = finish(&mut self.leaf, output)?;
            self.add_child(output, 0, &first_key, page)?;
        }
        self.leaf.push(element, key);
        if output.needs_values() && !self.leaf.append(value_bytes, append) {
            return Err(WriteError::Changed);
        }
        Ok(())
    }

    /// Adds a finished page to the branch above it.
    fn add_child(
        &mut self,
        output: &mut Output<'_>,
        level: usize,
        first_key: &[u8],
        page: u64,
    ) -> Result<(), WriteError> {
        if level == self.branches.len() {
            self.branches.push(Draft::new(BRANCH));
        }
        let branch = &mut self.branches[level];
        let element = element(first_key, Target::Child(page))?;
        let is_full =
            branch.count() > CHILDREN_MIN && !branch.has_room(element, output.page_size());
        // The last child moves to the next branch, which may otherwise get only one.
        if is_full && let Some((last, last_key)) = branch.pop() {
            let (branch_key, branch_page) = finish(branch, output)?;
            branch.push(last, &last_key);
            branch.push(element, first_key);
            return self.add_child(output, level + 1, &branch_key, branch_page);
        }
        branch.push(element, first_key);
        Ok(())
    }

    /// Writes the unfinished pages. Returns the number of the root page.
    pub(super) fn finish(mut self, output: &mut Output<'_>) -> Result<u64, WriteError> {
        let (mut first_key, mut page) = finish(&mut self.leaf, output)?;
        let mut level = 0;
        // Adding a child may add a level.
        while level < self.branches.len() {
            self.add_child(output, level, &first_key, page)?;
            (first_key, page) = finish(&mut self.branches[level], output)?;
            level += 1;
        }
        Ok(page)
    }
}

/// Writes and empties a page. Returns its first key and its number.
fn finish(draft: &mut Draft, output: &mut Output<'_>) -> Result<(Vec<u8>, u64), WriteError> {
    let page = output.write(draft)?;
    let first_key = draft.first_key().to_vec();
    draft.clear();
    Ok((first_key, page))
}

fn element(key: &[u8], target: Target) -> Result<Element, WriteError> {
    let key_bytes = length(key.len(), KEY_BYTES_MAX).filter(|bytes| *bytes > 0);
    Ok(Element { key_bytes: key_bytes.ok_or(WriteError::KeyLength(key.len()))?, target })
}

fn length(bytes: usize, most: usize) -> Option<u32> {
    u32::try_from(bytes).ok().filter(|_| bytes <= most)
}
