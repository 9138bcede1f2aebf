//! Finds records by name. If the next one is near, continues from the last one instead of searching again.

use std::iter::Peekable;

use bytes::Bytes;
use kvd_core::checkpoint::StoreError;

use super::items::{self, Assembly};
use super::{failed, verify};

/// Number of items to skip on the way to the next record; if it is further away, it is looked up again.
const NEAR_ITEMS: usize = 8;

type Item = sled::Result<(sled::IVec, sled::IVec)>;

/// Finds records in the order of their names.
pub(super) struct Finder<'a> {
    tree: &'a sled::Db,
    /// The end of the last name; nothing after it is read.
    end: Vec<u8>,
    /// The items after the last record that was found.
    items: Option<Peekable<sled::Iter>>,
    /// Whether all records so far were near each other. Those of a list in key order seldom are.
    are_near: bool,
    /// Number of items read since the cache was notified.
    untold: usize,
}

impl<'a> Finder<'a> {
    /// Finds records up to the name `last`.
    pub(super) fn new(tree: &'a sled::Db, last: Option<Vec<u8>>) -> Self {
        let mut end = last.unwrap_or_default();
        // The chunk numbers follow the name.
        end.extend_from_slice(&[0xff; 4]);
        Self { tree, end, items: None, are_near: true, untold: 0 }
    }

    /// The record with this name, which must come after the previous one; `None` if it does not exist.
    pub(super) fn record(&mut self, name: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let mut items = self.from(name)?;
        let mut assembly = Assembly::default();
        let mut empty = true;
        let is_of_it = |item: &Item| item.as_ref().map_or(true, |(key, _)| key.starts_with(name));
        while !assembly.is_complete()
            && let Some(item) = items.next_if(is_of_it)
        {
            let (key, value) = item.map_err(failed)?;
            let chunk = key.last_chunk::<4>().map_or(0, |chunk| u32::from_be_bytes(*chunk));
            assembly.push(&key, chunk, &value).map_err(StoreError::Corrupt)?;
            self.tell_cache(&key, &value)?;
            empty = false;
        }
        self.items = self.are_near.then_some(items);
        match assembly.finish() {
            Some(payload) => Ok(Some(payload)),
            None if empty => Ok(None),
            None => Err(StoreError::Corrupt(format!("record {} is incomplete", items::hex(name)))),
        }
    }

    /// The items from that name on.
    fn from(&mut self, name: &[u8]) -> Result<Peekable<sled::Iter>, StoreError> {
        if let Some(mut items) = self.items.take() {
            let is_before = |item: &Item| matches!(item, Ok((key, _)) if key.as_ref() < name);
            for _ in 0..NEAR_ITEMS {
                let Some(passed) = items.next_if(is_before) else { return Ok(items) };
                let (key, value) = passed.map_err(failed)?;
                self.tell_cache(&key, &value)?;
            }
            self.are_near = false;
        }
        self.untold = 0;
        Ok(self.tree.range(name..self.end.as_slice()).peekable())
    }

    /// Notifies the cache of the first item, and then of one item per page.
    fn tell_cache(&mut self, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        if self.untold == 0 {
            verify::tell_cache_of(self.tree, key, value.len())?;
        }
        self.untold = (self.untold + 1) % verify::PAGE_ITEMS;
        Ok(())
    }
}
