//! Records in etcd's database: the key is the change, the value is the stored bytes.

use bytes::Bytes;
use kvd_core::codec::DecodeError;
use kvd_core::ids::{ChangeId, Revision};
use kvd_core::view::Record;

/// Follows the key of a tombstone.
pub(super) const TOMBSTONE: u8 = b't';

/// Reads the key of a record. Returns whether it is a tombstone.
pub(super) fn decode_key(key: &[u8]) -> Result<(ChangeId, bool), DecodeError> {
    let wrong = DecodeError::Contradiction("a record's key is not a revision");
    let number = |bytes: &[u8]| bytes.try_into().map(u64::from_be_bytes).ok();
    let tombstone = key.len() == 18 && key[17] == TOMBSTONE;
    if key.len() != 17 && !tombstone || key[8] != b'_' {
        return Err(wrong);
    }
    let main = number(&key[..8]).and_then(|main| i64::try_from(main).ok()).map(Revision);
    // Readers of history go on from the next position, which must exist.
    let sub = number(&key[9..17]).and_then(|sub| u32::try_from(sub).ok());
    let sub = sub.filter(|sub| *sub < u32::MAX);
    let (Some(main), Some(sub)) = (main, sub) else { return Err(wrong) };
    Ok((ChangeId { main, sub }, tombstone))
}

/// Reads a record. `None` if it has no key: etcd's tools add such a one to raise the revision.
pub(crate) fn decode(key: &[u8], value: &Bytes) -> Result<Option<Record>, DecodeError> {
    let (change, tombstone) = decode_key(key)?;
    if value.is_empty() && !tombstone {
        return Ok(None);
    }
    Record::decode(change, tombstone, value.clone()).map(Some)
}

#[cfg(test)]
mod tests {
    use kvd_core::view::record_key;

    use super::*;

    #[test]
    fn keys_are_changes() {
        let change = ChangeId { main: Revision(300), sub: 2 };
        let key = record_key(change);
        assert_eq!(decode_key(&key), Ok((change, false)));
        assert_eq!(decode_key(&[&key[..], b"t"].concat()), Ok((change, true)));
        assert!(decode_key(&record_key(ChangeId { sub: u32::MAX, ..change })).is_err());
        for bad in
            [&key[..16], &[&key[..], b"x"].concat(), &[0xff; 17], &[&key[..], b"tt"].concat()]
        {
            assert!(decode_key(bad).is_err(), "{bad:?}");
        }
    }
}
