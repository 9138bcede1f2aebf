//! The second copy of sled's content: a file with one whole checkpoint, and then the changes of each later one.
//!
//! ```text
//! record   length of its name 4 | length of its content 4, or all bits for a deletion | name | content | crc32c 4
//! ```
//! Numbers are big-endian. Names are those of `keys`, with the sequence zero for rows. Each checksum continues the one
//! before. A checkpoint ends with its meta, and is written after sled has committed it. So the mirror is never ahead, and
//! if an earlier release has ignored it, it is only outdated.
//!
//! A block follows a record with its outline, whose name begins with `o`. So a value that is wrong in both copies
//! costs no other.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, Read as _};
use std::path::Path;
use std::sync::Arc;

use bytes::{Buf as _, BufMut as _, Bytes};
use crc32c::crc32c_append;
use kvd_core::checkpoint::{BlockId, Checkpoint, CheckpointStore as _, Meta, StoreError};
use kvd_core::codec::{decode_meta, encode_meta};
use kvd_core::mvcc::OutlinedBlock;

use super::keys::{self, Name};
use super::{Bulk, SledStore};
use crate::fs::{Disk as _, DiskFile, OpenMode, RealDisk, is_unreadable, patiently};

pub(super) const MIRROR: &str = "mirror";
const NEXT_MIRROR: &str = "mirror.tmp";

const OUTLINE: u8 = b'o';
const DELETED: u32 = u32::MAX;

/// The intact part of a mirror.
#[derive(Clone, Debug)]
pub(super) struct Mirror {
    /// Its last checkpoint.
    pub(super) meta: Meta,
    pub(super) bytes: u64,
    /// Bytes of its first checkpoint.
    pub(super) base_bytes: u64,
    /// Whether it has only the remains of some blocks.
    pub(super) is_damaged: bool,
    crc: u32,
}

impl Mirror {
    /// Verifies the file in a store's directory; `None` if it has no intact checkpoint.
    pub(super) fn find(dir: &Path) -> io::Result<Option<Self>> {
        read(dir, u64::MAX, |_, _| {})
    }

    /// Writes the file anew, durably; `None` if the store has no checkpoint, or more blocks than format 6 leaves in it.
    pub(super) fn write(store: &SledStore) -> Result<Option<Self>, StoreError> {
        let Some(meta) = store.meta()? else { return Ok(None) };
        let (disk, next) = (RealDisk::new(&store.dir), Path::new(NEXT_MIRROR));
        let mut room = Some(2 * store.plan().negligible_bytes());
        let write = || {
            let mut out = Output::new(store, NEXT_MIRROR, OpenMode::Create, (0, 0))?;
            store.blocks(&mut |id, block| {
                room = room.and_then(|room| room.checked_sub(block.len() as u64));
                room.ok_or(StoreError::NoSpace)?;
                out.block(id, block)
            })?;
            store.rows(&mut |table, id, row| out.push(&keys::row(table, &id, 0), Some(&row)))?;
            let (bytes, crc) = out.finish(&meta)?;
            disk.rename(next, Path::new(MIRROR)).map_err(unwritten)?;
            disk.sync_dir(Path::new("")).map_err(unsynced)?;
            Ok(Some(Self { meta, bytes, base_bytes: bytes, is_damaged: false, crc }))
        };
        let _usually_absent = disk.remove_file(next);
        let written = write().inspect_err(|_| drop(disk.remove_file(next)));
        if room.is_none() { Ok(None) } else { written }
    }

    /// Adds the checkpoint that the store has just committed, durably.
    pub(super) fn append(
        self,
        store: &SledStore,
        checkpoint: &Checkpoint,
    ) -> Result<Self, StoreError> {
        let mut out = Output::new(store, MIRROR, OpenMode::Write, (self.bytes, self.crc))?;
        checkpoint.freed.iter().flatten().try_for_each(|id| out.push(&keys::block(*id), None))?;
        for (id, block) in &checkpoint.blocks {
            out.block(*id, block.encode())?;
        }
        for (table, id, row) in &checkpoint.rows {
            out.push(&keys::row(*table, id, 0), row.as_deref())?;
        }
        let (bytes, crc) = out.finish(&checkpoint.meta)?;
        Ok(Self { meta: checkpoint.meta.clone(), bytes, crc, ..self })
    }

    /// Fills an empty store from the file in this directory.
    pub(super) fn fill(&self, dir: &Path, empty: SledStore) -> Result<SledStore, StoreError> {
        let mut records = BTreeMap::new();
        let found = read(dir, self.bytes, |name, content| match content {
            Some(content) => {
                drop(records.insert(Box::<[u8]>::from(name), Box::<[u8]>::from(content)))
            }
            None => drop(records.remove(name)),
        });
        if found.map_err(unsynced)?.map(|it| it.crc) != Some(self.crc) {
            return Err(StoreError::Corrupt("sled's file and its mirror are damaged".to_owned()));
        }
        let flush_bytes = empty.plan().flush_bytes();
        let mut bulk = Bulk::new(empty, flush_bytes)?;
        for (name, content) in records {
            match Name::parse_name(&name) {
                Some(Name::Block(id)) => bulk.block(id, &content.into())?,
                Some(Name::Row { table, id, .. }) => bulk.row(table, &id, &content.into())?,
                _ => {
                    return Err(StoreError::Corrupt("the mirror has an unknown record".to_owned()));
                }
            }
        }
        bulk.finish(self.meta.clone())
    }
}

/// Visits the blocks and rows up to an offset, or up to damage outside a block.
fn read(
    dir: &Path,
    end: u64,
    mut each: impl FnMut(&[u8], Option<&[u8]>),
) -> io::Result<Option<Mirror>> {
    let mut found = None::<Mirror>;
    let mut scan = || -> io::Result<()> {
        let file = patiently(|| File::open(dir.join(MIRROR)))?;
        let end = end.min(file.metadata()?.len());
        let (mut input, mut bytes, mut crc, mut record) = (BufReader::new(file), 0, 0, Vec::new());
        let (mut outline, mut is_damaged) = (None::<(Vec<u8>, Vec<u8>)>, false);
        while bytes + 8 < end {
            let mut head = [0; 8];
            input.read_exact(&mut head)?;
            let (name, content) = ((&head[..]).get_u32() as usize, (&head[4..]).get_u32());
            let length = name + if content == DELETED { 0 } else { content as usize };
            bytes += 12 + length as u64;
            if bytes > end {
                break;
            }
            record.resize(length + 4, 0);
            input.read_exact(&mut record)?;
            let expected = crc32c_append(crc32c_append(crc, &head), &record[..length]);
            // The next record verifies this number, and so the length.
            crc = (&record[length..]).get_u32();
            let before = outline.take();
            match record[..length].split_at(name) {
                (_, damaged) if crc != expected => {
                    let Some((name, outline)) = before else { break };
                    each(&name, Some(&OutlinedBlock::join_remains(&outline, damaged)));
                    is_damaged = true;
                }
                ([OUTLINE, name @ ..], rest) => outline = Some((name.to_vec(), rest.to_vec())),
                ([keys::META, ..], meta) => {
                    let Ok(meta) = decode_meta(Bytes::copy_from_slice(meta)) else { break };
                    let base_bytes = found.as_ref().map_or(bytes, |it| it.base_bytes);
                    found = Some(Mirror { meta, bytes, base_bytes, is_damaged, crc });
                }
                (name, rest) => each(name, (content != DELETED).then_some(rest)),
            }
        }
        Ok(())
    };
    match scan() {
        Err(error) if error.kind() != io::ErrorKind::NotFound && !is_unreadable(&error) => {
            Err(error)
        }
        _ => Ok(found),
    }
}

/// Records on their way to the file.
struct Output<'a> {
    store: &'a SledStore,
    file: Arc<dyn DiskFile>,
    buffer: Vec<u8>,
    flush_bytes: u64,
    written: u64,
    crc: u32,
}

impl<'a> Output<'a> {
    fn new(
        store: &'a SledStore,
        name: &str,
        mode: OpenMode,
        (written, crc): (u64, u32),
    ) -> Result<Self, StoreError> {
        let file = RealDisk::new(&store.dir).open(Path::new(name), mode).map_err(unwritten)?;
        Ok(Self {
            store,
            file,
            buffer: Vec::new(),
            flush_bytes: store.plan().flush_bytes(),
            written,
            crc,
        })
    }

    fn block(&mut self, id: BlockId, block: Bytes) -> Result<(), StoreError> {
        let name = keys::block(id);
        if let Ok(OutlinedBlock { outline, .. }) = OutlinedBlock::read(id, block.clone()) {
            self.push(&[&[OUTLINE], &name[..]].concat(), Some(&outline))?;
        }
        self.push(&name, Some(&block))
    }

    fn push(&mut self, name: &[u8], content: Option<&[u8]>) -> Result<(), StoreError> {
        if self.buffer.len() as u64 >= self.flush_bytes {
            self.flush()?;
        }
        let length =
            |bytes: &[u8]| u32::try_from(bytes.len()).expect("a request is far below 4 GiB");
        let start = self.buffer.len();
        self.buffer.put_u32(length(name));
        self.buffer.put_u32(content.map_or(DELETED, length));
        self.buffer.put_slice(name);
        self.buffer.put_slice(content.unwrap_or_default());
        self.crc = crc32c_append(self.crc, &self.buffer[start..]);
        self.buffer.put_u32(self.crc);
        Ok(())
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        if !(self.store.options().room)(self.buffer.len() as u64) {
            return Err(StoreError::NoSpace);
        }
        self.file.write_all_at(&self.buffer, self.written).map_err(unwritten)?;
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        self.file.sync_data().map_err(unsynced)
    }

    fn finish(mut self, meta: &Meta) -> Result<(u64, u32), StoreError> {
        self.push(&keys::meta(meta.sequence), Some(&encode_meta(meta)))?;
        self.flush().map(|()| (self.written, self.crc))
    }
}

/// The checkpoint is durable without the mirror, so whatever keeps that from being written only delays it.
fn unwritten(error: io::Error) -> StoreError {
    tracing::debug!(%error, "the mirror of the checkpoints was not written");
    StoreError::NoSpace
}

fn unsynced(error: io::Error) -> StoreError {
    StoreError::Failed(format!("{MIRROR}: {error}"))
}
