//! `downgrade`: validates, starts and cancels a downgrade to the previous minor version.

use std::ffi::OsString;

use clap::{Args, Subcommand};
use kvd_client::proto::etcdserverpb::DowngradeRequest;
use kvd_client::proto::etcdserverpb::downgrade_request::DowngradeAction;
use kvd_client::{Error, EtcdError};

use crate::command::no_dry_run;
use crate::failure::Failure;
use crate::global::Global;
use crate::output::{CHANGE_FORMATS, Outcome, Reply};

/// Command-line arguments.
#[derive(Args)]
#[command(disable_help_subcommand = true)]
pub(crate) struct Downgrade {
    #[command(subcommand)]
    command: DowngradeCommand,
}

#[derive(Subcommand)]
enum DowngradeCommand {
    /// Check whether the cluster can be downgraded to a version
    Validate {
        /// Major and minor version, such as 3.5
        #[arg(value_name = "VERSION")]
        arguments: Vec<String>,
    },
    /// Start a downgrade to a version
    Enable {
        /// Major and minor version, such as 3.5
        #[arg(value_name = "VERSION")]
        arguments: Vec<String>,
    },
    /// Cancel a downgrade that was started
    Cancel {
        #[arg(hide = true)]
        ignored: Vec<OsString>,
    },
}

impl Downgrade {
    /// The change that the command would make. The servers check the version without a change.
    pub(crate) async fn preview(&self, global: &Global) -> Result<String, Failure> {
        let client = global.client()?;
        match &self.command {
            DowngradeCommand::Validate { .. } => Err(no_dry_run()),
            DowngradeCommand::Enable { arguments } => {
                let version = target(arguments)?;
                let (action, wanted) = (DowngradeAction::Validate.into(), version.clone());
                let request = DowngradeRequest { action, version: wanted };
                let now = client.downgrade(request).await?.version;
                Ok(format!("start the downgrade of the cluster from version {now} to {version}"))
            }
            DowngradeCommand::Cancel { .. } => {
                let endpoint = global.options.endpoints.first().ok_or(Error::NoEndpoints)?;
                let under_way = client.status(endpoint).await?.downgrade_info;
                match under_way.filter(|downgrade| downgrade.enabled) {
                    Some(downgrade) => {
                        Ok(format!("cancel the downgrade to version {}", downgrade.target_version))
                    }
                    None => Err(Error::Etcd(EtcdError::NoInflightDowngrade).into()),
                }
            }
        }
    }

    pub(crate) async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        let (action, name, version) = match &self.command {
            DowngradeCommand::Validate { arguments } => {
                (DowngradeAction::Validate, "validate", target(arguments)?)
            }
            DowngradeCommand::Enable { arguments } => {
                (DowngradeAction::Enable, "enable", target(arguments)?)
            }
            DowngradeCommand::Cancel { .. } => (DowngradeAction::Cancel, "cancel", String::new()),
        };
        global.allow(&CHANGE_FORMATS)?;
        let request = DowngradeRequest { action: action.into(), version };
        let response = global.client()?.downgrade(request).await?;
        Ok(Outcome::printed(Reply::Downgrade { action: name, response }.print(global)))
    }
}

fn target(arguments: &[String]) -> Result<String, Failure> {
    match arguments {
        [] => Err(Failure::bad_args("TARGET_VERSION not provided")),
        [version] if version.is_empty() => Err(Failure::bad_args("target version not provided")),
        [version] => Ok(version.clone()),
        [..] => Err(Failure::bad_args("too many arguments")),
    }
}
