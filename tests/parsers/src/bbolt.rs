//! The files of bbolt. A written file is read back as it was. In a damaged file, each read ends; if the file passes the
//! check, all ways to read it agree.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::sync::LazyLock;

use kvd_etcd_files::bbolt::{Bucket, Counts, Db, Layout, PageSize, Pass, ReadError, WriteError};

use crate::input::{Input, overwrite, seed, unchanged};

/// The keys and values of each bucket.
pub(crate) type Content = BTreeMap<Vec<u8>, BTreeMap<Vec<u8>, Vec<u8>>>;

/// The mode in which the parts are content. In the other modes, they damage one of [`FILES`].
const CONTENT: u8 = 2;

const PAGE_BYTES: usize = 4 << 10;

/// A small file of ours, and one of bbolt itself with nested buckets, large values and free pages.
static FILES: LazyLock<[Vec<u8>; 2]> = LazyLock::new(|| {
    let entries = (0..12).map(|key| (vec![key; 3], vec![1; usize::from(key) * 400])).collect();
    let ours = write(&[(b"a".to_vec(), entries), (b"b".to_vec(), BTreeMap::new())].into());
    let packed = include_bytes!("../../../server/etcd-files/tests/files/small-pages.db.gz");
    let mut real = Vec::new();
    flate2::read::GzDecoder::new(&packed[..]).read_to_end(&mut real).expect("it is gzip");
    [ours, real]
});

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = vec![seed(CONTENT, [part(b"a", b"k", b"value"), part(b"b", b"k", b"")])];
    for (mode, file) in (0..).zip(&*FILES) {
        // A page that only continues another one does not begin with its number.
        let begins = |page: &u8| {
            let number = file.get(usize::from(*page) * PAGE_BYTES..);
            number.is_some_and(|bytes| bytes.starts_with(&u64::from(*page).to_le_bytes()))
        };
        for page in (0..=u8::MAX).filter(begins) {
            let fields = [8, 16, 24, 32, 48, 56].map(|at| unchanged(file, PAGE_BYTES, page, at));
            seeds.push(seed(mode, fields));
        }
    }
    seeds
}

pub(crate) fn check(input: Input<'_>) -> bool {
    if input.mode % 3 == CONTENT {
        let mut content = content(input);
        // So that small inputs fill several pages.
        let values = content.values_mut().flat_map(BTreeMap::values_mut);
        values.for_each(|value| *value = value.repeat(input.chunking.into()));
        let file = write(&content);
        let db = Db::open(&file[..]).expect("a written file opens");
        db.check().expect("a written file is valid");
        assert_eq!(read(&db).expect("a written file is readable"), content);
        return true;
    }
    let mut file = FILES[usize::from(input.mode % 3)].clone();
    input.parts().for_each(|part| overwrite(&mut file, PAGE_BYTES, part));
    file.chunks_mut(PAGE_BYTES).take(2).for_each(sign);
    let Ok(db) = Db::open(&file[..]) else { return false };
    let Ok(counts) = db.check() else {
        // A restore reads the content before it checks the file.
        let _refused = read(&db);
        return false;
    };
    let mut found = Counts { buckets: 0, keys: 0, ..counts };
    walk(&db.root(), &mut found).expect("a checked file is readable");
    assert_eq!(found, counts);
    true
}

/// Counts the buckets and keys, and finds some of them again by their names.
fn walk(bucket: &Bucket<'_, &[u8]>, counts: &mut Counts) -> Result<(), ReadError> {
    let entries = bucket.entries().collect::<Result<Vec<_>, _>>()?;
    assert!(entries.is_sorted_by(|one, next| one.0 < next.0), "the keys are out of order");
    for (key, value) in entries.iter().step_by(1 + entries.len() / 4) {
        assert_eq!(bucket.get(key)?.as_ref(), Some(value));
        let first = bucket.entries_from(key).next().transpose()?;
        assert_eq!(first.map(|(key, _value)| key).as_ref(), Some(key));
    }
    counts.keys += entries.len() as u64;
    for inner in bucket.buckets() {
        let (name, inner) = inner?;
        assert!(bucket.bucket(&name)?.is_some(), "a bucket is not found by its name");
        counts.buckets += 1;
        walk(&inner, counts)?;
    }
    Ok(())
}

/// Repairs the checksum of a meta page, which is FNV-1a.
fn sign(page: &mut [u8]) {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    let checksum = page[16..72].iter().fold(0xcbf2_9ce4_8422_2325, step);
    page[72..80].copy_from_slice(&checksum.to_le_bytes());
}

/// A part for [`content`]: `length of the bucket's name | length of the key | name | key | value`.
pub(crate) fn part(bucket: &[u8], key: &[u8], value: &[u8]) -> Vec<u8> {
    let lengths = [bucket, key].map(|name| u8::try_from(name.len()).expect("names are short"));
    [&lengths, bucket, key, value].concat()
}

/// The content that the parts describe, without those that bbolt cannot store.
pub(crate) fn content(input: Input<'_>) -> Content {
    let mut content = Content::new();
    for part in input.parts() {
        if let Some((&[bucket @ 1..=u8::MAX, key @ 1..=u8::MAX], rest)) = part.split_first_chunk()
            && let Some((bucket, rest)) = rest.split_at_checked(bucket.into())
            && let Some((key, value)) = rest.split_at_checked(key.into())
        {
            content.entry(bucket.to_vec()).or_default().insert(key.to_vec(), value.to_vec());
        }
    }
    content
}

pub(crate) fn write(content: &Content) -> Vec<u8> {
    let pass = |pass: &mut Pass<'_>| -> Result<(), WriteError> {
        for (name, entries) in content {
            pass.bucket(name)?;
            entries.iter().try_for_each(|(key, value)| pass.put(key, value))?;
        }
        Ok(())
    };
    let mut file = Vec::new();
    let layout = Layout::plan(PageSize::DEFAULT, pass).expect("the content is valid");
    layout.write(&mut file, pass).expect("the content is as planned");
    file
}

/// The content of the outermost buckets.
pub(crate) fn read(db: &Db<&[u8]>) -> Result<Content, ReadError> {
    let mut content = Content::new();
    for bucket in db.root().buckets() {
        let (name, bucket) = bucket?;
        let entries = bucket.entries().map(|entry| entry.map(|(k, v)| (k.to_vec(), v.to_vec())));
        content.insert(name.to_vec(), entries.collect::<Result<_, _>>()?);
    }
    Ok(content)
}
