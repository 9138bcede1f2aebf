//! `quota`: sets, lists and removes the quotas and rate limits of prefixes and users.

use std::ffi::OsString;

use clap::{Args, Subcommand};
use kvd_client::proto::etcdserverpb::ResponseHeader;
use kvd_client::proto::quota::scope::Of;
use kvd_client::proto::quota::{self as pb, QuotaListRequest, QuotaRemoveRequest, QuotaSetRequest};
use kvd_client::{Code, Error};
use kvd_core::command::UNLIMITED;
use kvd_inspect::quota::{name, named};
use serde_json::{Value, json};

use crate::command::{DryRun, Needs, Run, bytes_of, no_dry_run};
use crate::failure::Failure;
use crate::global::Global;
use crate::output::{Columns, Format, OWN_FORMATS, Outcome, line, own_json, size};

/// Limit the bytes, keys and writes of a prefix or a user
#[derive(Args)]
#[command(disable_help_subcommand = true)]
pub(crate) struct Quota {
    #[command(subcommand)]
    command: QuotaCommand,
}

#[derive(Subcommand)]
enum QuotaCommand {
    /// Add a quota, or change its limits
    ///
    /// A limit that is not given stays as it is, and `none` lifts it. A quota without limits only measures. Bytes include
    /// history until it is compacted. A user's quota counts what the user writes from now on.
    #[command(after_help = "\
Examples:
  kvctl quota set /registry/events/ --bytes 500MB --keys 100000 --rate 200
  kvctl quota set /registry/events/ --rate none")]
    Set {
        #[command(flatten)]
        scope: Scope,
        /// Bytes of keys and values with their history, such as 500MB or 2GiB
        #[arg(long, value_name = "SIZE", value_parser = bytes)]
        bytes: Option<u64>,
        /// Number of keys
        #[arg(long, value_name = "NUMBER", value_parser = number)]
        keys: Option<u64>,
        /// Puts and deletes a second, in the whole cluster
        #[arg(long, value_name = "NUMBER", value_parser = number)]
        rate: Option<u64>,
    },
    /// List all quotas with their usage
    #[command(after_help = "\
Examples:
  kvctl quota list
  kvctl quota list -w table")]
    List,
    /// Remove a quota; its keys stay
    #[command(after_help = "\
Examples:
  kvctl quota set /jobs/ --keys 1000
  kvctl quota remove /jobs/")]
    Remove {
        #[command(flatten)]
        scope: Scope,
    },
}

#[derive(Args)]
#[group(required = true, multiple = false)]
struct Scope {
    /// The quota counts all keys that begin with this
    #[arg(value_name = "PREFIX")]
    prefix: Option<OsString>,
    /// The quota counts what this user writes, instead of a prefix
    #[arg(long, value_name = "NAME")]
    for_user: Option<String>,
}

impl Run for Quota {
    const NEEDS: Needs = Needs::Answer;
    const DRY_RUN: DryRun<Self> = DryRun::Would(|it, global| Box::pin(it.preview(global)));

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        let is_list = matches!(self.command, QuotaCommand::List);
        let formats = if is_list { &OWN_FORMATS[..] } else { &[Format::Simple, Format::Json][..] };
        global.printer.allow(formats)?;
        let client = global.client()?;
        match self.command {
            QuotaCommand::Set { scope, bytes, keys, rate } => {
                let (scope, limits) = (scope.message(), Some(pb::Limits { bytes, keys, rate }));
                let set = client.quota_set(QuotaSetRequest { scope: Some(scope.clone()), limits });
                Ok(changed(global, set.await.map_err(failure)?.header, &scope, "set"))
            }
            QuotaCommand::List => Ok(listed(global, list(global).await?)),
            QuotaCommand::Remove { scope } => {
                let scope = scope.message();
                let remove = client.quota_remove(QuotaRemoveRequest { scope: Some(scope.clone()) });
                Ok(changed(global, remove.await.map_err(failure)?.header, &scope, "removed"))
            }
        }
    }
}

impl Quota {
    async fn preview(&self, global: &Global) -> Result<String, Failure> {
        let (QuotaCommand::Set { scope, .. } | QuotaCommand::Remove { scope }) = &self.command
        else {
            return Err(no_dry_run());
        };
        let scope = scope.message();
        let quotas = list(global).await?.quotas;
        let found = quotas.iter().find(|quota| quota.scope.as_ref() == Some(&scope));
        let change = match (&self.command, found) {
            (QuotaCommand::Set { .. }, None) => "add a",
            (QuotaCommand::Set { .. }, Some(_)) => "change the",
            (_, Some(_)) => "remove the",
            (_, None) => return Err(Failure::error("kvd: there is no such quota")),
        };
        let now = found.map(|quota| format!(", which has {}", usage(quota).join(", ")));
        Ok(format!("{change} quota for {}{}", named(&scope), now.unwrap_or_default()))
    }
}

impl Scope {
    fn message(&self) -> pb::Scope {
        let prefix = self.prefix.as_ref().map(|prefix| Of::Prefix(bytes_of(prefix)));
        pb::Scope { of: prefix.or_else(|| self.for_user.clone().map(Of::User)) }
    }
}

async fn list(global: &Global) -> Result<pb::QuotaListReply, Failure> {
    global.client()?.quota_list(QuotaListRequest {}).await.map_err(failure)
}

fn failure(error: Error) -> Failure {
    match error {
        // The port for peers gives this code too, but no text.
        Error::Refused { code: Code::Unimplemented, text } if !text.is_empty() => {
            Failure::error("this server has no quotas: it is etcd, or an earlier release of kvd")
        }
        error => error.into(),
    }
}

fn changed(
    global: &Global,
    header: Option<ResponseHeader>,
    scope: &pb::Scope,
    how: &str,
) -> Outcome {
    Outcome::printed(match global.printer.format {
        Format::Simple => line(format!("Quota for {} {how}", named(scope))),
        _ => own_json::response(header, json!({})),
    })
}

fn listed(global: &Global, list: pb::QuotaListReply) -> Outcome {
    let row = |quota: &pb::Quota| {
        let scope = quota.scope.clone().unwrap_or_default();
        [named(&scope)].into_iter().chain(usage(quota)).collect()
    };
    let rows = list.quotas.iter().map(row).collect();
    let columns = Columns { titles: vec!["quota", "bytes", "keys", "rate"], rows };
    Outcome::printed(match global.printer.format {
        Format::Simple => columns.simple(),
        Format::Table => columns.table(),
        _ => {
            let quotas: Vec<Value> = list.quotas.iter().map(json).collect();
            own_json::response(list.header, json!({ "quotas": quotas }))
        }
    })
}

/// Bytes, keys and rate, for people.
fn usage(quota: &pb::Quota) -> [String; 3] {
    let limits = quota.limits.unwrap_or_default();
    let of = |used: u64, limit: Option<u64>, shown: fn(u64) -> String| match limit {
        Some(limit) => format!("{} of {}", shown(used), shown(limit)),
        None => shown(used),
    };
    let keys = if limits.keys.unwrap_or(quota.used_keys) == 1 { " key" } else { " keys" };
    [
        of(quota.used_bytes, limits.bytes, |bytes| size(bytes.try_into().unwrap_or(i64::MAX))),
        of(quota.used_keys, limits.keys, |keys| keys.to_string()) + keys,
        limits.rate.map_or_else(|| "any rate".to_owned(), |rate| format!("{rate} writes/s")),
    ]
}

fn json(quota: &pb::Quota) -> Value {
    let (scope, limits) =
        (quota.scope.clone().unwrap_or_default(), quota.limits.unwrap_or_default());
    let mut object = Value::Object(own_json::object([name(&scope)]));
    object["used"] = json!({ "bytes": quota.used_bytes, "keys": quota.used_keys });
    object["limits"] = json!({ "bytes": limits.bytes, "keys": limits.keys, "rate": limits.rate });
    object
}

fn number(text: &str) -> Result<u64, &'static str> {
    let bad = "expected a whole number, or none";
    if text == "none" { Ok(UNLIMITED) } else { text.parse().or(Err(bad)) }
}

fn bytes(text: &str) -> Result<u64, &'static str> {
    let bad = "expected a size such as 4096, 500MB or 1.5GiB, or none";
    if text == "none" { Ok(UNLIMITED) } else { parse_size(text).ok_or(bad) }
}

/// Units have steps of 1000, and with an `i` of 1024, as in Kubernetes. The `B` is optional.
fn parse_size(text: &str) -> Option<u64> {
    let digits = text.trim_end_matches(char::is_alphabetic);
    let unit = text[digits.len()..].to_ascii_lowercase();
    let unit = unit.strip_suffix('b').unwrap_or(&unit);
    let (step, unit) = unit.strip_suffix('i').map_or((1000_u128, unit), |unit| (1024, unit));
    let power = (0..).zip(["", "k", "m", "g", "t"]).find(|(_, name)| *name == unit)?.0;
    let (whole, fraction) = digits.trim_end().split_once('.').unwrap_or((digits.trim_end(), ""));
    // A fraction of a byte means that the unit is missing, and such a limit would refuse every put.
    if power == 0 && !fraction.is_empty() {
        return None;
    }
    let scaled: u128 = format!("{whole}{fraction}").parse().ok()?;
    let scale = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
    (scaled.checked_mul(step.pow(power))? / scale).try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_decimal_and_binary_units() {
        for (text, expected) in [
            ("0", 0),
            ("4096", 4096),
            ("7B", 7),
            ("10k", 10_000),
            ("500 MB", 500_000_000),
            ("64Mi", 64 << 20),
            ("1.5GiB", 3 << 29),
            ("none", UNLIMITED),
        ] {
            assert_eq!(bytes(text), Ok(expected), "{text}");
        }
        for text in
            ["", "MB", "-1", "1,5GB", "1.2.3", "1.5", "5 parsecs", "1e6", "99999999TB", "5é"]
        {
            assert!(bytes(text).is_err(), "{text}");
        }
    }
}
