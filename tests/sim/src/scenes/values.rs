//! A state on files of blocks equals one in memory, whatever the order of writes, compactions, checkpoints, merges and
//! conversions, and whatever the disk does meanwhile.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use kvd_core::checkpoint::mem::{Fault, MemStore};
use kvd_core::checkpoint::{CheckpointStore as _, StoreError, Table};
use kvd_core::codec::{Format, encode_proposal};
use kvd_core::command::{
    Command, Compact, DeleteRange, DictionaryChange, Entry, Proposal, Put, RangeQuery,
};
use kvd_core::compression::Compressor;
use kvd_core::ids::{ChangeId, LeaseId, LogId};
use kvd_core::outcome::Fatal;
use kvd_core::range::KeyRange;
use kvd_core::state::{CompactProgress, Options, State};
use kvd_core::view::{Access, BlockUse, Hole, PeerCopy, ReadError};
use kvd_kit::settings;
use kvd_storage::fs::{BadSector, Disk as _, OpenMode, Operation, SECTOR_BYTES, SimDisk};
use kvd_storage::sled_store::StoreOptions;
use kvd_storage::space::Plan;
use kvd_storage::split_store::{Effort, FOLDER, Merged, SplitStore};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

scenes![
    power_cuts_and_full_disks_lose_no_value,
    a_flipped_bit_costs_at_most_one_copy_from_another_member,
    a_bad_sector_costs_only_its_own_records,
    bad_sectors_in_all_parts_of_a_file_are_repaired,
    a_device_that_fails_everywhere_is_no_damage,
    a_copy_with_another_hash_is_refused,
    a_lost_value_keeps_its_hash_and_costs_no_other,
    a_state_is_kept_if_its_damage_has_passed,
    a_lost_cut_or_exchanged_file_is_refused_at_the_start,
    freeing_space_copies_only_the_file_with_garbage,
    a_block_that_dies_during_its_merge_stays_dead,
    merged_values_lie_in_key_order,
    the_format_is_a_promise,
];

const VALUE_BYTES: usize = 4000;

/// A member without a cache, so that each read goes to its store.
struct Member {
    disk: SimDisk,
    inner: Arc<MemStore>,
    store: Arc<SplitStore>,
    state: State,
    log: Vec<Entry>,
    /// Whether it may write format 6.
    is_upgraded: Arc<AtomicBool>,
}

impl Member {
    fn new() -> Self {
        Self::open(SimDisk::new(), MemStore::new(), Vec::new()).expect("an empty store opens")
    }

    fn open(disk: SimDisk, inner: MemStore, log: Vec<Entry>) -> Result<Self, Fatal> {
        Self::with_grain(1024, disk, inner, log)
    }

    /// The grain decides the size of its files.
    fn with_grain(
        grain: u64,
        disk: SimDisk,
        inner: MemStore,
        log: Vec<Entry>,
    ) -> Result<Self, Fatal> {
        let inner = Arc::new(inner);
        let is_upgraded = Arc::new(AtomicBool::new(true));
        let may_raise = Arc::clone(&is_upgraded);
        let raise = Arc::new(move |_| {
            Ok(if may_raise.load(Ordering::Relaxed) { Format::Sixth } else { Format::Fifth })
        });
        let options = StoreOptions { raise, ..StoreOptions::for_tests(Plan::new(grain, u64::MAX)) };
        let store = SplitStore::open(Arc::clone(&inner) as _, Arc::new(disk.clone()), options);
        let store = Arc::new(store.map_err(StoreError::into_fatal)?);
        let mut state = State::open(Arc::clone(&store) as _, Options { cache_bytes: 0 })?;
        let applied = state.applied().index;
        for entry in log.iter().filter(|entry| entry.log_id.index > applied) {
            state.apply(entry, false)?;
        }
        state.publish();
        Ok(Self { disk, inner, store, state, log, is_upgraded })
    }

    fn after_power_cut(&self, seed: u64) -> Result<Self, Fatal> {
        Self::open(self.disk.crash(seed), self.inner.crash(), self.log.clone())
    }

    fn apply(&mut self, command: Command) {
        let log_id = LogId { index: self.state.applied().index.next(), ..self.state.applied() };
        let proposal = Some(encode_proposal(&Proposal::internal(command)));
        let entry = Entry { log_id, proposal, membership: None };
        self.state.apply(&entry, false).expect("the entry is applied");
        self.state.publish();
        self.log.push(entry);
    }

    fn compact(&mut self) {
        self.apply(Command::Compact(Compact { revision: self.state.view().revision().0 }));
        while self.state.compact_step(64).expect("it compacts") == CompactProgress::More {}
        self.state.publish();
    }

    /// Tries again after a full disk, as the checkpointer does.
    fn checkpoint(&mut self) -> Result<(), StoreError> {
        let checkpoint = self.state.checkpoint();
        loop {
            match self.store.commit(&checkpoint) {
                Err(StoreError::NoSpace) => {}
                committed => return committed.map(|()| self.state.checkpointed(&checkpoint.meta)),
            }
        }
    }

    /// Takes one step as the task that frees space does. Returns whether there was one.
    fn merge(&mut self) -> Result<bool, StoreError> {
        let files = match self.store.merge(Effort::USUAL)? {
            Merged::Pack(files) => files,
            merged => return Ok(merged == Merged::Staged),
        };
        let is_wanted = |block: BlockUse| self.store.needs_packing(block.id, &files);
        while let Some(sparse) = self.state.view().sparse_after(None, &is_wanted).expect("it reads")
        {
            self.state.merge(sparse)?;
        }
        Ok(true)
    }

    fn file(&self, number: u64) -> Vec<u8> {
        let file = self.disk.open(&path(number), OpenMode::Read).unwrap();
        let mut bytes = vec![0; file.len().unwrap().try_into().unwrap()];
        file.read_at(&mut bytes, 0).unwrap();
        bytes
    }

    /// Finds all damage, and repairs it from another member. Returns the keys that it had to fetch.
    fn repair(&mut self, from: &Self) -> Vec<Bytes> {
        let (view, mut fetched, mut number) = (self.state.view(), Vec::new(), 0);
        assert!(view.scrub(ChangeId::default(), 100_000, None).unwrap().next.is_none());
        while let Some(next) = self.store.verify_keys_after(number).unwrap() {
            number = next;
        }
        for mut hole in view.holes(ChangeId::default()).unwrap() {
            fetched.extend(hole.stubs().map(|stub| stub.lost().key));
            assert!(offer(&mut hole, from));
            self.state.fill(hole).unwrap();
        }
        self.settle().unwrap();
        fetched
    }

    fn settle(&mut self) -> Result<(), StoreError> {
        self.checkpoint()?;
        while self.merge()? {
            self.checkpoint()?;
        }
        while self.store.delete_some()? {}
        Ok(())
    }

    /// All keys, and a hash of their history.
    fn content(&self) -> Result<impl PartialEq + use<>, ReadError> {
        let (view, all) = (self.state.view(), RangeQuery::latest(KeyRange::all()));
        Ok((view.range(&all, Access::Disk)?, view.hash_kv(0, Access::Disk)?))
    }

    /// Compares it with a member that has applied the same log in memory.
    fn assert_whole(&self) {
        let replayed =
            Self::open(SimDisk::new(), MemStore::new(), self.log.clone()).expect("it replays");
        assert!(self.content().expect("it reads") == replayed.content().expect("it reads"));
        self.state.check().expect("the state is consistent");
    }

    fn bytes_on_disk(&self) -> u64 {
        let names = self.disk.list(FOLDER.as_ref()).unwrap_or_default();
        names.iter().flat_map(|name| self.disk.file_len(&Path::new(FOLDER).join(name))).sum()
    }

    /// Has this many files of 16 plain values each.
    fn with_files(files: u64) -> Self {
        Self::with_files_of(true, files)
    }

    fn with_files_of(is_upgraded: bool, files: u64) -> Self {
        let mut member = Self::new();
        member.is_upgraded.store(is_upgraded, Ordering::Relaxed);
        for file in 0..files {
            (16 * file..16 * (file + 1)).for_each(|key| member.apply(put(key, noise(key))));
            member.checkpoint().expect("the disk works");
        }
        member
    }
}

fn path(number: u64) -> PathBuf {
    Path::new(FOLDER).join(number.to_string())
}

fn noise(seed: u64) -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES];
    StdRng::seed_from_u64(seed).fill(&mut value[..]);
    value
}

fn key(number: u64) -> Bytes {
    format!("k{number:03}").into()
}

fn put(number: u64, value: Vec<u8>) -> Command {
    let (key, value, lease) = (key(number), value.into(), LeaseId(0));
    Command::Put(Put {
        key,
        value,
        lease,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
        compressed: None,
    })
}

fn delete(number: u64) -> Command {
    Command::DeleteRange(DeleteRange { range: KeyRange::Key(key(number)), prev_kv: false })
}

/// One random step. Without a compressor, the member stores values as earlier releases did.
fn step(
    member: &mut Member,
    rng: &mut StdRng,
    compressor: Option<&Compressor>,
) -> Result<(), StoreError> {
    let dictionaries = Arc::clone(member.state.view().dictionaries());
    match rng.random_range(0..40) {
        0..18 => {
            let value = match rng.random_range(1..12) {
                5.. => noise(rng.random())[..1 << rng.random_range(0..11)].to_vec(),
                1 => noise(rng.random()),
                workload => [&noise(workload)[..], &noise(rng.random())[..20]].concat(),
            };
            let mut command = put(rng.random_range(0..24), value);
            let wishes = compressor.map(|compressor| {
                compressor.compress_puts(&mut command, &dictionaries);
                compressor.take_wishes(&dictionaries)
            });
            member.apply(command);
            for wish in wishes.into_iter().flatten() {
                member.apply(Command::Dictionary(DictionaryChange::Add(wish.value)));
            }
        }
        18..21 => member.apply(delete(rng.random_range(0..24))),
        21..24 => member.compact(),
        24..29 => member.checkpoint()?,
        29..34 => drop(member.merge()?),
        34 => drop(member.store.delete_some()?),
        35 => {
            let scrubbed = member.state.view().scrub(ChangeId::default(), 8, compressor);
            scrubbed
                .expect("it reads")
                .converted
                .into_iter()
                .for_each(|it| member.state.convert(it));
        }
        36 => {
            let oldest = dictionaries.iter().take(1).map(|it| it.id()).collect();
            member.apply(Command::Dictionary(DictionaryChange::Remove(oldest)));
        }
        37 => member.inner.fail_next(if rng.random() { Fault::BeforeMeta } else { Fault::NoSpace }),
        38 => {
            let operation =
                [Operation::Write, Operation::Sync, Operation::SyncDir][rng.random_range(0..3)];
            member.disk.fail(&[operation], "", 1, ErrorKind::StorageFull);
        }
        _ => return Err(StoreError::Failed("the power is off".to_owned())),
    }
    Ok(())
}

/// The versions in the rows of its files.
fn layouts(member: &Member) -> Vec<u8> {
    member.inner.rows_of(Table::ValueFile).unwrap().iter().map(|(_, row)| row[0]).collect()
}

fn power_cuts_and_full_disks_lose_no_value() {
    for seed in settings::seeds(40) {
        eprintln!("repeat with KVD_SEED={seed}");
        let (mut member, mut rng) = (Member::new(), StdRng::seed_from_u64(seed));
        let compressor = Compressor::default();
        for number in 0..400 {
            let is_upgraded = number >= 100;
            member.is_upgraded.store(is_upgraded, Ordering::Relaxed);
            match step(&mut member, &mut rng, (number >= 50).then_some(&compressor)) {
                Ok(()) | Err(StoreError::NoSpace) => {}
                Err(StoreError::Failed(_)) => {
                    member = member.after_power_cut(rng.random()).unwrap();
                    member.assert_whole();
                }
                Err(corrupt) => panic!("{corrupt}"),
            }
            assert!(
                is_upgraded || !layouts(&member).contains(&2),
                "an earlier release could not return"
            );
        }
        member.disk.heal();
        member.inner.heal();
        member.settle().unwrap();
        member.assert_whole();
        let usage = member.store.usage();
        assert!(!layouts(&member).contains(&1) && usage.inner_bytes <= 2048, "it is not converted");
        assert_eq!(usage.file_bytes, member.bytes_on_disk());
        assert_eq!(member.after_power_cut(seed).unwrap().store.usage(), usage);
    }
}

/// Opens a copy of the member with a flipped bit in this byte of its first file.
fn with_flipped_bit(whole: &Member, byte: u64) -> Member {
    let disk = whole.disk.crash(0);
    disk.flip_bit(&path(1), 8 * byte + byte % 8).unwrap();
    Member::open(disk, whole.inner.crash(), whole.log.clone())
        .expect("one bit keeps it from starting")
}

/// The only damaged block, once a read has met it.
fn hole(member: &Member) -> Hole {
    assert!(matches!(member.content(), Err(ReadError::Damaged(_))), "damage is served");
    let [hole] = member.state.view().holes(ChangeId::default()).unwrap().try_into().unwrap();
    hole
}

fn offer(hole: &mut Hole, from: &Member) -> bool {
    Vec::from_iter(hole.stubs().map(|stub| stub.change)).into_iter().all(|change| {
        let PeerCopy::Whole(bytes) = from.state.view().copy(change).unwrap() else { panic!() };
        hole.offer(change, bytes)
    })
}

fn a_flipped_bit_costs_at_most_one_copy_from_another_member() {
    for is_upgraded in [false, true] {
        let whole = Member::with_files_of(is_upgraded, 1);
        let (bytes, keys) = (whole.bytes_on_disk(), whole.bytes_on_disk() - 600);
        for byte in (0..keys).step_by(499).chain((keys..bytes).step_by(7)) {
            let mut member = with_flipped_bit(&whole, byte);
            assert!(member.repair(&whole).len() <= usize::from(byte < keys), "byte {byte}");
            member.after_power_cut(byte).unwrap().assert_whole();
            let names = member.disk.list(FOLDER.as_ref()).unwrap();
            assert!(byte < keys || names == ["2"], "a file with damaged keys stays");
        }
    }
}

/// Values of all sizes; some were overwritten or deleted.
fn mixed_value(number: u64) -> Vec<u8> {
    noise(number)[..if number.is_multiple_of(40) { VALUE_BYTES } else { 8 << (number % 8) }]
        .to_vec()
}

/// One file with so many of them.
fn with_mixed_values(count: u64) -> Member {
    let mut member =
        Member::with_grain(8 * count, SimDisk::new(), MemStore::new(), Vec::new()).unwrap();
    (0..count).for_each(|key| member.apply(put(key, mixed_value(key))));
    (0..count).step_by(9).for_each(|key| member.apply(delete(key)));
    member.checkpoint().unwrap();
    member
}

fn a_bad_sector_costs_only_its_own_records() {
    let whole = with_mixed_values(300);
    let (file, mut lost) = (whole.file(1), 0);
    let spans = BTreeMap::from_iter((0..300).map(|number| {
        let value = mixed_value(number);
        let at = file.windows(value.len()).position(|it| it == value).unwrap();
        // A large record is verified together with the head and the checksum of its block.
        (key(number), at - 24..at + value.len() + 4)
    }));
    let cases =
        (0..file.len().div_ceil(SECTOR_BYTES)).flat_map(|it| BadSector::ALL.map(|kind| (it, kind)));
    for ((sector, kind), is_running) in cases.flat_map(|case| [(case, false), (case, true)]) {
        let mut member = whole.after_power_cut(0).unwrap();
        member.disk.spoil(&path(1), sector as u64, kind).unwrap();
        if !is_running {
            member = member.after_power_cut(0).unwrap();
        }
        for key in member.repair(&whole) {
            let sectors = spans[&key].start / SECTOR_BYTES..=spans[&key].end / SECTOR_BYTES;
            assert!(sectors.contains(&sector), "{kind:?} in sector {sector} has cost {key:?}");
            lost += 1;
        }
        assert!(member.after_power_cut(0).unwrap().content().unwrap() == whole.content().unwrap());
    }
    assert!(lost >= 6 * 300, "only {lost} records were hit");
}

/// Both copies of the index, a block, and the outline of another.
fn bad_sectors_in_all_parts_of_a_file_are_repaired() {
    let whole = with_mixed_values(9000);
    let file = whole.file(1);
    let sectors = Vec::from_iter(file.chunks(SECTOR_BYTES));
    let copy = sectors.iter().rposition(|sector| *sector == sectors[0]).unwrap();
    assert!(copy > 0, "the index has only one sector");
    let disk = whole.disk.crash(0);
    for sector in [1, 9, copy, sectors.len() - 3] {
        disk.spoil(&path(1), sector as u64, BadSector::Unreadable).unwrap();
    }
    let mut member = Member::open(disk, whole.inner.crash(), Vec::new()).unwrap();
    assert!(!member.repair(&whole).is_empty() && member.disk.file_len(&path(1)).is_err());
    assert!(member.content().unwrap() == whole.content().unwrap());
}

fn a_device_that_fails_everywhere_is_no_damage() {
    let member = with_mixed_values(100);
    member.disk.detach();
    assert!(matches!(member.content(), Err(ReadError::Fatal(Fatal::Device(_)))));
    assert_eq!(member.state.view().damaged_count(), 0);
    let opened = Member::open(member.disk.clone(), member.inner.crash(), Vec::new());
    assert!(matches!(opened, Err(Fatal::Device(_))));
}

/// The other member has applied another value of the same length, also where it is overwritten since.
fn a_copy_with_another_hash_is_refused() {
    let (mut whole, mut wrong) = (Member::with_files(1), Member::new());
    wrong.apply(put(0, noise(99)));
    for _ in 0..2 {
        let mut hole = hole(&with_flipped_bit(&whole, 999));
        assert!(!offer(&mut hole, &wrong), "a wrong copy was taken");
        assert!(offer(&mut hole, &whole));
        whole.apply(put(0, b"new".to_vec()));
    }
}

fn a_lost_value_keeps_its_hash_and_costs_no_other() {
    let mut whole = Member::with_files(1);
    let mut member = with_flipped_bit(&whole, 999);
    let declare = Command::DeclareLost(
        hole(&member).stubs().map(|it| (it.change, it.bytes.clone())).collect(),
    );
    [&mut member, &mut whole].into_iter().for_each(|it| it.apply(declare.clone()));
    let [filled] = member.state.view().holes(ChangeId::default()).unwrap().try_into().unwrap();
    member.state.fill(filled).unwrap();
    member.settle().unwrap();
    let mut member = member.after_power_cut(0).unwrap();
    let hashes = |it: &Member| (it.state.hash(), it.state.view().hash_kv(0, Access::Disk).unwrap());
    assert_eq!(hashes(&member), hashes(&whole));
    for it in [&member, &whole] {
        let get = |number| {
            it.state.view().range(&RangeQuery::latest(KeyRange::Key(key(number))), Access::Disk)
        };
        assert!(matches!(get(0), Err(ReadError::Lost(lost)) if lost.key == key(0)));
        assert!((1..16).all(|number| get(number).is_ok()));
        it.state.check().unwrap();
    }
    for it in [&mut member, &mut whole] {
        it.apply(delete(0));
        it.compact();
        assert_eq!(it.state.view().lost_count(), 0);
    }
    assert!(member.content().unwrap() == whole.content().unwrap());
}

/// A bit may also flip on its way from the device.
fn a_state_is_kept_if_its_damage_has_passed() {
    let (member, path) = (Member::with_files(1), path(1));
    member.disk.flip_bit(&path, 9999).unwrap();
    assert!(member.content().is_err() && member.state.view().damaged_count() == 1);
    member.disk.flip_bit(&path, 9999).unwrap();
    assert!(member.state.view().holes(ChangeId::default()).unwrap().is_empty());
    member.assert_whole();
}

fn a_lost_cut_or_exchanged_file_is_refused_at_the_start() {
    type Harm = fn(&SimDisk) -> std::io::Result<()>;
    let whole = Member::with_files(2);
    let harms: [(Harm, &str); 4] = [
        (|disk| disk.remove_file("values/1".as_ref()), "values/1 is missing"),
        (|disk| disk.remove_dir_all("values".as_ref()), "values/1 is missing"),
        (|disk| disk.truncate("values/2".as_ref(), 5000), "block 19"),
        (|disk| disk.rename("values/2".as_ref(), "values/1".as_ref()), "values/1 has damaged keys"),
    ];
    for (harm, cause) in harms {
        let disk = whole.disk.crash(0);
        harm(&disk).unwrap();
        let error = Member::open(disk, whole.inner.crash(), Vec::new()).err();
        assert!(matches!(&error, Some(Fatal::Store(text)) if text.contains(cause)), "{error:?}");
    }
}

fn freeing_space_copies_only_the_file_with_garbage() {
    let mut member = Member::with_files(7);
    let (file_bytes, written) = (member.bytes_on_disk() / 7, member.disk.bytes_written());
    // All of one file, and half of the next.
    (0..24).for_each(|key| member.apply(delete(key)));
    member.compact();
    member.settle().unwrap();
    let copied = member.disk.bytes_written() - written;
    assert!(copied.abs_diff(file_bytes / 2) < 100, "{copied} bytes");
    assert_eq!(member.bytes_on_disk(), 5 * file_bytes + copied);
    member.assert_whole();
}

fn a_block_that_dies_during_its_merge_stays_dead() {
    let mut member = Member::with_files(1);
    (0..8).for_each(|key| member.apply(delete(key)));
    member.compact();
    member.checkpoint().unwrap();
    member.apply(delete(8));
    member.compact();
    let (checkpoint, store) = (member.state.checkpoint(), Arc::clone(&member.store));
    let (meta, once) = (checkpoint.meta.clone(), std::sync::Once::new());
    member.disk.on_sync(move || once.call_once(|| store.commit(&checkpoint).unwrap()));
    assert!(member.merge().unwrap());
    member.disk.on_sync(|| {});
    member.state.checkpointed(&meta);
    member.checkpoint().expect("the merged file does not fit the state");
    member.after_power_cut(0).unwrap().assert_whole();
}

fn merged_values_lie_in_key_order() {
    let mut member = Member::with_files(0);
    for key in [5, 2, 7, 0, 3, 6, 1, 4] {
        member.apply(put(key, noise(key)));
        member.checkpoint().unwrap();
    }
    member.settle().unwrap();
    assert_eq!(member.disk.list(FOLDER.as_ref()).unwrap(), ["9"]);
    let bytes = member.file(9);
    let position = |value: Vec<u8>| bytes.windows(VALUE_BYTES).position(|it| it == value).unwrap();
    assert!((0..8).map(noise).map(position).is_sorted());
}

fn the_format_is_a_promise() {
    // The file from an offset on, and its row.
    let written = |is_upgraded, offset: usize| {
        let mut member = Member::with_files_of(is_upgraded, 0);
        member.apply(put(1, vec![7; VALUE_BYTES]));
        (2..5).for_each(|key| member.apply(put(key, vec![7; 1400])));
        member.apply(delete(3));
        member.compact();
        member.checkpoint().unwrap();
        let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        [hex(&member.file(1)[offset..]), hex(&member.inner.rows_of(Table::ValueFile).unwrap()[0].1)]
    };
    assert_eq!(
        written(true, 3 * SECTOR_BYTES),
        [
            "020001b421ba1f1a0001000100b421400403d0c7242b0a5c952baf1f000c0a046b303031100218022001001122383d040000870b00046b303032000100f50936d36219f7330100870b030133000100f2468fd6d9156e080100870b03013400010028de3f6c8be1589b010106030133a10e4869",
            "02000000118d5377380000300000020002"
        ]
    );
    assert_eq!(
        written(false, 0xfba),
        [
            "03d0c7242b0a5c952baf1f000c0a046b3030311002180220010000000000000000020000000000000000000000010000000000000fba0000001a",
            "0100000fba0000001a2f8ebe6a00000fd40000002034b4470100"
        ]
    );
}
