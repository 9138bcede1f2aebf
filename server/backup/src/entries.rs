//! The entries of a journal as bytes.
//!
//! ```text
//!   frame    length of the rest, 4 bytes | CRC-32C of the content, 4 bytes | content
//!   content  milliseconds since 1970 | index | term | leader, 8 bytes each
//!            | length of the membership + 1, or 0 without one, 4 bytes | membership | proposal, if not empty
//! ```
//!
//! All numbers are little-endian.

use std::time::{Duration, SystemTime};

use anyhow::{Context as _, ensure};
use bytes::{Buf as _, BufMut as _, Bytes};
use kvd_core::codec::{
    command_name, decode_membership, decode_proposal, encode_membership, encode_proposal,
};
use kvd_core::command::{Command, Entry};
use kvd_core::ids::{Index, LogId, MemberId, Term};

/// Bytes of a frame before its content.
const HEAD_BYTES: usize = 8;

/// Bytes of a content before its membership.
const NUMBERS_BYTES: usize = 36;

/// The end of the year 9999.
const MILLIS_MAX: u64 = 253_402_300_799_999;

/// An entry, and when a member had applied it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Noted {
    /// The time, in milliseconds since 1970.
    pub millis: u64,
    /// The entry.
    pub entry: Entry,
}

impl Noted {
    /// An entry that is noted at this time.
    #[must_use]
    pub fn at(time: SystemTime, entry: Entry) -> Self {
        Self { millis: millis(time), entry }
    }

    /// The time.
    #[must_use]
    pub fn time(&self) -> SystemTime {
        time(self.millis)
    }
}

/// Milliseconds since 1970.
pub(crate) fn millis(time: SystemTime) -> u64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or(Duration::ZERO);
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// The time of these milliseconds since 1970, at most the last one that can be printed.
pub(crate) fn time(millis: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(millis.min(MILLIS_MAX))
}

/// Appends an entry to a journal, without the secret of tokens if it has that.
pub fn encode(noted: &Noted, journal: &mut Vec<u8>) {
    let Entry { log_id, proposal, membership } = as_stored(noted.entry.clone());
    let start = journal.len();
    journal.put_bytes(0, HEAD_BYTES);
    for number in [noted.millis, log_id.index.0, log_id.term.0, log_id.node.0] {
        journal.put_u64_le(number);
    }
    let membership = membership.as_ref().map(|new| encode_membership(&(None, new.clone())));
    let length = membership.as_ref().map_or(0, |membership| membership.len() + 1);
    journal.put_u32_le(u32::try_from(length).unwrap_or(u32::MAX));
    journal.extend_from_slice(membership.as_deref().unwrap_or_default());
    journal.extend_from_slice(proposal.as_deref().unwrap_or_default());
    let content = start + HEAD_BYTES;
    let length = u32::try_from(journal.len() - content).unwrap_or(u32::MAX);
    let sum = crc32c::crc32c(&journal[content..]);
    journal[start..start + 4].copy_from_slice(&length.to_le_bytes());
    journal[start + 4..content].copy_from_slice(&sum.to_le_bytes());
}

/// The entry without the secret of tokens.
pub(crate) fn as_stored(entry: Entry) -> Entry {
    let proposal = entry.proposal.map(|all| without_token_key(&all).unwrap_or(all));
    Entry { proposal, ..entry }
}

/// `None` if the proposal has no such secret.
fn without_token_key(proposal: &Bytes) -> Option<Bytes> {
    // The name saves decoding all writes of keys.
    command_name(proposal).filter(|name| *name == "Auth")?;
    let mut proposal = decode_proposal(proposal.clone()).ok()?;
    let Command::Auth(change) = &mut proposal.command else { return None };
    *change = change.without_token_key()?;
    Some(encode_proposal(&proposal))
}

/// Reads the next entry of a journal; `None` at its end.
pub fn decode(journal: &mut Bytes) -> anyhow::Result<Option<Noted>> {
    if journal.is_empty() {
        return Ok(None);
    }
    ensure!(journal.len() >= HEAD_BYTES, "the journal ends in a frame's head");
    let (length, sum) = (usize::try_from(journal.get_u32_le())?, journal.get_u32_le());
    ensure!(journal.len() >= length, "the journal ends in an entry");
    let mut content = journal.split_to(length);
    ensure!(crc32c::crc32c(&content) == sum, "an entry of the journal is damaged");
    ensure!(length >= NUMBERS_BYTES, "an entry of the journal is too short");
    let millis = content.get_u64_le();
    let index = Index(content.get_u64_le());
    let (term, node) = (Term(content.get_u64_le()), MemberId(content.get_u64_le()));
    let length = usize::try_from(content.get_u32_le())?;
    ensure!(length <= content.len() + 1, "a membership in the journal is too short");
    let membership = match length.checked_sub(1) {
        Some(length) => {
            let membership = decode_membership(content.split_to(length));
            Some(membership.context("a membership in the journal")?.1)
        }
        None => None,
    };
    let proposal = Some(content).filter(|proposal| !proposal.is_empty());
    let entry = Entry { log_id: LogId { index, term, node }, proposal, membership };
    Ok(Some(Noted { millis, entry }))
}

#[cfg(test)]
mod tests {
    use kvd_core::auth::AuthChange;
    use kvd_core::command::{Membership, Proposal};

    use super::*;

    fn noted() -> [Noted; 3] {
        let entry = |index, proposal: &'static [u8], membership| Entry {
            log_id: LogId { index: Index(index), term: Term(3), node: MemberId(9) },
            proposal: Some(Bytes::from_static(proposal)).filter(|proposal| !proposal.is_empty()),
            membership,
        };
        let membership = Membership { voters: vec![[MemberId(9)].into()], ..Default::default() };
        let time = SystemTime::UNIX_EPOCH + Duration::from_millis(1_700_000_000_123);
        [entry(7, b"put", None), entry(8, b"", None), entry(9, b"x", Some(membership))]
            .map(|entry| Noted::at(time, entry))
    }

    #[test]
    fn entries_are_read_as_they_were_written() {
        let mut journal = Vec::new();
        noted().iter().for_each(|noted| encode(noted, &mut journal));
        let mut journal = Bytes::from(journal);
        for noted in noted() {
            assert_eq!(decode(&mut journal).unwrap(), Some(noted));
        }
        assert_eq!(decode(&mut journal).unwrap(), None);
    }

    #[test]
    fn no_entry_has_the_secret_of_tokens() {
        let proposal = |change| Some(encode_proposal(&Proposal::internal(Command::Auth(change))));
        let enable = |token_key| AuthChange::EnablePrivately { token_key };
        let replace = |token_key| AuthChange::ReplaceTokenKey { token_key };
        for (logged, kept) in [
            (AuthChange::Enable { token_key: "secret".into() }, enable(Bytes::new())),
            (enable("secret".into()), enable(Bytes::new())),
            (replace("secret".into()), replace(Bytes::new())),
            (AuthChange::Disable, AuthChange::Disable),
        ] {
            let [mut noted, ..] = noted();
            noted.entry.proposal = proposal(logged);
            let mut journal = Vec::new();
            encode(&noted, &mut journal);
            assert_eq!(
                decode(&mut journal.into()).unwrap().unwrap().entry.proposal,
                proposal(kept)
            );
        }
    }

    #[test]
    fn damage_is_an_error() {
        let mut journal = Vec::new();
        encode(&noted()[2], &mut journal);
        for length in 1..journal.len() {
            assert!(decode(&mut Bytes::copy_from_slice(&journal[..length])).is_err(), "{length}");
        }
        for bit in 0..journal.len() * 8 {
            let mut bad = journal.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&mut Bytes::from(bad)).is_err(), "bit {bit}");
        }
    }
}
