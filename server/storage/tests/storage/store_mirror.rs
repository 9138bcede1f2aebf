//! Real sled with its mirror, through full disks, power cuts and bad sectors.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use kvd_core::checkpoint::conformance::{Content, Draft, block_id, checkpoint, content};
use kvd_core::checkpoint::{CheckpointStore, StoreError, Table};
use kvd_kit::settings::{runs, seed, stride};
use kvd_storage::fs::SECTOR_BYTES;
use kvd_storage::sled_store::{MirroredStore, OpenError, StoreOptions};
use kvd_storage::space::Plan;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tempfile::TempDir;

use crate::store_common::{open_mirrored, options};

/// The mirror is written anew after some commits.
fn plan() -> Plan {
    Plan::new(16 << 10, 32 << 20)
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

fn unpack(image: &Image) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    for (path, bytes) in image {
        let path = folder.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
    folder
}

/// The content that a start finds in these files.
fn recovered(image: &Image) -> Content {
    let folder = unpack(image);
    content(&open_mirrored(folder.path()).unwrap()).unwrap()
}

/// A power cut between two steps may leave any of the sectors that were written in between.
fn torn(before: &Image, after: &Image, random: &mut StdRng) -> Image {
    let mut torn = before.clone();
    for (path, bytes) in
        torn.iter_mut().filter(|(path, _)| path.ends_with("db") || path.ends_with("mirror"))
    {
        // A database that was replaced is another file.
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
    store: MirroredStore,
    device: Arc<Mutex<Device>>,
    model: Content,
    random: StdRng,
    /// The number of times that the disk was full, and that the power failed.
    faults: (usize, usize),
}

impl Subject {
    fn open(dir: &Path, device: &Arc<Mutex<Device>>) -> MirroredStore {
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
        let options = StoreOptions { plan: step, room: Arc::new(room), flushed, ..options() };
        MirroredStore::open_and_read(dir, options, Ok).unwrap()
    }

    /// Repeats an operation with room for more steps each time, until it succeeds and leaves this content.
    fn run(
        &mut self,
        after: Content,
        operation: impl Fn(&MirroredStore) -> Result<(), StoreError>,
    ) {
        self.device.lock().images = vec![image(self.store.dir())];
        for steps in 0.. {
            // The mirror comes last, and a lack of room for it is no error. So some operations get more at once.
            self.device.lock().room_for = Some(steps + self.random.random_range(0..=steps));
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

    /// Commits new blocks and a row, and frees some blocks.
    fn commit(&mut self) {
        let sequence = self.model.meta.as_ref().map_or(1, |meta| meta.sequence + 1);
        let mut blocks = self.model.blocks.clone();
        let mut draft = checkpoint(sequence).row(Table::Lease, "7", sequence.to_string());
        for (id, _) in blocks.extract_if(.., |_| self.random.random_ratio(1, 3)) {
            draft = draft.free(id.first.main.0, id.sequence);
        }
        for _ in 0..self.random.random_range(0..16) {
            // Blocks that were packed again lie between older ones.
            let main = self.random.random_range(0..1 << 40);
            let block = vec![self.random.random::<u8>(); self.random.random_range(1..9000)];
            blocks.push((block_id(main, sequence), Bytes::from(block.clone())));
            draft = draft.block(main, block);
        }
        blocks.sort();
        let rows = vec![(Table::Lease, "7".into(), sequence.to_string().into())];
        let next = draft.blocks(blocks.len() as u64).rows(1).build();
        self.run(Content { meta: Some(next.meta.clone()), blocks, rows }, |it| it.commit(&next));
    }
}

fn renew(store: &MirroredStore) -> Result<(), StoreError> {
    let mut copy = store.begin_copy()?;
    while let Some(rest) = store.copy(copy)? {
        copy = rest;
    }
    store.delete_one().map(drop)
}

#[test]
fn no_full_disk_and_no_power_cut_loses_a_block() {
    for run in 0..runs(1) {
        let (folder, device) = (tempfile::tempdir().unwrap(), Arc::default());
        let store = Subject::open(folder.path(), &device);
        let (model, random) = (content(&store).unwrap(), StdRng::seed_from_u64(seed() + run));
        let mut subject = Subject { store, device, model, random, faults: (0, 0) };
        for _ in 0..3 {
            (0..4).for_each(|_| subject.commit());
            subject.run(subject.model.clone(), renew);
            drop(subject.store);
            subject.store = Subject::open(folder.path(), &subject.device);
        }
        assert!(subject.faults.0 > 12 && subject.faults.1 > 60, "{:?}", subject.faults);
    }
}

/// Commits so many blocks, and rows, in several checkpoints.
fn fill(store: &MirroredStore, blocks: i64) -> Content {
    let first = (0..blocks).fold(checkpoint(1), |draft, main| draft.block(main, vec![7; 400]));
    let (first, count) = (first.row(Table::Lease, "7", "a").rows(1), blocks.cast_unsigned());
    store.commit(&first.blocks(count).build()).unwrap();
    let second = checkpoint(2).free(3, 1).block(blocks, vec![8; 9000]).delete(Table::Lease, "7");
    store.commit(&second.row(Table::Auth, "u", "b").blocks(count).rows(1).build()).unwrap();
    content(store).unwrap()
}

/// The files of a small store, and its content.
fn filled() -> (Image, Content) {
    let folder = tempfile::tempdir().unwrap();
    let store = open_mirrored(folder.path()).unwrap();
    let expected = fill(&store, 20);
    (image(folder.path()), expected)
}

fn spoil(image: &mut Image, path: impl AsRef<Path>, sector: usize, byte: u8) {
    image.get_mut(path.as_ref()).unwrap().chunks_mut(SECTOR_BYTES).nth(sector).unwrap().fill(byte);
}

#[test]
fn a_bad_sector_costs_nothing_and_both_copies_are_whole_again() {
    let (whole, expected) = filled();
    for (path, bytes) in &whole {
        let sectors = 0..bytes.len().div_ceil(SECTOR_BYTES);
        for (sector, byte) in
            sectors.flat_map(|it| [(it, 0), (it, 0xa5)]).step_by(stride::<usize>().min(3))
        {
            let mut damaged = whole.clone();
            spoil(&mut damaged, path, sector, byte);
            let folder = unpack(&damaged);
            drop(open_mirrored(folder.path()).unwrap());
            for lost in ["db", "mirror"] {
                let mut repaired = image(folder.path());
                repaired.remove(Path::new(lost));
                assert!(
                    recovered(&repaired) == expected,
                    "sector {sector} of {path:?}, then {lost}"
                );
            }
        }
    }
}

#[test]
fn a_start_without_a_whole_copy_changes_no_byte() {
    let (mut damaged, _) = filled();
    // The mirror still has its first checkpoint, which must not pass for the last.
    spoil(&mut damaged, "mirror", 3, 0);
    spoil(&mut damaged, "db", 1, 0);
    let folder = unpack(&damaged);
    assert!(matches!(open_mirrored(folder.path()), Err(OpenError::Broken { .. })));
    fs::remove_file(folder.path().join("OPENING")).unwrap();
    assert!(image(folder.path()) == damaged);
}

#[test]
fn a_running_store_repairs_either_copy_from_the_other() {
    let steps: [fn(&MirroredStore); 3] = [
        |store| (4..5000).for_each(|it| assert!(store.block(block_id(it, 1)).unwrap().is_some())),
        |store| renew(store).unwrap(),
        |store| {
            let free = |draft: Draft, it: i64| draft.free(10 * it, 1).block(10 * it, vec![7; 400]);
            store.commit(&(0..500).fold(checkpoint(3), free).blocks(5000).rows(1).build()).unwrap();
        },
    ];
    for step in steps {
        let (folder, options) =
            (tempfile::tempdir().unwrap(), StoreOptions { cache_bytes: 256, ..options() });
        let store = MirroredStore::open_and_read(folder.path(), options, Ok).unwrap();
        let values = |content: Content| Vec::from_iter(content.blocks.into_iter().map(|it| it.1));
        let expected = values(fill(&store, 5000));
        let erase = |name| {
            let path = folder.path().join(name);
            fs::write(&path, vec![0; fs::read(&path).unwrap().len()]).unwrap();
        };
        erase("mirror");
        store.verify_mirror().unwrap();
        erase("db");
        step(&store);
        assert!(values(content(&store).unwrap()) == expected);
    }
}
