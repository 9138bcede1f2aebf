//! The parts that the commands of all families share.

pub(crate) mod number;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use bytes::Bytes;

use crate::failure::Failure;

/// The error for a command that only reads, or whose changes cannot be foreseen.
pub(crate) fn no_dry_run() -> Failure {
    Failure::bad_args(
        "this command has no --dry-run: it only reads, or it changes more than the cluster's data. Nothing was done",
    )
}

/// The argument as bytes, because keys and values need not be valid text.
pub(crate) fn bytes_of(argument: &OsString) -> Bytes {
    argument.clone().into_vec().into()
}
