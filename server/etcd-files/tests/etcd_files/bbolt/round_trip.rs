//! Files are read as they were written.

use std::collections::BTreeMap;

use kvd_etcd_files::bbolt::{Db, PageSize};
use kvd_kit::settings;
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;

use super::common::{Content, read, written};

/// Mostly short byte strings, some around the sizes of pages.
fn bytes(least: usize, most: usize) -> impl Strategy<Value = Vec<u8>> {
    let length = prop_oneof![
        20 => least..40,
        2 => 2_000..4_200usize,
        1 => 4_000..most,
    ];
    // The first bytes are random, the last one repeats: enough to tell strings apart, and fast to make.
    (vec(any::<u8>(), 8), length).prop_map(|(mut bytes, length)| {
        let last = bytes[7];
        bytes.resize(length, last);
        bytes
    })
}

fn content() -> impl Strategy<Value = Content> {
    let entries = btree_map(bytes(1, 32_769), bytes(0, 100_000), 0..300);
    btree_map(bytes(1, 5_000), entries, 0..6)
}

/// Writes the content, and finds it in the file in every way there is.
fn check(content: &Content, page_size: PageSize, start: &[u8]) {
    let file = written(content, page_size);
    let db = Db::open(&file[..]).expect("opens");
    assert_eq!((db.page_size(), db.size_bytes()), (page_size, file.len() as u64));
    assert!(read(&db).expect("reads") == *content);
    let counts = db.check().expect("is intact");
    let keys = content.values().map(|entries| entries.len() as u64).sum();
    assert_eq!((counts.buckets, counts.keys), (content.len() as u64, keys));
    assert_eq!(counts.free_pages, 0);
    for (name, entries) in content {
        let bucket = db.bucket(&[name]).expect("reads").expect("exists");
        let expected = entries.range(start.to_vec()..).next();
        let found = bucket.entries_from(start).next().transpose().expect("reads");
        assert_eq!(found, expected.map(|(key, value)| (key.clone().into(), value.clone().into())));
        for key in entries.keys().map(Vec::as_slice).take(20).chain([start]) {
            assert_eq!(
                bucket.get(key).expect("reads").as_deref(),
                entries.get(key).map(Vec::as_slice)
            );
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(settings::sample(200)))]

    #[test]
    fn written_files_are_read(content in content(), size in 0..5usize, start in bytes(1, 5_000)) {
        check(&content, PageSize::ALL[size], &start);
    }
}

#[test]
fn large_trees_have_several_levels() {
    let entries = (0..200_000u32).map(|key| (key.to_be_bytes().to_vec(), vec![1; 10])).collect();
    let content = BTreeMap::from([(b"large".to_vec(), entries)]);
    let file = written(&content, PageSize::DEFAULT);
    let db = Db::open(&file[..]).unwrap();
    assert!(read(&db).unwrap() == content);
    assert_eq!(db.check().unwrap().keys, 200_000);
}

#[test]
fn there_may_be_many_buckets() {
    let name = |number: u32| format!("bucket {number:0200}").into_bytes();
    let content = (0..1_000).map(|number| (name(number), BTreeMap::new())).collect();
    check(&content, PageSize::DEFAULT, b"key");
}
