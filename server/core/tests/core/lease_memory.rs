//! Measures the memory that a lease takes, which `docs/size.md` states.
//!
//! It runs in a process of its own, so that nothing else allocates memory meanwhile.

use std::sync::Arc;
use std::time::Duration;

use kvd_core::checkpoint::CheckpointStore;
use kvd_core::checkpoint::mem::MemStore;
use kvd_core::command::{Command, LeaseGrant};
use kvd_core::ids::LeaseId;
use kvd_core::lease::deadlines::Deadlines;
use kvd_core::limits::LEASE_BYTES;
use kvd_core::state::{Options, State};

use crate::common;

/// Leases in one run: enough that memory which doesn't grow with them has no effect on the result.
const LEASES: i64 = 200_000;

/// Maximum bytes that a member may use for one lease without keys, in the table and in its deadlines.
const BYTES_MAX: u64 = LEASE_BYTES * 6 / 5;

#[test]
fn a_lease_costs_what_is_stated() {
    let measure = || {
        let store = Arc::new(MemStore::new());
        let mut state = State::open(store as Arc<dyn CheckpointStore>, Options::DEFAULT).unwrap();
        let mut deadlines = Deadlines::new(Duration::from_secs(1));
        let before = common::resident_bytes();
        for number in 1..=LEASES {
            // The server chooses random lease ids, so the tree gets no help from their order.
            let id = LeaseId(number.wrapping_mul(0x9e37_79b9_7f4a_7c15_u64.cast_signed()) >> 1);
            let grant = LeaseGrant { id, ttl_seconds: 3600 };
            let entry = common::entry(number.unsigned_abs(), Command::LeaseGrant(grant));
            let applied = state.apply(&entry, false).unwrap();
            for change in applied.leases {
                deadlines.follow(change, Duration::from_millis(number.unsigned_abs()), true);
            }
            if number % 1000 == 0 {
                // The memory of a checkpoint doesn't count as a lease's.
                drop(state.checkpoint());
            }
        }
        assert_eq!(i64::try_from(deadlines.count()), Ok(LEASES));
        state.publish();
        assert_eq!(
            state.view().in_use_bytes(),
            LEASES.unsigned_abs() * LEASE_BYTES,
            "none is free"
        );
        let grown = common::resident_bytes().saturating_sub(before);
        let each = grown / LEASES.unsigned_abs();
        assert!((80..=BYTES_MAX).contains(&each), "{each} bytes a lease");
        Ok(())
    };
    kvd_kit::isolate::in_own_process(&[], measure).unwrap();
}
