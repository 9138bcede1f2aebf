//! etcd's releases differ in the permissions that they demand for a transaction. The log has refused requests too, and
//! does not say which they are, so a replay must decide as the release did that wrote the log.

use kvd_core::command::{ClusterVersion, Put, Txn, TxnOp};
use kvd_core::ids::LeaseId;

/// For each minor version of etcd 3, the first patch releases with [`Checks::Nested`] and with [`Checks::Whole`]. Later
/// minor versions check everything from their first release on.
const PATCHES: [(u32, u32, u32); 3] = [(4, 42, 44), (5, 28, 30), (6, 9, 11)];

/// A release of etcd 3.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Release {
    minor: u32,
    patch: u32,
}

/// The parts of a transaction for which a release checks permissions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Checks {
    /// Neither nested transactions, nor a put's lease and `prev_kv`.
    Outermost,
    /// Also nested transactions.
    Nested,
    /// Everything.
    Whole,
}

impl Release {
    /// The file in etcd's data directory in which an operator names the release.
    pub const FILE: &str = "etcd-version";

    /// Reads a version like `3.5.21`, or the tag of an image like `v3.5.21` or `3.5.21-0`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let version = text.trim().trim_start_matches('v').split('-').next()?;
        let (minor, patch) = version.strip_prefix("3.")?.split_once('.')?;
        Some(Self { minor: minor.parse().ok()?, patch: patch.parse().ok()? })
    }

    pub(super) fn checks(self) -> Checks {
        match PATCHES.iter().find(|(minor, ..)| self.minor <= *minor) {
            Some((minor, nested, _)) if (self.minor, self.patch) < (*minor, *nested) => {
                Checks::Outermost
            }
            Some((_, _, whole)) if self.patch < *whole => Checks::Nested,
            _ => Checks::Whole,
        }
    }
}

impl Checks {
    /// The fewest checks of any release in a cluster of this version, which has no patch number.
    pub(super) fn least(version: Option<ClusterVersion>) -> Self {
        version.map_or(Self::Outermost, |it| Release { minor: it.minor, patch: 0 }.checks())
    }

    /// The transaction without the parts that are not checked.
    pub(super) fn part_of(self, txn: &Txn) -> Txn {
        let part = |op: &TxnOp| match op {
            TxnOp::Txn(inner) => (self >= Self::Nested).then(|| TxnOp::Txn(self.part_of(inner))),
            TxnOp::Put(put) if self < Self::Whole => {
                Some(TxnOp::Put(Put { lease: LeaseId(0), prev_kv: false, ..put.clone() }))
            }
            TxnOp::Put(_) | TxnOp::Range(_) | TxnOp::DeleteRange(_) => Some(op.clone()),
        };
        Txn {
            compares: txn.compares.clone(),
            success: txn.success.iter().filter_map(part).collect(),
            failure: txn.failure.iter().filter_map(part).collect(),
        }
    }
}
