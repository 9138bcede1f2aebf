//! Changes the leases of a snapshot for a migration: adds one, and the time that the others have left. Only etcd's leader
//! knows that time, and it does not store it. Without it, a restored lease begins anew.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter, Read as _, Write};
use std::path::Path;

use anyhow::Context as _;
use kvd_core::command::LeaseGrant;
use kvd_core::ids::Index;
use kvd_core::lease::table::LeaseTerms;
use kvd_core::snapshot::add_lease;
use kvd_core::snapshot::stream_file::{self, HEAD_BYTES};
use ring::digest;

use crate::bbolt::{Db, Layout, Pass};
use crate::buckets::{LEASE, OWN, Own, put_own, share};
use crate::message::{encode_lease, with_remaining};

/// Bytes written at once.
const WRITE_BYTES: usize = 1 << 20;

/// Copies a snapshot whose hash was checked, with one more lease. `left` has the remaining seconds by lease; other leases
/// stay as they are. A file of release df77319 is copied unchanged.
pub fn note_lease_times(
    from: &Path,
    to: &mut (dyn Write + Send),
    left: &BTreeMap<i64, u64>,
    added: LeaseGrant,
) -> anyhow::Result<()> {
    let file = File::open(from).with_context(|| from.display().to_string())?;
    let mut head = Vec::new();
    (&file).take(HEAD_BYTES as u64).read_to_end(&mut head)?;
    if stream_file::begins(&head) {
        return Ok(io::copy(&mut head.chain(&file), to).map(drop)?);
    }
    let db = Db::open(&file).with_context(|| from.display().to_string())?;
    let terms =
        LeaseTerms { ttl_seconds: added.ttl_seconds, granted_at: Index(0), remaining_seconds: 0 };
    let content = |pass: &mut Pass<'_>| -> anyhow::Result<()> {
        // The digests of the buckets as they were, and as they become.
        let (mut before, mut after) = (0_u64, 0_u64);
        for bucket in db.root().buckets() {
            let (name, bucket) = bucket?;
            if name == OWN {
                let mut own = Own::default();
                for entry in bucket.entries() {
                    let (key, value) = entry?;
                    own.take(&key, &value);
                }
                // Otherwise an older cluster of kvd left it, and it is outdated now.
                if let Some(mut meta) = own.valid_header(before)? {
                    add_lease(&mut meta, &mut own.rows, added.id, terms);
                    pass.bucket(&name)?;
                    let mut next = Some(0);
                    while let Some(from) = next {
                        next = put_own(pass, &meta, &own.rows, from, after)?;
                    }
                }
                continue;
            }
            pass.bucket(&name)?;
            let mut put = |key: &[u8], value: &[u8]| {
                after = after.wrapping_add(share(&name, key, value));
                pass.put(key, value)
            };
            let lease = || (added.id.0.to_be_bytes(), encode_lease(added.id, terms));
            let mut missing = (name == LEASE).then(lease);
            for entry in bucket.entries() {
                let (key, value) = entry?;
                before = before.wrapping_add(share(&name, &key, &value));
                if let Some((id, lease)) = missing.take_if(|(id, _)| id[..] <= key[..])
                    && id[..] != key[..]
                {
                    put(&id, &lease)?;
                }
                let id = key.first_chunk().map(|id| i64::from_be_bytes(*id));
                match id.and_then(|id| left.get(&id)).filter(|_| name == LEASE) {
                    Some(seconds) => put(&key, &with_remaining(&value, *seconds))?,
                    None => put(&key, &value)?,
                }
            }
            missing.map_or(Ok(()), |(id, lease)| put(&id, &lease))?;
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
        let added = LeaseGrant { id: kvd_core::ids::LeaseId(6), ttl_seconds: 9 };
        note_lease_times(&path, &mut copy, &BTreeMap::from([(7, 25)]), added).unwrap();
        let (database, hash) = copy.split_at(copy.len() - 32);
        assert_eq!(digest::digest(&digest::SHA256, database).as_ref(), hash);
        let db = Db::open(database).unwrap();
        let get = |bucket: &str, id| {
            db.bucket(&[bucket.as_bytes()]).unwrap()?.get(&key(id)).unwrap().map(|it| it.to_vec())
        };
        assert_eq!(get("key", 7), Some(b"no lease".to_vec()));
        assert_eq!(get(LEASE, 6), Some(vec![0x08, 6, 0x10, 9]));
        assert_eq!(get(LEASE, 7), Some(vec![0x08, 7, 0x10, 60, 0x78, 25]));
        assert_eq!(get(LEASE, 8), Some(vec![0x08, 8, 0x10, 60]));
        assert!(db.bucket(&[OWN.as_bytes()]).unwrap().is_none());
    }
}
