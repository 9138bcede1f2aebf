//! The commands in the manual that need only kvd. The tier `peers` runs the others.

use anyhow::Result;
use kvd_tests::manual::{check_page, check_sections};

#[test]
fn operations_work_as_the_page_says() -> Result<()> {
    check_sections(|commands| !commands.contains("etcdctl"), &[])
}

#[test]
fn backups_work_as_the_page_says() -> Result<()> {
    check_page("backup.md", &[])
}

#[test]
fn certificates_work_as_the_page_says() -> Result<()> {
    check_page("security.md", &[])
}
