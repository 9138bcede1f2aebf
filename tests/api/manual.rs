//! The commands in the manual that need only kvd. The tier `peers` runs the others.

use anyhow::Result;
use kvd_tests::manual::{BACKUPS, OPERATIONS, SECURITY, check};

#[test]
fn operations_work_as_the_page_says() -> Result<()> {
    check(OPERATIONS, &[])
}

#[test]
fn backups_work_as_the_page_says() -> Result<()> {
    check(BACKUPS, &[])
}

#[test]
fn certificates_work_as_the_page_says() -> Result<()> {
    check(SECURITY, &[])
}
