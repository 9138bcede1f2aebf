//! The copy of another cluster's history. Only kvd's servers support it. Keys are whole ones, also for a client with a
//! namespace.

use kvd_proto::migration::migration_client::MigrationClient;
use kvd_proto::migration::{ImportReply, ImportRequest};

use super::unary;
use crate::client::{Call, Client};
use crate::error::Error;

unary! { MigrationClient:
    /// Sets leases and adds revisions, in a cluster that is the target of `kvctl migrate`. Each revision is added only
    /// once, so the call is repeated like a read.
    reads import(ImportRequest) -> ImportReply;
}
