//! The memory that opening a store takes. The test has a process of its own, because it reads the process's peak.

use kvd_core::checkpoint::CheckpointStore;
use kvd_core::checkpoint::conformance::checkpoint;

use crate::store_common::open;

fn peak_megabytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    peak.trim_end_matches("kB").trim().parse::<u64>().unwrap() >> 10
}

/// The search for its records reads every page of the store, here 400 MB.
#[test]
fn an_unfinished_checkpoint_does_not_bring_the_store_into_memory() {
    let measure = || {
        const BLOCKS: u32 = 1_000;
        const CHECKPOINTS: u32 = 80;
        let numbered = |number: u32| {
            let draft = checkpoint(number.into()).blocks((number * BLOCKS).into());
            let firsts = number * BLOCKS..(number + 1) * BLOCKS;
            firsts.fold(draft, |draft, first| draft.block(first.into(), vec![1; 5_000])).build()
        };
        let folder = tempfile::tempdir().unwrap();
        let store = open(folder.path()).unwrap();
        (1..=CHECKPOINTS).for_each(|number| store.commit(&numbered(number)).unwrap());
        store.commit_without_meta(&numbered(CHECKPOINTS + 1)).unwrap();
        drop(store);
        let store = open(folder.path()).unwrap();
        assert_eq!(store.meta().unwrap().unwrap().sequence, u64::from(CHECKPOINTS));
        assert!(peak_megabytes() < 300, "{} MB", peak_megabytes());
        Ok(())
    };
    kvd_kit::isolate::in_own_process(&[], measure).unwrap();
}
