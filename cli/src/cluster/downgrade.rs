//! `downgrade`: validates, starts and cancels a downgrade to the previous minor version.

use std::ffi::OsString;

use clap::{Args, Subcommand};
use kvd_client::proto::etcdserverpb::downgrade_request::DowngradeAction;
use kvd_client::proto::etcdserverpb::{DowngradeRequest, DowngradeResponse};
use kvd_client::{Error, EtcdError};
use prost::Message as _;
use serde_json::json;

use crate::command::{DryRun, Needs, Run, no_dry_run};
use crate::failure::Failure;
use crate::global::Global;
use crate::output::json::Object;
use crate::output::terminal::inline;
use crate::output::{CHANGE_FORMATS, Format, Outcome, REFUSED, line, own_json};

/// Prepare a downgrade to an older version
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

impl Run for Downgrade {
    const NEEDS: Needs = Needs::Answer;
    const DRY_RUN: DryRun<Self> = DryRun::Would(|it, global| Box::pin(it.preview(global)));

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        let (action, name, version) = match &self.command {
            DowngradeCommand::Validate { arguments } => {
                (DowngradeAction::Validate, "validate", target(arguments)?)
            }
            DowngradeCommand::Enable { arguments } => {
                (DowngradeAction::Enable, "enable", target(arguments)?)
            }
            DowngradeCommand::Cancel { .. } => (DowngradeAction::Cancel, "cancel", String::new()),
        };
        global.printer.allow(&CHANGE_FORMATS)?;
        let request = DowngradeRequest { action: action.into(), version };
        let response = global.client()?.downgrade(request).await?;
        let DowngradeResponse { header, version } = &response;
        Ok(Outcome::printed(match global.printer.format {
            Format::Simple => {
                line(format!("Downgrade {name} success, cluster version {}", inline(version)))
            }
            Format::Json => Object::response(*header).text("version", version).line(),
            Format::Own => own_json::response(*header, json!({ "version": version })),
            Format::Protobuf => response.encode_to_vec(),
            Format::Fields | Format::Table => REFUSED,
        }))
    }
}

impl Downgrade {
    /// The change that the command would make. The servers check the version without a change.
    async fn preview(&self, global: &Global) -> Result<String, Failure> {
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
}

fn target(arguments: &[String]) -> Result<String, Failure> {
    match arguments {
        [] => Err(Failure::bad_args("TARGET_VERSION not provided")),
        [version] if version.is_empty() => Err(Failure::bad_args("target version not provided")),
        [version] => Ok(version.clone()),
        [..] => Err(Failure::bad_args("too many arguments")),
    }
}
