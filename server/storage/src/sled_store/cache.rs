//! Bounds sled's memory while it has more blocks than its cache holds, which happens only before format 6.
//!
//! sled evicts only when one of the 256 parts of its cache has collected 64 accesses, and reading a page counts as one.
//! So it keeps up to 16,384 pages of about 100 KB, whatever the cache's size (measured: 500 MB after a scan of 500 MB).

use kvd_core::checkpoint::StoreError;

use super::{SledStore, failed, keys};

/// Bytes of blocks that count as one access.
const ACCESS_BYTES: usize = 2 << 10;

impl SledStore {
    /// Reports accesses for so many bytes that were read or written at this key.
    pub(super) fn count_accesses(&self, key: &[u8], bytes: usize) -> Result<(), StoreError> {
        if key.first() == Some(&keys::BLOCK)
            && self.device.last_bytes() > 2 * self.pace.options.cache_bytes
        {
            for _ in 0..bytes.div_ceil(ACCESS_BYTES) {
                self.tree.get(key).map_err(failed)?;
            }
        }
        Ok(())
    }
}
