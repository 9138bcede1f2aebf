//! The format that a data directory needs for its entries and rows. An older release refuses a directory with a newer
//! format, instead of taking its content for damage.
//!
//! Each function lists the kinds that the first format has, so a new kind is never mistaken for one of them.

use bytes::Bytes;

use super::proposal::{COMPRESSED, TRACED, VERSION, command_number};
use crate::checkpoint::Table;

/// The highest number of a command in the first format.
const FIRST_COMMANDS: u8 = 14;

/// The highest number of a command in the second format.
const SECOND_COMMANDS: u8 = 15;

/// The highest number of a command in the third format.
const THIRD_COMMANDS: u8 = 16;

/// The highest number of a command in the fourth format.
const FOURTH_COMMANDS: u8 = 17;

/// The highest number of a command in the fifth format.
const FIFTH_COMMANDS: u8 = 19;

/// The version of a block with a compressed value.
pub(crate) const COMPRESSED_BLOCK: u8 = 2;

/// The format of a data directory. The numbers are on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Format {
    /// Every release reads it.
    First = 1,
    /// Adds users and roles, and entries that carry a limit on their work or the revision of a token.
    Second = 2,
    /// Adds quotas of prefixes and users.
    Third = 3,
    /// Adds compressed values, their dictionaries, and files of large values.
    Fourth = 4,
    /// Adds shards of blocks, values that were declared lost, and imports.
    Fifth = 5,
    /// Replaces shards and files of large values by files for all blocks, and adds entries that skip revisions.
    Sixth = 6,
}

impl Format {
    /// The newest format that this program reads.
    pub const NEWEST: Self = Self::Sixth;

    /// The format with this number.
    #[must_use]
    pub fn from_number(number: u32) -> Option<Self> {
        [Self::First, Self::Second, Self::Third, Self::Fourth, Self::Fifth, Self::Sixth]
            .into_iter()
            .find(|format| *format as u32 == number)
    }

    /// The oldest format that has this encoded proposal.
    #[must_use]
    pub fn of_proposal(proposal: &Bytes) -> Self {
        match (proposal.first(), command_number(proposal)) {
            (Some(&(VERSION | TRACED)), Some(..=FIRST_COMMANDS)) => Self::First,
            (Some(..COMPRESSED), Some(..=SECOND_COMMANDS)) => Self::Second,
            (Some(..COMPRESSED), Some(..=THIRD_COMMANDS)) => Self::Third,
            (_, None | Some(..=FOURTH_COMMANDS)) => Self::Fourth,
            (_, Some(..=FIFTH_COMMANDS)) => Self::Fifth,
            _ => Self::Sixth,
        }
    }

    /// The oldest format that has this encoded block.
    #[must_use]
    pub fn of_block(block: &[u8]) -> Self {
        if block.first() < Some(&COMPRESSED_BLOCK) { Self::First } else { Self::Fourth }
    }

    /// The oldest format that has the rows of this table.
    #[must_use]
    pub fn of_rows(table: Table) -> Self {
        match table {
            Table::Lease
            | Table::Member
            | Table::Removed
            | Table::Alarm
            | Table::Cluster
            | Table::Dead
            | Table::Session
            | Table::Answer => Self::First,
            Table::Auth => Self::Second,
            Table::Quota | Table::Writer => Self::Third,
            Table::Dictionary | Table::Retired | Table::ValueFile => Self::Fourth,
            Table::Shard | Table::Lost => Self::Fifth,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::AuthChange;
    use crate::codec::encode_proposal;
    use crate::command::{Command, Proposal, QuotaChange, Scope, Trace};

    #[test]
    fn only_new_kinds_of_proposals_need_a_newer_format() {
        let remove = QuotaChange::Remove(Scope::Prefix(Bytes::new()));
        let old = || Proposal::internal(Command::Downgrade(None));
        for (proposal, format) in [
            (old(), Format::First),
            (Proposal { trace: Some(Trace { trace_id: 1, span_id: 2 }), ..old() }, Format::First),
            (Proposal { work_max: Some(1), ..old() }, Format::Second),
            (Proposal { password_at: Some(1), ..old() }, Format::Second),
            (Proposal::internal(Command::Auth(AuthChange::Disable)), Format::Second),
            (Proposal::internal(Command::Quota(remove)), Format::Third),
            (Proposal::internal(Command::DeclareLost(Vec::new())), Format::Fifth),
            (Proposal::internal(Command::SkipRevisions(1)), Format::Sixth),
        ] {
            assert_eq!(Format::of_proposal(&encode_proposal(&proposal)), format, "{proposal:?}");
        }
    }
}
