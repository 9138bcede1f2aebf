//! The allocator of `kvd`, and the one setting of it that its crate does not offer.

use std::ffi::{c_int, c_long};

/// Returns memory to the system that the C library's allocator would keep because of fragmentation by long-lived keys.
pub use mimalloc::MiMalloc as Allocator;

/// `mi_option_purge_delay` in `mimalloc.h`.
const PURGE_DELAY: c_int = 15;

/// Its default, in milliseconds.
const PURGE_DELAY_MS: c_long = 1000;

// SAFETY: the signatures are those of `mimalloc.h`. Both functions check the option's number, and take any value.
unsafe extern "C" {
    safe fn mi_option_set(option: c_int, value: c_long);
    #[cfg(test)]
    safe fn mi_option_get(option: c_int) -> c_long;
}

/// Sets whether freed memory goes back to the system at once. Otherwise it is kept for a second, which saves page faults.
pub fn return_memory_at_once(at_once: bool) {
    mi_option_set(PURGE_DELAY, if at_once { 0 } else { PURGE_DELAY_MS });
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Another release of the library may number its options differently.
    #[test]
    fn the_option_is_the_one_with_this_default() {
        assert_eq!(mi_option_get(PURGE_DELAY), PURGE_DELAY_MS);
    }
}
