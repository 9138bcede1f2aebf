//! One change as bytes, in the wire form of etcd's `mvccpb.KeyValue`: stored as it is sent, so readers and watchers
//! share one encoding.
//!
//! Fields are in the order of their numbers; zero and empty ones are left out. So equal changes have equal bytes on
//! every member, and HashKV equals etcd's. A tombstone contains only the key.
//!
//! A *stub* stands for a put whose value is lost, and is never sent to a client:
//!
//! ```text
//!   zero 1 | the put's live hash 8 | its bytes 4 | the put without its value
//! ```

use std::ops::Range;

use bytes::{Buf as _, Bytes};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::codec::DecodeError;
use crate::codec::wire::{Reader, put_varint, varint_len};
use crate::event::KeyValue;
use crate::ids::{ChangeId, LeaseId, Revision};
use crate::outcome::Lost;

const KEY: u8 = 1 << 3 | LENGTH;
const CREATE: u8 = 2 << 3;
const MOD: u8 = 3 << 3;
const VERSION: u8 = 4 << 3;
const VALUE: u8 = 5 << 3 | LENGTH;
const LEASE: u8 = 6 << 3;
/// Protobuf's wire type of length-prefixed fields.
const LENGTH: u8 = 2;

/// The first byte of a stub; no field has the number zero.
const STUB: u8 = 0;
const STUB_HEAD_BYTES: usize = 13;

/// One change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Its position in history.
    pub change: ChangeId,
    /// Whether the change deleted the key.
    pub tombstone: bool,
    /// Its wire form.
    pub bytes: Bytes,
}

/// The fields of a record, with the places of key and value in its bytes.
#[derive(Debug, Default)]
pub(crate) struct Fields {
    pub(crate) key: Range<usize>,
    pub(crate) create_revision: Revision,
    pub(crate) version: i64,
    pub(crate) value: Range<usize>,
    pub(crate) lease: LeaseId,
}

impl Record {
    /// A record from a file, if its bytes are a change at this position.
    pub fn decode(change: ChangeId, tombstone: bool, bytes: Bytes) -> Result<Self, DecodeError> {
        let record = Self { change, tombstone, bytes };
        if record.fields()?.key.is_empty() || record.is_stub() {
            return Err(DecodeError::Contradiction("a record has an empty key"));
        }
        Ok(record)
    }

    /// The same for a stub.
    pub(crate) fn decode_stub(change: ChangeId, bytes: Bytes) -> Result<Self, DecodeError> {
        let stub = Self { change, tombstone: false, bytes };
        let is_stub = stub.is_stub() && !stub.fields()?.key.is_empty();
        is_stub.then_some(stub).ok_or(DecodeError::Contradiction("a record is no stub"))
    }

    /// The stub of a put with this hash and so many bytes.
    pub(crate) fn stub(change: ChangeId, kv: &KeyValue, live_hash: u64, bytes: u64) -> Self {
        let length = u32::try_from(bytes).unwrap_or(u32::MAX);
        let mut bytes = [&[STUB][..], &live_hash.to_be_bytes(), &length.to_be_bytes()].concat();
        write_wire(&mut bytes, kv);
        Self { change, tombstone: false, bytes: bytes.into() }
    }

    /// Whether it only stands for a put.
    pub(crate) fn is_stub(&self) -> bool {
        self.stub_head().is_some()
    }

    /// Bytes of the record, or of the one that it stands for.
    pub(crate) fn plain_bytes(&self) -> usize {
        self.stub_head().map_or(self.bytes.len(), |(_, bytes)| bytes as usize)
    }

    fn stub_head(&self) -> Option<(u64, u32)> {
        let mut head = self.bytes.strip_prefix(&[STUB])?;
        head.try_get_u64().ok().zip(head.try_get_u32().ok())
    }

    /// Names its value as a lost one.
    pub fn lost(&self) -> Box<Lost> {
        let key = self.key_value().map(|kv| kv.key).unwrap_or_default();
        Box::new(Lost { key, revision: self.change.main })
    }

    /// A put. The bytes are copied, because a slice would keep the whole log entry in memory.
    pub(crate) fn put(change: ChangeId, kv: &KeyValue) -> Self {
        Self { change, tombstone: false, bytes: encode(kv) }
    }

    /// A delete.
    pub(crate) fn tombstone(change: ChangeId, key: &[u8]) -> Self {
        let mut bytes = Vec::with_capacity(1 + varint_len(key.len() as u64) + key.len());
        put_bytes(&mut bytes, KEY, key);
        Self { change, tombstone: true, bytes: Bytes::from(bytes) }
    }

    /// The key, and for a put all other fields. A tombstone has its own revision as mod revision, as events do.
    pub(crate) fn key_value(&self) -> Result<KeyValue, DecodeError> {
        let Fields { key, create_revision, version, value, lease } = self.fields()?;
        let (key, value) = (self.bytes.slice(key), self.bytes.slice(value));
        Ok(KeyValue { key, create_revision, mod_revision: self.change.main, version, value, lease })
    }

    /// The same without slices, which take longer to make than the rest.
    pub(crate) fn fields(&self) -> Result<Fields, DecodeError> {
        let skipped = if self.is_stub() { STUB_HEAD_BYTES } else { 0 };
        let (mut fields, mod_revision) = decode(&self.bytes[skipped..])?;
        fields.key = skipped + fields.key.start..skipped + fields.key.end;
        if !self.tombstone && mod_revision != self.change.main {
            return Err(DecodeError::Contradiction("a record's revision is not its place"));
        }
        Ok(fields)
    }

    /// This record's share of the live hash.
    pub(crate) fn live_hash(&self) -> u64 {
        self.stub_head().map_or_else(|| xxh3_64_with_seed(&self.bytes, KEY_ROWS), |(hash, _)| hash)
    }

    /// The history hash after this record.
    pub(crate) fn chained(&self, previous: u64) -> u64 {
        let mut place = [0; 13];
        place[..8].copy_from_slice(&self.change.main.0.to_be_bytes());
        place[8..12].copy_from_slice(&self.change.sub.to_be_bytes());
        place[12] = u8::from(self.tombstone);
        xxh3_64_with_seed(&self.bytes, xxh3_64_with_seed(&place, previous))
    }
}

/// Marks key records in the live hash; tables have their own numbers.
const KEY_ROWS: u64 = 0;

fn encode(kv: &KeyValue) -> Bytes {
    let mut bytes = Vec::with_capacity(wire_len(kv));
    write_wire(&mut bytes, kv);
    Bytes::from(bytes)
}

/// Appends a key's wire form.
pub(crate) fn write_wire(bytes: &mut Vec<u8>, kv: &KeyValue) {
    put_bytes(bytes, KEY, &kv.key);
    put_number(bytes, CREATE, kv.create_revision.0);
    put_number(bytes, MOD, kv.mod_revision.0);
    put_number(bytes, VERSION, kv.version);
    put_bytes(bytes, VALUE, &kv.value);
    put_number(bytes, LEASE, kv.lease.0);
}

/// Testing only: reads a key's wire form.
#[cfg(feature = "testing")]
pub(crate) fn read_wire(bytes: &Bytes) -> Result<KeyValue, DecodeError> {
    let (Fields { key, create_revision, version, value, lease }, mod_revision) = decode(bytes)?;
    let (key, value) = (bytes.slice(key), bytes.slice(value));
    Ok(KeyValue { key, create_revision, mod_revision, version, value, lease })
}

/// Bytes of a key's wire form.
pub(crate) fn wire_len(kv: &KeyValue) -> usize {
    let bytes = |value: &Bytes| match value.len() {
        0 => 0,
        len => 1 + varint_len(len as u64) + len,
    };
    let number = |value: i64| match value {
        0 => 0,
        value => 1 + varint_len(value.cast_unsigned()),
    };
    let numbers = [kv.create_revision.0, kv.mod_revision.0, kv.version, kv.lease.0];
    bytes(&kv.key) + bytes(&kv.value) + numbers.into_iter().map(number).sum::<usize>()
}

fn put_bytes(buffer: &mut Vec<u8>, tag: u8, value: &[u8]) {
    if !value.is_empty() {
        buffer.push(tag);
        put_varint(buffer, value.len() as u64);
        buffer.extend_from_slice(value);
    }
}

/// Protobuf's int64 is two's complement, so a negative lease takes ten bytes.
fn put_number(buffer: &mut Vec<u8>, tag: u8, value: i64) {
    if value != 0 {
        buffer.push(tag);
        put_varint(buffer, value.cast_unsigned());
    }
}

/// Returns the fields and the mod revision.
fn decode(bytes: &[u8]) -> Result<(Fields, Revision), DecodeError> {
    let mut input = Reader::new(bytes);
    let (mut kv, mut mod_revision) = (Fields::default(), Revision::default());
    let mut last = 0;
    while input.remaining() > 0 {
        let tag = input.u8()?;
        if tag <= last {
            return Err(DecodeError::Tag { what: "record field", found: tag });
        }
        last = tag;
        match tag {
            KEY => kv.key = input.span()?,
            CREATE => kv.create_revision = Revision(input.u64()?.cast_signed()),
            MOD => mod_revision = Revision(input.u64()?.cast_signed()),
            VERSION => kv.version = input.u64()?.cast_signed(),
            VALUE => kv.value = input.span()?,
            LEASE => kv.lease = LeaseId(input.u64()?.cast_signed()),
            found => return Err(DecodeError::Tag { what: "record field", found }),
        }
    }
    Ok((kv, mod_revision))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::hex;

    #[test]
    fn records_are_the_canonical_wire_form() {
        let change = ChangeId { main: Revision(300), sub: 0 };
        let kv = KeyValue {
            key: Bytes::from_static(b"foo"),
            create_revision: Revision(2),
            mod_revision: Revision(300),
            version: 1,
            value: Bytes::from_static(b"bar"),
            lease: LeaseId(-1),
        };
        let record = Record::put(change, &kv);
        assert_eq!(record.bytes.len(), wire_len(&kv));
        assert_eq!(hex(&record.bytes), "0a03666f6f100218ac0220012a0362617230ffffffffffffffffff01");
        assert_eq!(record.key_value(), Ok(kv));
        let tombstone = Record::tombstone(change, b"foo");
        assert_eq!(hex(&tombstone.bytes), "0a03666f6f");
        assert_eq!(tombstone.key_value().unwrap().mod_revision, Revision(300));
    }

    #[test]
    fn empty_values_and_zero_leases_are_left_out() {
        let change = ChangeId { main: Revision(2), sub: 0 };
        let kv = KeyValue {
            key: Bytes::from_static(b"k"),
            create_revision: Revision(2),
            mod_revision: Revision(2),
            version: 1,
            ..KeyValue::default()
        };
        assert_eq!(hex(&Record::put(change, &kv).bytes), "0a016b100218022001");
    }
}
