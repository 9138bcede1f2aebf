//! Adds to a snapshot of etcd how much time its leases have left. Only etcd's leader knows that, and it does not store
//! it. Without it, a restored lease begins anew.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;

use anyhow::Context as _;
use ring::digest;

use crate::bbolt::{Db, Layout, Pass};
use crate::buckets::{LEASE, OWN};
use crate::message::with_remaining;

/// Bytes written at once.
const WRITE_BYTES: usize = 1 << 20;

/// Copies a snapshot whose hash was checked. `left` has the remaining seconds by lease; other leases stay as they are.
pub fn note_lease_times(
    from: &Path,
    to: &mut (dyn Write + Send),
    left: &BTreeMap<i64, u64>,
) -> anyhow::Result<()> {
    let file = File::open(from).with_context(|| from.display().to_string())?;
    let db = Db::open(&file).with_context(|| from.display().to_string())?;
    let content = |pass: &mut Pass<'_>| -> anyhow::Result<()> {
        for bucket in db.root().buckets() {
            let (name, bucket) = bucket?;
            if name == OWN {
                // An older cluster of kvd left it, and it is outdated now.
                continue;
            }
            pass.bucket(&name)?;
            for entry in bucket.entries() {
                let (key, value) = entry?;
                let id = key.first_chunk().map(|id| i64::from_be_bytes(*id));
                match id.and_then(|id| left.get(&id)).filter(|_| name == LEASE) {
                    Some(seconds) => pass.put(&key, &with_remaining(&value, *seconds))?,
                    None => pass.put(&key, &value)?,
                }
            }
        }
        Ok(())
    };
    let layout = Layout::plan(db.page_size(), content)?;
    let hashed = Hashed { to, hash: digest::Context::new(&digest::SHA256) };
    let mut buffer = BufWriter::with_capacity(WRITE_BYTES, hashed);
    layout.write(&mut buffer, content)?;
    let Hashed { to, hash } = buffer.into_inner().map_err(io::IntoInnerError::into_error)?;
    to.write_all(hash.finish().as_ref())?;
    Ok(())
}

/// Hashes everything that is written.
struct Hashed<'a> {
    to: &'a mut (dyn Write + Send),
    hash: digest::Context,
}

impl Write for Hashed<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.to.write(bytes)?;
        self.hash.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bbolt::PageSize;

    #[test]
    fn only_named_leases_change() {
        let key = |id: i64| id.to_be_bytes();
        let content = |pass: &mut Pass<'_>| {
            pass.bucket(b"key")?;
            pass.put(&key(7), b"no lease")?;
            pass.bucket(LEASE.as_bytes())?;
            pass.put(&key(7), &[0x08, 7, 0x10, 60])?;
            pass.put(&key(8), &[0x08, 8, 0x10, 60])?;
            pass.bucket(OWN.as_bytes())
        };
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("old.db");
        let layout = Layout::plan(PageSize::DEFAULT, content).unwrap();
        layout.write(&mut File::create(&path).unwrap(), content).unwrap();

        let mut copy = Vec::new();
        note_lease_times(&path, &mut copy, &BTreeMap::from([(7, 25)])).unwrap();
        let (database, hash) = copy.split_at(copy.len() - 32);
        assert_eq!(digest::digest(&digest::SHA256, database).as_ref(), hash);
        let db = Db::open(database).unwrap();
        let get = |bucket: &str, id| {
            db.bucket(&[bucket.as_bytes()]).unwrap()?.get(&key(id)).unwrap().map(|it| it.to_vec())
        };
        assert_eq!(get("key", 7), Some(b"no lease".to_vec()));
        assert_eq!(get(LEASE, 7), Some(vec![0x08, 7, 0x10, 60, 0x18, 25]));
        assert_eq!(get(LEASE, 8), Some(vec![0x08, 8, 0x10, 60]));
        assert!(db.bucket(&[OWN.as_bytes()]).unwrap().is_none());
    }
}
