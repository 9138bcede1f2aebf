//! `version`: the versions of kvctl and of etcd's API.

use std::ffi::OsString;

use clap::Args;
use kvd_config::ETCD_VERSION;

use crate::command::{Invocation, RunLocally};
use crate::compat::name::Name;
use crate::failure::Failure;
use crate::output::Outcome;

/// Print the version
#[derive(Args)]
pub(crate) struct Version {
    #[arg(hide = true)]
    ignored: Vec<OsString>,
}

impl RunLocally for Version {
    fn run(self, invocation: Invocation) -> Result<Outcome, Failure> {
        Ok(Outcome::printed(text(invocation.called)))
    }
}

/// If the program has the name of one of etcd's tools, scripts expect etcd's version as the program's.
pub(crate) fn text(called: Name) -> String {
    let version = if called.is_etcds() { ETCD_VERSION } else { env!("CARGO_PKG_VERSION") };
    format!("{} version: {version}\nAPI version: 3.6\n", called.text())
}
