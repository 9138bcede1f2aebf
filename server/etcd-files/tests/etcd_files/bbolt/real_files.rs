//! Files that bbolt made are read completely. `files/make.go` made them, and says what they contain.

use std::io::Read as _;
use std::path::Path;

use flate2::read::GzDecoder;
use kvd_etcd_files::bbolt::{Counts, Db, ReadError};

use super::common::{Entries, entries};

/// The names of the files, their page sizes, and their numbers of used and free pages.
const FILES: [(&str, usize, u64, u64); 3] = [
    ("small-pages", 4 << 10, 225, 249),
    ("no-freelist", 16 << 10, 62, 67),
    ("snapshot", 64 << 10, 20, 21),
];

fn file(name: &str) -> Vec<u8> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/files");
    let file = std::fs::File::open(folder.join(format!("{name}.db.gz"))).expect("the file exists");
    let mut bytes = Vec::new();
    GzDecoder::new(file).read_to_end(&mut bytes).expect("the file is intact");
    bytes
}

fn expected(keys: impl Iterator<Item = usize>, length: impl Fn(usize) -> usize) -> Entries {
    let value = |key: usize| vec![key.to_le_bytes()[0]; length(key)];
    keys.map(|key| (format!("key-{key:04}").into_bytes(), value(key))).collect()
}

#[track_caller]
fn check_content(file: &[u8], page_size: usize) {
    let db = Db::open(file).expect("opens");
    assert_eq!(db.page_size().bytes(), page_size);
    let names: Result<Vec<_>, _> =
        db.root().buckets().map(|bucket| Ok::<_, ReadError>(bucket?.0)).collect();
    assert_eq!(names.expect("reads"), ["empty", "large", "many", "outer"]);
    let found = |path: &[&[u8]]| {
        let bucket = db.bucket(path).expect("reads").expect("exists");
        entries(&bucket).expect("reads")
    };
    assert_eq!(found(&[b"empty"]), Entries::new());
    assert_eq!(found(&[b"large"]), expected(0..6, |key| key * 50_000));
    assert_eq!(found(&[b"many"]), expected((0..3000).step_by(3), |key| key % 50));
    assert_eq!(found(&[b"outer"]), expected(0..6, |_| 10));
    assert_eq!(found(&[b"outer", b"inner"]), expected(0..600, |key| key % 20));
    assert_eq!(found(&[b"outer", b"tiny"]), [(b"key".to_vec(), b"value".to_vec())].into());
}

#[test]
fn real_files_are_read() {
    for (name, page_size, used_pages, free_pages) in FILES {
        let file = file(name);
        check_content(&file, page_size);
        let counts = Db::open(&file[..]).unwrap().check().unwrap();
        let expected = Counts { buckets: 6, keys: 1613, used_pages, free_pages };
        assert_eq!(counts, expected, "{name}");
    }
}

#[test]
fn keys_and_buckets_are_found_by_name() {
    let file = file("small-pages");
    let db = Db::open(&file[..]).unwrap();
    let many = db.bucket(&[b"many"]).unwrap().unwrap();
    assert_eq!(many.get(b"key-0003").unwrap().unwrap(), [3; 3][..]);
    assert_eq!(many.get(b"key-0004").unwrap(), None);
    let from = |start: &[u8]| many.entries_from(start).next().transpose().unwrap();
    assert_eq!(from(b"key-0004").unwrap().0, "key-0006");
    assert_eq!(from(b"key-2998"), None);
    // A name is either a key or a bucket.
    let outer = db.bucket(&[b"outer"]).unwrap().unwrap();
    assert_eq!(outer.get(b"inner").unwrap(), None);
    assert!(outer.bucket(b"key-0001").unwrap().is_none());
    assert!(db.bucket(&[b"many", b"inner"]).unwrap().is_none());
}

#[test]
fn one_meta_page_is_enough() {
    // In a snapshot, both meta pages describe the same state.
    let (name, page_size, ..) = FILES[2];
    for lost in [0, page_size] {
        let mut file = file(name);
        file[lost..lost + page_size].fill(0);
        check_content(&file, page_size);
    }
}

/// A list of 65,535 or more free pages has another form. A file with so many pages would be too large for a test, but
/// bbolt also reads a short list in this form.
#[test]
fn long_lists_of_free_pages_are_read() {
    let (name, page_size, _, free_pages) = FILES[0];
    let mut file = file(name);
    let number =
        |file: &[u8], at: usize| usize::from_le_bytes(file[at..at + 8].try_into().unwrap());
    let meta = [0, page_size].into_iter().max_by_key(|meta| number(&file, meta + 64)).unwrap();
    let list = number(&file, meta + 48) * page_size;
    let expected = Db::open(&file[..]).unwrap().check().unwrap();
    file.copy_within(list + 16..list + page_size - 8, list + 24);
    file[list + 16..list + 24].copy_from_slice(&free_pages.to_le_bytes());
    file[list + 10..list + 12].fill(0xFF);
    assert_eq!(Db::open(&file[..]).unwrap().check().unwrap(), expected);
}
