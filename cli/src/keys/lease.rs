//! `lease`: grants, revokes, inspects and renews leases.

use std::ffi::OsString;
use std::ops::ControlFlow;

use clap::{Args, Subcommand};
use kvd_client::{Error, EtcdError};

use super::affected;
use crate::command::{no_dry_run, number};
use crate::failure::Failure;
use crate::global::{Format, Global};
use crate::output::{self, MESSAGE_FORMATS, Outcome, Reply};

/// Command-line arguments.
#[derive(Args)]
#[command(disable_help_subcommand = true)]
#[command(after_help = "\
Example:
  LEASE=$(kvctl lease grant 60 | cut -d' ' -f2)
  kvctl put /hosts/web1 up --lease $LEASE  # the key goes when the lease ends
  kvctl lease keep-alive $LEASE")]
pub(crate) struct Lease {
    #[command(subcommand)]
    command: LeaseCommand,
}

#[derive(Subcommand)]
enum LeaseCommand {
    /// Grant a lease
    Grant {
        /// Time to live in seconds
        #[arg(value_name = "TTL", allow_negative_numbers = true)]
        arguments: Vec<String>,
    },
    /// Revoke a lease and delete its keys
    Revoke {
        /// Lease ID in hexadecimal
        #[arg(value_name = "ID", allow_negative_numbers = true)]
        arguments: Vec<String>,
    },
    /// Show how long a lease has left
    Timetolive {
        /// Lease ID in hexadecimal
        #[arg(value_name = "ID", allow_negative_numbers = true)]
        arguments: Vec<String>,
        /// Also print the keys attached to it
        #[arg(long)]
        keys: bool,
    },
    /// List all leases
    List {
        #[arg(hide = true)]
        ignored: Vec<OsString>,
    },
    /// Keep renewing a lease until it ends
    KeepAlive {
        /// Lease ID in hexadecimal
        #[arg(value_name = "ID", allow_negative_numbers = true)]
        arguments: Vec<String>,
        /// Renew it once and exit
        #[arg(long)]
        once: bool,
    },
}

impl Lease {
    pub(crate) async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        let reply = match self.command {
            LeaseCommand::KeepAlive { arguments, once: false } => {
                return keep_alive(global, &arguments).await;
            }
            LeaseCommand::Grant { arguments } => grant(global, &arguments).await?,
            LeaseCommand::Revoke { arguments } => revoke(global, &arguments).await?,
            LeaseCommand::Timetolive { arguments, keys } => {
                time_to_live(global, &arguments, keys).await?
            }
            LeaseCommand::List { .. } => list(global).await?,
            LeaseCommand::KeepAlive { arguments, .. } => renew(global, &arguments).await?,
        };
        Ok(Outcome::printed(reply.print(global)))
    }
}

impl Lease {
    /// The change that the command would make.
    pub(crate) async fn preview(&self, global: &Global) -> Result<String, Failure> {
        match &self.command {
            LeaseCommand::Grant { arguments } => {
                Ok(format!("grant a lease of {} s", time_to_grant(arguments)?))
            }
            LeaseCommand::Revoke { arguments } => {
                let id = lease_to_revoke(arguments)?;
                let lease = global.client()?.lease_time_to_live(id, true).await?;
                if lease.ttl < 0 {
                    return Err(Error::Etcd(EtcdError::LeaseNotFound).into());
                }
                let count = lease.keys.len();
                let keys = affected::list(&lease.keys, count as i64);
                Ok(format!("revoke lease {id:016x} and delete its keys ({count}){keys}"))
            }
            _ => Err(no_dry_run()),
        }
    }
}

async fn grant(global: &Global, arguments: &[String]) -> Result<Reply, Failure> {
    let ttl = time_to_grant(arguments)?;
    global.allow(&MESSAGE_FORMATS)?;
    let granted = async { Ok(global.writer().await?.lease_grant(ttl, 0).await?) };
    let granted =
        granted.await.map_err(|failure: Failure| failure.within("failed to grant lease"))?;
    Ok(Reply::LeaseGrant(granted))
}

async fn revoke(global: &Global, arguments: &[String]) -> Result<Reply, Failure> {
    let id = lease_to_revoke(arguments)?;
    global.allow(&MESSAGE_FORMATS)?;
    let revoked = async { Ok(global.writer().await?.lease_revoke(id).await?) };
    let revoked = revoked.await;
    let response = revoked.map_err(|failure: Failure| failure.within("failed to revoke lease"))?;
    Ok(Reply::LeaseRevoke { id, response })
}

fn time_to_grant(arguments: &[String]) -> Result<i64, Failure> {
    let [ttl] = arguments else {
        return Err(Failure::bad_args("lease grant command needs TTL argument"));
    };
    number::decimal(ttl).map_err(|reason| Failure::bad_args(format!("bad TTL ({reason})")))
}

fn lease_to_revoke(arguments: &[String]) -> Result<i64, Failure> {
    let [id] = arguments else {
        return Err(Failure::bad_args("lease revoke command needs 1 argument"));
    };
    lease_id(id)
}

async fn time_to_live(
    global: &Global,
    arguments: &[String],
    with_keys: bool,
) -> Result<Reply, Failure> {
    let [id] = arguments else {
        return Err(Failure::bad_args("lease timetolive command needs lease ID as argument"));
    };
    let id = lease_id(id)?;
    global.allow(&MESSAGE_FORMATS)?;
    let response = global.client()?.lease_time_to_live(id, with_keys).await;
    let response = response.map_err(|error| Failure::from(error).into_bad_connection())?;
    Ok(Reply::LeaseTimeToLive { response, with_keys })
}

async fn list(global: &Global) -> Result<Reply, Failure> {
    global.allow(&MESSAGE_FORMATS)?;
    let leases = global.client()?.lease_leases().await;
    leases.map(Reply::LeaseList).map_err(|error| Failure::from(error).into_bad_connection())
}

async fn renew(global: &Global, arguments: &[String]) -> Result<Reply, Failure> {
    let id = lease_to_keep(arguments)?;
    let renewed = global.client()?.lease_keep_alive_once(id).await;
    let renewed = renewed.map_err(|error| Failure::from(error).into_bad_connection())?;
    global.allow(&MESSAGE_FORMATS)?;
    Ok(Reply::LeaseKeepAlive(renewed))
}

/// Prints every renewal. Only the simple format reports the end of the lease. An unsupported format is refused at the
/// first renewal, as in etcdctl.
async fn keep_alive(global: &Global, arguments: &[String]) -> Result<Outcome, Failure> {
    let id = lease_to_keep(arguments)?;
    let mut keeper = global.client()?.lease_keeper(id);
    while let Some(renewed) =
        keeper.renewed().await.map_err(|error| Failure::from(error).into_bad_connection())?
    {
        global.allow(&MESSAGE_FORMATS)?;
        let printed = output::now(&Reply::LeaseKeepAlive(renewed).print(global))?;
        if let ControlFlow::Break(outcome) = printed {
            return Ok(outcome);
        }
    }
    let told = global.format == Format::Simple;
    let end = if told { format!("lease {id:016x} expired or revoked.\n") } else { String::new() };
    Ok(Outcome::printed(end))
}

fn lease_to_keep(arguments: &[String]) -> Result<i64, Failure> {
    let [id] = arguments else {
        return Err(Failure::bad_args("lease keep-alive command needs lease ID as argument"));
    };
    lease_id(id)
}

fn lease_id(id: &str) -> Result<i64, Failure> {
    number::hexadecimal(id).map_err(|reason| {
        Failure::bad_args(format!("bad lease ID arg ({reason}), expecting ID in Hex"))
    })
}
