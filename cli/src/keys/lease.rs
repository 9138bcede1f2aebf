//! `lease`: grants, revokes, inspects and renews leases.

use std::ffi::OsString;

use clap::{Args, Subcommand};
use kvd_client::proto::etcdserverpb::{
    LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseTimeToLiveResponse,
    ResponseHeader,
};
use kvd_client::{Error, EtcdError};
use prost::Message as _;
use serde_json::json;

use super::affected;
use crate::command::{DryRun, Needs, Run, no_dry_run, number};
use crate::failure::Failure;
use crate::global::Global;
use crate::output::fields::Fields;
use crate::output::json::{Object, array, bytes, string};
use crate::output::{
    self, Format, MESSAGE_FORMATS, Outcome, Printer, REFUSED, Shown, line, own_json,
};

/// Grant, inspect, renew and revoke leases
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
        /// Time to live (TTL) in seconds
        #[arg(value_name = "TTL", allow_negative_numbers = true)]
        arguments: Vec<String>,
    },
    /// Revoke a lease and delete its keys
    Revoke {
        /// Lease ID in hexadecimal
        #[arg(value_name = "ID", allow_negative_numbers = true)]
        arguments: Vec<String>,
    },
    /// Show the remaining TTL of a lease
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

impl Run for Lease {
    const NEEDS: Needs = Needs::Answer;
    const DRY_RUN: DryRun<Self> = DryRun::Would(|it, global| Box::pin(it.preview(global)));

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        let printed = match self.command {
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
        Ok(Outcome::printed(printed))
    }
}

impl Lease {
    /// The change that the command would make.
    async fn preview(&self, global: &Global) -> Result<String, Failure> {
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
            LeaseCommand::Timetolive { .. }
            | LeaseCommand::List { .. }
            | LeaseCommand::KeepAlive { .. } => Err(no_dry_run()),
        }
    }
}

async fn grant(global: &Global, arguments: &[String]) -> Result<Vec<u8>, Failure> {
    let ttl = time_to_grant(arguments)?;
    global.printer.allow(&MESSAGE_FORMATS)?;
    let granted = async { Ok(global.writer().await?.lease_grant(ttl, 0).await?) };
    let granted =
        granted.await.map_err(|failure: Failure| failure.within("failed to grant lease"))?;
    let LeaseGrantResponse { header, id, ttl, error } = granted;
    Ok(match global.printer.format {
        Format::Simple => line(format!("lease {id:016x} granted with TTL({ttl}s)")),
        Format::Fields => {
            Fields::new(global.printer).header(header).lease("ID", id).field("TTL", ttl).end()
        }
        Format::Json => {
            Object::header(header).raw("ID", id).raw("TTL", ttl).raw("Error", string(error)).line()
        }
        Format::Own => own_json::response(header, json!({ "id": own_json::lease(id), "ttl": ttl })),
        Format::Protobuf => encoded(header),
        Format::Table => REFUSED,
    })
}

async fn revoke(global: &Global, arguments: &[String]) -> Result<Vec<u8>, Failure> {
    let id = lease_to_revoke(arguments)?;
    global.printer.allow(&MESSAGE_FORMATS)?;
    let revoked = async { Ok(global.writer().await?.lease_revoke(id).await?) };
    let revoked = revoked.await;
    let response = revoked.map_err(|failure: Failure| failure.within("failed to revoke lease"))?;
    Ok(match global.printer.format {
        Format::Simple => line(format!("lease {id:016x} revoked")),
        Format::Fields => Fields::new(global.printer).header(response.header).end(),
        Format::Json => Object::response(response.header).line(),
        Format::Own => own_json::response(response.header, json!({ "id": own_json::lease(id) })),
        Format::Protobuf => response.encode_to_vec(),
        Format::Table => REFUSED,
    })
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
) -> Result<Vec<u8>, Failure> {
    let [id] = arguments else {
        return Err(Failure::bad_args("lease timetolive command needs lease ID as argument"));
    };
    let id = lease_id(id)?;
    global.printer.allow(&MESSAGE_FORMATS)?;
    let response = global.client()?.lease_time_to_live(id, with_keys).await;
    let response = response.map_err(|error| Failure::from(error).into_bad_connection())?;
    Ok(print_time_to_live(global.printer, response, with_keys))
}

fn print_time_to_live(
    printer: Printer,
    response: LeaseTimeToLiveResponse,
    with_keys: bool,
) -> Vec<u8> {
    let LeaseTimeToLiveResponse { header, id, ttl, granted_ttl, keys } = response;
    match printer.format {
        Format::Simple if granted_ttl == 0 && ttl == -1 => {
            line(format!("lease {id:016x} already expired"))
        }
        Format::Simple => {
            let text =
                format!("lease {id:016x} granted with TTL({granted_ttl}s), remaining({ttl}s)");
            if !with_keys {
                return line(text);
            }
            let mut keys = keys.join(&b' ');
            if printer.shown() == Shown::OnTerminal {
                keys = Shown::OnTerminal.key(&keys);
            }
            line([text.as_bytes(), b", attached keys([", &keys, b"])"].concat())
        }
        Format::Fields => {
            let mut out = Fields::new(printer);
            out.header(header).lease("ID", id).field("TTL", ttl).field("GrantedTTL", granted_ttl);
            out.each(&keys, |out, key| out.text("Key", key)).end()
        }
        Format::Json => {
            let keys = match keys.is_empty() {
                true => "null".to_owned(),
                false => array(keys.iter().map(|key| bytes(key))),
            };
            let object = Object::header(header).raw("id", id).raw("ttl", ttl);
            object.raw("granted-ttl", granted_ttl).raw("keys", keys).line()
        }
        Format::Own => {
            let id = own_json::lease(id);
            let keys: Vec<_> = keys.iter().map(|key| own_json::object([("key", key)])).collect();
            let fields = json!({ "id": id, "ttl": ttl, "granted_ttl": granted_ttl, "keys": keys });
            own_json::response(header, fields)
        }
        Format::Protobuf => encoded(header),
        Format::Table => REFUSED,
    }
}

async fn list(global: &Global) -> Result<Vec<u8>, Failure> {
    global.printer.allow(&MESSAGE_FORMATS)?;
    let leases = global.client()?.lease_leases().await;
    let LeaseLeasesResponse { header, leases } =
        leases.map_err(|error| Failure::from(error).into_bad_connection())?;
    let ids = leases.iter().map(|lease| own_json::lease(lease.id));
    Ok(match global.printer.format {
        Format::Simple => {
            let count = format!("found {} leases", leases.len());
            [count].into_iter().chain(ids).flat_map(line).collect()
        }
        Format::Fields => {
            let mut out = Fields::new(global.printer);
            out.header(header).each(&leases, |out, lease| out.lease("ID", lease.id)).end()
        }
        Format::Json => {
            let leases = leases.iter().map(|lease| Object::new().raw("id", lease.id));
            Object::header(header).raw("leases", array(leases)).line()
        }
        Format::Own => own_json::response(header, json!({ "leases": ids.collect::<Vec<_>>() })),
        Format::Protobuf => encoded(header),
        Format::Table => REFUSED,
    })
}

async fn renew(global: &Global, arguments: &[String]) -> Result<Vec<u8>, Failure> {
    let id = lease_to_keep(arguments)?;
    let renewed = global.client()?.lease_keep_alive_once(id).await;
    let renewed = renewed.map_err(|error| Failure::from(error).into_bad_connection())?;
    global.printer.allow(&MESSAGE_FORMATS)?;
    Ok(print_renewal(global.printer, renewed))
}

/// Prints every renewal. Only the simple format reports the end of the lease. An unsupported format is refused at the
/// first renewal, as in etcdctl.
async fn keep_alive(global: &Global, arguments: &[String]) -> Result<Outcome, Failure> {
    let id = lease_to_keep(arguments)?;
    let mut keeper = global.client()?.lease_keeper(id);
    while let Some(renewed) =
        keeper.renewed().await.map_err(|error| Failure::from(error).into_bad_connection())?
    {
        global.printer.allow(&MESSAGE_FORMATS)?;
        output::now(global.called, &print_renewal(global.printer, renewed))?;
    }
    let told = global.printer.format == Format::Simple;
    let end = if told { format!("lease {id:016x} expired or revoked.\n") } else { String::new() };
    Ok(Outcome::printed(end))
}

fn print_renewal(printer: Printer, response: LeaseKeepAliveResponse) -> Vec<u8> {
    let LeaseKeepAliveResponse { header, id, ttl } = response;
    match printer.format {
        Format::Simple => line(format!("lease {id:016x} keepalived with TTL({ttl})")),
        Format::Fields => {
            Fields::new(printer).header(header).lease("ID", id).field("TTL", ttl).end()
        }
        Format::Json => Object::header(header).raw("ID", id).raw("TTL", ttl).line(),
        Format::Own => own_json::response(header, json!({ "id": own_json::lease(id), "ttl": ttl })),
        Format::Protobuf => encoded(header),
        Format::Table => REFUSED,
    }
}

/// etcdctl encodes only the header of most responses about leases.
fn encoded(header: Option<ResponseHeader>) -> Vec<u8> {
    header.unwrap_or_default().encode_to_vec()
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
