//! Issues certificates for tests.

use std::fs;
use std::path::PathBuf;

use anyhow::Result;
use kvd_tls::issue::{Authority, Issued, Order};
use tempfile::TempDir;

/// An authority and a folder for certificates.
pub(crate) struct Office {
    authority: Authority,
    folder: TempDir,
}

impl Office {
    pub(crate) fn new() -> Result<Self> {
        let office = Self { authority: Authority::create("test", 10)?, folder: TempDir::new()? };
        fs::write(office.path("ca.crt"), &office.authority.own().certificate)?;
        Ok(office)
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub(crate) fn issue(&self, name: &str, days: std::ops::Range<i32>) -> Result<Issued> {
        let (common_name, names) = ("member".to_owned(), vec![name.to_owned()]);
        let (for_server, for_client) = (true, true);
        let order = Order { common_name, names, for_server, for_client, days, ..Order::default() };
        Ok(self.authority.issue(&order)?)
    }
}
