//! The content of FORMAT and CURRENT: short texts that end with a checksum in every version.

use std::path::Path;

use kvd_core::codec::{Format, with_crc, without_crc};
use kvd_core::ids::{ClusterId, Incarnation, MemberId};

use super::{DataDirError, Identity};

/// The hash function of the state hashes. It is recorded because members of different versions compare these hashes.
const HASH: &str = "xxh3-64";

/// What is wrong with a text file.
pub(super) enum Flaw {
    Newer(u32),
    Damaged(String),
}

impl Flaw {
    pub(super) fn found_in(self, folder: &Path) -> DataDirError {
        let root = folder.to_owned();
        match self {
            Self::Newer(found) => DataDirError::NewerFormat { root, found },
            Self::Damaged(what) => DataDirError::Corrupt { root, what },
        }
    }
}

pub(super) fn format_text(identity: &Identity, format: Format) -> String {
    let version = format as u32;
    let Identity { cluster, member, incarnation } = identity;
    with_crc(format!(
        "kvd data directory\nformat {version}\ncluster {cluster}\nmember {member}\n\
         incarnation {incarnation}\nhash {HASH}\n"
    ))
}

pub(super) fn parse_format(text: &str) -> Result<(Identity, Format), Flaw> {
    let damaged = |what: &str| Flaw::Damaged(format!("FORMAT {what}"));
    let body = without_crc(text).ok_or_else(|| damaged("has a wrong checksum"))?;
    let mut lines = body.lines();
    if lines.next() != Some("kvd data directory") {
        return Err(damaged("is not that of a kvd data directory"));
    }
    let mut field = |name: &str| {
        let line = lines.next().and_then(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.ok_or_else(|| damaged(&format!("lacks {name}")))
    };
    let version = field("format")?.parse().map_err(|_| damaged("has no version"))?;
    let format = Format::from_number(version).ok_or(Flaw::Newer(version))?;
    let hex = |text: &str| u64::from_str_radix(text, 16).map_err(|_| damaged("has a bad id"));
    let identity = Identity {
        cluster: ClusterId(hex(field("cluster")?)?),
        member: MemberId(hex(field("member")?)?),
        incarnation: Incarnation(hex(field("incarnation")?)?),
    };
    if field("hash")? != HASH {
        return Err(damaged("names an unknown hash function"));
    }
    Ok((identity, format))
}

pub(super) fn current_text(number: u64) -> String {
    with_crc(format!("state-{number}\n"))
}

pub(super) fn parse_current(text: &str) -> Option<u64> {
    without_crc(text)?.strip_prefix("state-")?.strip_suffix('\n')?.parse().ok()
}
