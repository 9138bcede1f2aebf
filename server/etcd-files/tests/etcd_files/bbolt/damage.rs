//! A damaged file is refused with the page and the reason. It never causes a panic or an endless loop.

use std::collections::BTreeMap;

use kvd_etcd_files::bbolt::{Damage, Db, PageSize, ReadError};
use kvd_kit::settings;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::common::{Content, read, written};

const PAGE: usize = 4 << 10;

/// Two buckets: `one` has a single leaf, `tree` a branch above three leaves.
///
/// The pages are: 3 the leaf of `one`; 4, 5, 6 and 7 the leaves and the branch of `tree`; 8 the root.
fn file() -> Vec<u8> {
    let one = BTreeMap::from([(b"a".to_vec(), b"first".to_vec()), (b"b".to_vec(), b"2".to_vec())]);
    let tree = (b'a'..=b'f').map(|key| (vec![key; 3], vec![key; 1800])).collect();
    let content = BTreeMap::from([(b"one".to_vec(), one), (b"tree".to_vec(), tree)]);
    let file = written(&content, PageSize::DEFAULT);
    assert_eq!(file.len(), 9 * PAGE);
    file
}

/// Everything that a file contains, if a check finds no damage.
fn checked(file: &[u8]) -> Result<Content, ReadError> {
    let db = Db::open(file)?;
    db.check()?;
    read(&db)
}

#[test]
fn each_damage_is_named() {
    let cases: &[(usize, usize, &[u8], usize, Damage)] = &[
        (3, 0, &[9], 3, Damage::Id(9)),
        (3, 8, &[0x10], 3, Damage::Kind(0x10)),
        (3, 10, &[0], 3, Damage::Rest),
        (3, 10, &[1], 3, Damage::Position),
        (3, 10, &[0xFF, 0xFF], 3, Damage::Position),
        (8, 12, &[1], 8, Damage::Overflow),
        (3, 12, &[1], 4, Damage::UsedTwice),
        (3, 16, &[2], 3, Damage::Flags(2)),
        (3, 16, &[1], 3, Damage::Bucket),
        (3, 20, &[0xFF, 0xFF, 0xFF, 0xFF], 3, Damage::Position),
        (3, 24, &[0], 3, Damage::KeyLength(0)),
        (3, 24, &[0, 0, 1], 3, Damage::KeyLength(65_536)),
        (3, 28, &[4], 3, Damage::Position),
        (3, 46, &[0xFF], 3, Damage::Position),
        (3, 48, b"b", 3, Damage::Order),
        (8, 16, &[0], 8, Damage::Flags(0)),
        (7, 10, &[0], 7, Damage::Childless),
        (7, 24, &[3], 3, Damage::UsedTwice),
        (7, 24, &[9], 9, Damage::Outside),
        (7, 24, &[1], 1, Damage::Outside),
        (4, 1851, b"z", 4, Damage::Misplaced),
        (8, 71, &[6], 4, Damage::Lost),
        (4, 48, b"z", 4, Damage::Order),
        (7, 64, b"b", 4, Damage::Misplaced),
    ];
    for (page, at, bytes, expected_page, expected) in cases {
        let mut file = file();
        file[page * PAGE + at..][..bytes.len()].copy_from_slice(bytes);
        match checked(&file) {
            Err(ReadError::Damaged { page: found, damage }) => {
                assert_eq!((found, damage), (*expected_page as u64, *expected), "{page} {at}");
            }
            other => panic!("{page} {at}: {:?}", other.map(|_content| "no damage")),
        }
    }
}

#[test]
fn every_truncated_file_is_refused() {
    let file = file();
    for length in 0..file.len() {
        assert!(Db::open(&file[..length]).is_err(), "{length}");
    }
}

/// bbolt has no checksums for keys and values, so it cannot be noticed if one changes. But nothing else may change.
#[test]
fn a_flipped_bit_changes_one_entry_at_most() {
    let mut file = file();
    let expected = entries(checked(&file).unwrap());
    for at in (0..file.len()).step_by(settings::stride()) {
        for bit in 0..8 {
            file[at] ^= 1 << bit;
            if let Ok(found) = checked(&file) {
                let found = entries(found);
                let changed = found.iter().zip(&expected).filter(|(found, entry)| found != entry);
                assert!(found.len() == expected.len() && changed.count() <= 1, "{at} {bit}");
            }
            file[at] ^= 1 << bit;
        }
    }
}

/// The buckets' names, and their keys with the values.
fn entries(content: Content) -> Vec<(Vec<u8>, Vec<u8>)> {
    content
        .into_iter()
        .flat_map(|(name, entries)| [(name, vec![])].into_iter().chain(entries))
        .collect()
}

/// Numbers that are likely to get past a check.
fn number(random: &mut StdRng) -> u64 {
    match random.random_range(0..4) {
        0 => random.random_range(0..20),
        1 => random.random_range(0..5_000),
        2 => 1 << random.random_range(0..64),
        _ => u64::MAX,
    }
}

#[test]
fn random_damage_ends_in_an_error_or_in_content() {
    let intact = file();
    let mut refused = 0;
    for seed in 0..20_000 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut file = intact.clone();
        for _ in 0..random.random_range(1..6) {
            // Mostly the beginning of a page, which describes its content.
            let page = random.random_range(0..file.len() / PAGE) * PAGE;
            let length = [64, PAGE][usize::from(random.random_bool(0.2))];
            let at = page + random.random_range(0..length / 4) * 4;
            let bytes = [2, 4, 8][random.random_range(0..3)].min(page + PAGE - at);
            file[at..at + bytes].copy_from_slice(&number(&mut random).to_le_bytes()[..bytes]);
        }
        for meta in [0, PAGE] {
            sign(&mut file[meta..meta + PAGE]);
        }
        refused += u32::from(checked(&file).is_err());
        // Without a check first, reading must end too.
        if let Ok(db) = Db::open(&file[..]) {
            let _ = read(&db);
        }
    }
    assert!((10_000..20_000).contains(&refused), "{refused}");
}

/// Gives a meta page a valid checksum, so that the rest of its content is read.
fn sign(page: &mut [u8]) {
    let hash = page[16..72].iter().fold(0xCBF2_9CE4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01B3)
    });
    page[72..80].copy_from_slice(&hash.to_le_bytes());
}

#[test]
fn cycles_end() {
    // The bucket `one` contains all buckets, and so itself.
    let mut cycle = file();
    let root = 8 * PAGE;
    let at = root + 16 + 2 * 16 + b"one".len();
    assert_eq!(cycle[at], 3);
    cycle[at] = 8;
    assert!(matches!(
        checked(&cycle),
        Err(ReadError::Damaged { page: 8, damage: Damage::UsedTwice })
    ));
    let db = Db::open(&cycle[..]).unwrap();
    let deep = db.bucket(&[&b"one"[..]; 1000]);
    assert!(matches!(deep, Err(ReadError::Damaged { page: 8, damage: Damage::Depth })));
    // A branch is its own only child.
    let mut cycle = file();
    let branch = 7 * PAGE;
    cycle[branch + 10] = 1;
    cycle[branch + 16..branch + PAGE].fill(0);
    cycle[branch + 16..branch + 33].copy_from_slice(b"\x10\0\0\0\x01\0\0\0\x07\0\0\0\0\0\0\0a");
    let db = Db::open(&cycle[..]).unwrap();
    let tree = db.bucket(&[b"tree"]).unwrap().unwrap();
    let mut entries = tree.entries();
    let first = entries.next();
    assert!(matches!(first, Some(Err(ReadError::Damaged { page: 7, damage: Damage::Depth }))));
    assert!(entries.next().is_none());
}
