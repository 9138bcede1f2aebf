//! `get`: reads a key or a range.

mod stream;

use std::ffi::OsString;

use bytes::Bytes;
use clap::Args;
use kvd_client::proto::etcdserverpb::RangeRequest;
use kvd_client::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvd_client::{FROM_KEY, prefix_range};

use super::objects::Objects;
use super::replies::Reply;
use crate::command::{DryRun, Needs, Run, bytes_of};
use crate::compat::quote::quote;
use crate::failure::Failure;
use crate::global::Global;
use crate::output::{self, Format, MESSAGE_FORMATS, Outcome, terminal};

const EXAMPLES: &str = "\
Examples:
  kvctl get --prefix /config/
  kvctl get --prefix /registry/pods/default/ --yaml
  kvctl put /config/color blue && kvctl get --raw /config/color > color.txt
  kvctl get --prefix /config/ -o json | jq -r '.kvs[].key'";

/// Read a key or a range of keys
#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Get {
    /// First key, and the end of the range, which is not included
    #[arg(value_name = "KEY [END]")]
    keys: Vec<OsString>,
    /// Linearizable (l), or serializable (s), which may be out of date
    #[arg(long, value_name = "l|s", default_value = "l")]
    consistency: String,
    /// Sort order: ASCEND or DESCEND
    #[arg(long, default_value = "", hide_default_value = true)]
    order: String,
    /// Sort by CREATE, KEY, MODIFY, VALUE or VERSION
    #[arg(long, default_value = "", hide_default_value = true)]
    sort_by: String,
    /// Maximum number of keys; 0 means no limit
    #[arg(long, default_value_t = 0, allow_negative_numbers = true)]
    limit: i64,
    /// Get all keys with this prefix
    #[arg(long)]
    prefix: bool,
    /// Get this key and all keys after it
    #[arg(long)]
    from_key: bool,
    /// Read at this revision; 0 means the latest
    #[arg(long, default_value_t = 0, allow_negative_numbers = true)]
    rev: i64,
    /// Print only the keys
    #[arg(long)]
    keys_only: bool,
    /// Print only the number of keys; needs --write-out=fields
    #[arg(long)]
    count_only: bool,
    /// Print only the values; needs --write-out=simple
    #[arg(long)]
    print_value_only: bool,
    /// Write the value of one key byte for byte, without a newline; fails if there is no such key
    #[arg(long)]
    raw: bool,
    /// Only keys created at this revision or later
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    min_create_rev: i64,
    /// Only keys created at this revision or earlier
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    max_create_rev: i64,
    /// Only keys last changed at this revision or later
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    min_mod_rev: i64,
    /// Only keys last changed at this revision or earlier
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    max_mod_rev: i64,
    /// Let the server send the keys in chunks, so that neither end holds all of them in memory
    #[arg(long)]
    stream: bool,
    #[command(flatten)]
    objects: Objects,
}

impl Run for Get {
    const NEEDS: Needs = Needs::Answer;
    const DRY_RUN: DryRun<Self> = DryRun::Refused;

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        let request = self.request()?;
        if global.called.is_etcds() {
            self.check_bounds()?;
        }
        if self.objects.yaml {
            return self.write_objects(request, global).await;
        }
        if self.raw {
            return self.write_raw(request, global).await;
        }
        if self.count_only && !matches!(global.printer.format, Format::Fields | Format::Own) {
            return Err(Failure::bad_args("--count-only is only for `--write-out=fields`"));
        }
        if self.print_value_only && global.printer.format != Format::Simple {
            return Err(Failure::bad_args("print-value-only is only for `--write-out=simple`"));
        }
        global.printer.allow(&MESSAGE_FORMATS)?;
        if self.stream {
            return stream::run(global, request, self.print_value_only).await;
        }
        let response = global.client()?.range(request).await?;
        let reply = Reply::Get { response: &response, values_only: self.print_value_only };
        Ok(Outcome::printed(reply.print(global.printer)))
    }
}

impl Get {
    /// One YAML document for each key.
    async fn write_objects(
        self,
        request: RangeRequest,
        global: &Global,
    ) -> Result<Outcome, Failure> {
        self.objects.check(global)?;
        if self.raw || self.keys_only || self.count_only || self.stream {
            return Err(Failure::bad_args(
                "--yaml excludes --raw, --keys-only, --count-only and --stream",
            ));
        }
        for kv in global.client()?.range(request).await?.kvs {
            let head = format!("---\n# {}, revision {}\n", terminal::key(&kv.key), kv.mod_revision);
            output::now(global.called, (head + &self.objects.document(&kv.value)).as_bytes())?;
        }
        Ok(Outcome::printed(""))
    }

    /// Does not change the value for a terminal either, because the flag asks for its bytes.
    async fn write_raw(self, request: RangeRequest, global: &Global) -> Result<Outcome, Failure> {
        if self.keys.len() > 1 || !request.range_end.is_empty() {
            return Err(Failure::bad_args("--raw writes the value of one key, not of a range"));
        }
        if self.keys_only
            || self.count_only
            || global.printer.hex
            || global.printer.format != Format::Simple
        {
            return Err(Failure::bad_args("--raw writes a value and has no other format"));
        }
        let key = request.key.clone();
        let found = global.client()?.range(request).await?.kvs.pop();
        let missing = || Failure::error(format!("there is no key {}", quote(&key)));
        output::raw(&found.ok_or_else(missing)?.value)?;
        Ok(Outcome::printed(""))
    }

    /// etcdctl refuses bounds that no key can meet.
    fn check_bounds(&self) -> Result<(), Failure> {
        let bounds = [
            ("Create", self.min_create_rev, self.max_create_rev),
            ("Mod", self.min_mod_rev, self.max_mod_rev),
        ];
        match bounds.into_iter().find(|(_, min, max)| *max > 0 && min > max) {
            Some((kind, min, max)) => Err(Failure::bad_feature(format!(
                "getMin{kind}Rev(={min}) > getMax{kind}Rev(={max})"
            ))),
            None => Ok(()),
        }
    }

    /// The request as an operation of a transaction.
    pub(super) fn operation(&self) -> Result<RangeRequest, Failure> {
        if self.raw {
            return Err(Failure::bad_args("a transaction prints no raw values"));
        }
        if self.objects.yaml {
            return Err(Failure::bad_args("a transaction prints no YAML"));
        }
        self.request()
    }

    fn request(&self) -> Result<RangeRequest, Failure> {
        if self.keys_only && self.count_only {
            return Err(Failure::bad_args(
                "`--keys-only` and `--count-only` cannot be set at the same time, choose one",
            ));
        }
        let usage = "get command needs one argument as key and an optional argument as range_end";
        let (key, range_end) = range(&self.keys, self.prefix, self.from_key, usage)?;
        let serializable = match self.consistency.as_str() {
            "l" => false,
            "s" => true,
            other => {
                return Err(Failure::bad_feature(format!("unknown consistency flag {other:?}")));
            }
        };
        let (sort_order, sort_target) = self.sort()?;
        // As in etcdctl, a negative revision is no revision.
        Ok(RangeRequest {
            key,
            range_end,
            limit: self.limit,
            revision: self.rev.max(0),
            sort_order: sort_order.into(),
            sort_target: sort_target.into(),
            serializable,
            keys_only: self.keys_only,
            count_only: self.count_only,
            min_mod_revision: self.min_mod_rev.max(0),
            max_mod_revision: self.max_mod_rev.max(0),
            min_create_revision: self.min_create_rev.max(0),
            max_create_revision: self.max_create_rev.max(0),
        })
    }

    fn sort(&self) -> Result<(SortOrder, SortTarget), Failure> {
        let order = match self.order.to_uppercase().as_str() {
            "" => SortOrder::None,
            "ASCEND" => SortOrder::Ascend,
            "DESCEND" => SortOrder::Descend,
            _ => return Err(Failure::bad_feature(format!("bad sort order {}", self.order))),
        };
        let target = match self.sort_by.to_uppercase().as_str() {
            "" | "KEY" => SortTarget::Key,
            "CREATE" => SortTarget::Create,
            "MODIFY" => SortTarget::Mod,
            "VALUE" => SortTarget::Value,
            "VERSION" => SortTarget::Version,
            _ => return Err(Failure::bad_feature(format!("bad sort target {}", self.sort_by))),
        };
        Ok((order, target))
    }
}

/// The first key and the range end, from the arguments and flags.
pub(super) fn range(
    arguments: &[OsString],
    prefix: bool,
    from_key: bool,
    usage: &str,
) -> Result<(Bytes, Bytes), Failure> {
    if prefix && from_key {
        return Err(Failure::bad_args(
            "`--prefix` and `--from-key` cannot be set at the same time, choose one",
        ));
    }
    let (first, more) = arguments.split_first().ok_or_else(|| Failure::bad_args(usage))?;
    let key = bytes_of(first);
    if !prefix && !from_key {
        return Ok((key, more.first().map(bytes_of).unwrap_or_default()));
    }
    if !more.is_empty() {
        return Err(Failure::bad_args(
            "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
        ));
    }
    let (key, end) = prefix_range(key);
    Ok((key, if prefix { end } else { FROM_KEY }))
}
