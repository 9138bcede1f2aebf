//! Drives a sharded store on real sled through random work, beside a model. At every step of every operation, the disk is
//! full once, and the power fails.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use kvd_core::checkpoint::conformance::{self, Content, block_id, checkpoint};
use kvd_core::checkpoint::{BlockId, CheckpointStore, StoreError, Table};
use kvd_core::codec::Marks;
use kvd_kit::settings::{runs, seed};
use kvd_storage::receive::Receiver;
use kvd_storage::sled_store::{Copied, OpenError, Part, ShardedStore, SledStore, StoreOptions};
use kvd_storage::space::Plan;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::store_common::options;

/// The unit in which a device writes.
const SECTOR_BYTES: usize = 4096;

/// Shards of 128 KiB, from 32 KiB of blocks on.
fn plan() -> Plan {
    Plan::new(16 << 10, 0)
}

fn open(dir: &Path, options: StoreOptions) -> Result<ShardedStore, OpenError> {
    SledStore::open_and_read(dir, options, |head| ShardedStore::open(head, Arc::new(|| Ok(true))))
}

/// The marks of blocks in shards come in an order of their own.
fn content(store: &ShardedStore) -> Result<Content, StoreError> {
    let mut content = conformance::content(store)?;
    content.rows.sort();
    Ok(content)
}

fn small() -> StoreOptions {
    StoreOptions { plan: Arc::new(plan), ..options() }
}

/// The files of a directory at one moment.
type Image = BTreeMap<PathBuf, Vec<u8>>;

fn image(root: &Path) -> Image {
    let (mut image, mut folders) = (Image::new(), vec![root.to_owned()]);
    while let Some(folder) = folders.pop() {
        for path in fs::read_dir(folder).into_iter().flatten().map(|entry| entry.unwrap().path()) {
            if path.is_dir() {
                folders.push(path);
            } else {
                image.insert(path.strip_prefix(root).unwrap().to_owned(), fs::read(&path).unwrap());
            }
        }
    }
    image
}

/// What a start finds in these files.
fn recovered(image: &Image) -> Content {
    let folder = tempfile::tempdir().unwrap();
    for (path, bytes) in image {
        let path = folder.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
    content(&open(folder.path(), small()).unwrap()).unwrap()
}

/// What a power cut between two steps may leave: any of the sectors that sled wrote in between.
fn torn(before: &Image, after: &Image, random: &mut StdRng) -> Image {
    let mut torn = before.clone();
    for (path, bytes) in torn.iter_mut().filter(|(path, _)| path.ends_with("db")) {
        // A head that was replaced is another file.
        let is_replaced = path == Path::new("db") && before.contains_key(Path::new("copy/db"));
        let Some(later) = after.get(path).filter(|_| !is_replaced) else { continue };
        bytes.resize(bytes.len().max(later.len()), 0);
        for (old, new) in bytes.chunks_mut(SECTOR_BYTES).zip(later.chunks(SECTOR_BYTES)) {
            if random.random_ratio(3, 4) {
                old[..new.len()].copy_from_slice(new);
            }
        }
    }
    torn
}

/// Sees every step of the store, because it asks for its plan or for room before each write.
#[derive(Default)]
struct Device {
    images: Vec<Image>,
    /// The number of further requests for room that succeed.
    room_for: Option<u32>,
}

struct Subject {
    store: ShardedStore,
    device: Arc<Mutex<Device>>,
    model: Content,
    marks: BTreeMap<BlockId, u16>,
    random: StdRng,
    /// The number of times that the disk was full, and that the power failed.
    faults: (usize, usize),
}

impl Subject {
    fn open(dir: &Path, device: &Arc<Mutex<Device>>) -> ShardedStore {
        let (root, seen, full) = (dir.to_owned(), Arc::clone(device), Arc::clone(device));
        let step = Arc::new(move || {
            let (image, mut device) = (image(&root), seen.lock());
            if device.images.last() != Some(&image) {
                device.images.push(image);
            }
            plan()
        });
        let room = move |_bytes| match &mut full.lock().room_for {
            None => true,
            Some(left) => std::mem::replace(left, left.saturating_sub(1)) > 0,
        };
        let flushed = Arc::clone(&step);
        let flushed = Arc::new(move |_took| assert_eq!(flushed(), plan()));
        open(dir, StoreOptions { plan: step, room: Arc::new(room), flushed, ..options() }).unwrap()
    }

    /// Repeats an operation with room for one more step each time, until it succeeds and leaves this content.
    fn run(&mut self, after: Content, operation: impl Fn(&ShardedStore) -> Result<(), StoreError>) {
        self.device.lock().images = vec![image(self.store.dir())];
        for steps in 0.. {
            self.device.lock().room_for = Some(steps);
            match operation(&self.store) {
                Err(StoreError::NoSpace) => self.faults.0 += 1,
                Err(error) => panic!("{error}"),
                Ok(()) => break,
            }
            assert!(content(&self.store).unwrap() == self.model, "a refused step changed it");
        }
        assert!(content(&self.store).unwrap() == after);
        let mut images = std::mem::take(&mut *self.device.lock()).images;
        images.push(image(self.store.dir()));
        for pair in images.windows(2) {
            for image in [&torn(&pair[0], &pair[1], &mut self.random), &pair[1]] {
                let found = recovered(image);
                assert!(found == self.model || found == after, "a power cut left {:?}", found.meta);
                self.faults.1 += 1;
            }
        }
        assert!(recovered(&image(self.store.dir())) == after, "it is not durable");
        self.model = after;
    }

    /// Commits new blocks, marks and a row, and frees the blocks that `is_dead` picks.
    fn commit(&mut self, is_dead: impl Fn(&ShardedStore, BlockId, &mut StdRng) -> bool) {
        let sequence = self.model.meta.as_ref().map_or(1, |meta| meta.sequence + 1);
        let mut blocks = self.model.blocks.clone();
        let mut draft = checkpoint(sequence).row(Table::Lease, "7", sequence.to_string());
        for (id, _) in blocks.extract_if(.., |(id, _)| is_dead(&self.store, *id, &mut self.random))
        {
            draft = draft.free(id.first.main.0, id.sequence);
            if let Some(dead) = self.marks.remove(&id) {
                draft = draft.delete(Table::Dead, Marks { block: id, dead }.encode().0);
            }
        }
        for _ in 0..self.random.random_range(0..16) {
            // Blocks that were packed again lie between older ones.
            let main = self.random.random_range(0..1 << 40);
            let block = vec![self.random.random::<u8>(); self.random.random_range(1..9000)];
            blocks.push((block_id(main, sequence), Bytes::from(block.clone())));
            draft = draft.block(main, block);
        }
        blocks.sort();
        for (block, _) in &blocks {
            if self.random.random_ratio(1, 4) {
                let dead = self.random.random_range(1..u16::MAX);
                let (id, row) = Marks { block: *block, dead }.encode();
                draft = draft.row(Table::Dead, id, row);
                self.marks.insert(*block, dead);
            }
        }
        let marks = self.marks.iter().map(|(&block, &dead)| Marks { block, dead }.encode());
        let mut rows: Vec<_> = marks.map(|(id, row)| (Table::Dead, id, row)).collect();
        rows.push((Table::Lease, "7".into(), sequence.to_string().into()));
        rows.sort();
        let next = draft.blocks(blocks.len() as u64).rows(rows.len() as u64).build();
        self.run(Content { meta: Some(next.meta.clone()), blocks, rows }, |it| it.commit(&next));
    }
}

#[test]
fn no_full_disk_and_no_power_cut_loses_a_block() {
    for run in 0..runs(1) {
        let (folder, device) = (tempfile::tempdir().unwrap(), Arc::default());
        let store = Subject::open(folder.path(), &device);
        let (model, random) = (content(&store).unwrap(), StdRng::seed_from_u64(seed() + run));
        let mut subject =
            Subject { store, device, model, marks: BTreeMap::new(), random, faults: (0, 0) };
        for round in 0..3 {
            (0..3).for_each(|_| subject.commit(|_, _, random| random.random_ratio(1, 8)));
            let oldest = subject.store.shards().first().map(|it| Part::Shard(it.number));
            let part = oldest.filter(|_| round != 1).unwrap_or(Part::Head);
            subject.store.close(part).unwrap();
            subject.commit(|store, id, _| store.part_of(id).0 == part);
            subject.run(subject.model.clone(), |store| {
                let mut copy = store.copy_head()?;
                while copy.step()? == Copied::Partly {}
                store.replace_head(copy)?;
                store.delete_one().map(drop)
            });
            let shards = fs::read_dir(folder.path().join("shards")).map_or(0, Iterator::count);
            assert_eq!(shards, subject.store.shards().len(), "an empty shard is deleted");
            drop(subject.store);
            subject.store = Subject::open(folder.path(), &subject.device);
        }
        assert!(subject.faults.0 > 12 && subject.faults.1 > 60, "{:?}", subject.faults);
    }
}

/// A received state of 600 KB.
fn received(dir: &Path, may_shard: bool) -> ShardedStore {
    let head = SledStore::open(dir, small()).unwrap();
    let mut receiver = Receiver::new(head, Arc::new(move || Ok(may_shard))).unwrap();
    (0..100).for_each(|main| receiver.put_block(block_id(main, 1), &vec![7; 6000].into()).unwrap());
    receiver.finish(checkpoint(1).blocks(100).build().meta).unwrap()
}

#[test]
fn a_large_state_arrives_in_shards_unless_an_older_release_must_read_it() {
    let [new, old] = [0; 2].map(|_| tempfile::tempdir().unwrap());
    let (sharded, whole) = (received(new.path(), true), received(old.path(), false));
    assert_eq!((sharded.shards().len(), sharded.head_size().unwrap().1), (5, 0));
    assert_eq!((whole.shards().len(), whole.head_size().unwrap().1), (0, 100));
    assert!(content(&sharded).unwrap() == content(&whole).unwrap());
    assert!(recovered(&image(new.path())) == content(&whole).unwrap());
}

#[test]
fn a_shard_that_is_missing_cut_or_another_one_is_damage() {
    let damages: [fn(&Path); 4] = [
        |shards| fs::remove_dir_all(shards).unwrap(),
        |shards| fs::remove_dir_all(shards.join("2")).unwrap(),
        |shards| {
            fs::File::options()
                .write(true)
                .open(shards.join("2/db"))
                .unwrap()
                .set_len(50_000)
                .unwrap()
        },
        |shards| fs::rename(shards.join("3/db"), shards.join("2/db")).unwrap(),
    ];
    for (number, damage) in damages.into_iter().enumerate() {
        let folder = tempfile::tempdir().unwrap();
        drop(received(folder.path(), true));
        damage(&folder.path().join("shards"));
        let read = SledStore::open_and_read(folder.path(), small(), |head| {
            content(&ShardedStore::open(head, Arc::new(|| Ok(true)))?)
        });
        assert!(matches!(read, Err(OpenError::Broken { .. })), "damage {number}");
    }
}
