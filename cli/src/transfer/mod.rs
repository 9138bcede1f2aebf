//! Commands that copy data between clusters, snapshots and backups.

mod hashkv;
pub(crate) mod migrate;
mod mirror;
mod patience;
mod salvage;
pub(crate) mod snapshot;

use crate::command::{Entry, Family};

pub(crate) const FAMILY: Family = Family {
    subject: "backup and migration",
    commands: &[
        Entry::new::<snapshot::Snapshot>("snapshot"),
        Entry::new::<salvage::Salvage>("salvage"),
        Entry::new::<hashkv::Hashkv>("hashkv"),
        Entry::new::<mirror::MakeMirror>("make-mirror"),
        Entry::new::<migrate::Migrate>("migrate"),
    ],
};
