//! Content of files as maps, which tests write, read and compare.

use std::collections::BTreeMap;

use kvd_etcd_files::bbolt::{Bucket, Db, Layout, PageSize, Pass, ReadAt, ReadError, WriteError};

/// The keys and values of one bucket.
pub(crate) type Entries = BTreeMap<Vec<u8>, Vec<u8>>;

/// Top-level buckets by name.
pub(crate) type Content = BTreeMap<Vec<u8>, Entries>;

/// Passes the content to a writer.
pub(crate) fn pass(content: &Content, pass: &mut Pass<'_>) -> Result<(), WriteError> {
    for (name, entries) in content {
        pass.bucket(name)?;
        for (key, value) in entries {
            pass.put(key, value)?;
        }
    }
    Ok(())
}

/// A file with this content.
pub(crate) fn written(content: &Content, page_size: PageSize) -> Vec<u8> {
    let layout = Layout::plan(page_size, |to| pass(content, to)).expect("the content is valid");
    let mut file = Vec::new();
    layout.write(&mut file, |to| pass(content, to)).expect("the content is as planned");
    assert_eq!(file.len() as u64, layout.size_bytes());
    file
}

/// The top-level buckets of a file.
pub(crate) fn read<S: ReadAt>(db: &Db<S>) -> Result<Content, ReadError> {
    db.root()
        .buckets()
        .map(|bucket| bucket.and_then(|(name, bucket)| Ok((name.to_vec(), entries(&bucket)?))))
        .collect()
}

/// The keys and values of a bucket.
pub(crate) fn entries<S: ReadAt>(bucket: &Bucket<'_, S>) -> Result<Entries, ReadError> {
    bucket.entries().map(|entry| entry.map(|(key, value)| (key.to_vec(), value.to_vec()))).collect()
}
