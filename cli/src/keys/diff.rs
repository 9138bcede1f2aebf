//! `diff`: the keys that were created, changed and deleted between two revisions.

use std::ffi::OsString;

use clap::Args;
use serde_json::Value;

use super::changes::{Change, Changes};
use super::get;
use super::moment::{self, Moment};
use crate::command::{DryRun, Needs, Run};
use crate::failure::Failure;
use crate::global::Global;
use crate::output::{self, Format, Outcome, own_json};

const EXAMPLES: &str = "\
Example:
  REV=$(kvctl get / -o json | jq .header.revision)
  kvctl put /config/color blue
  kvctl diff --from $REV /config/";

/// Show which keys were created, changed and deleted between two revisions
///
/// A key that was written counts as changed, even if its value is the same.
#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Diff {
    /// Only keys that begin with this text
    #[arg(value_name = "PREFIX", default_value = "", hide_default_value = true)]
    prefix: OsString,
    /// The earlier revision, or on kvd, a time such as '10m ago'
    #[arg(long, value_name = moment::NAME)]
    from: Moment,
    /// The later revision or time [default: the present one]
    #[arg(long, value_name = moment::NAME)]
    to: Option<Moment>,
}

impl Run for Diff {
    const NEEDS: Needs = Needs::Answer;
    const DRY_RUN: DryRun<Self> = DryRun::Refused;

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        global.printer.allow(&[Format::Simple, Format::Own])?;
        let range = get::range(&[self.prefix], true, false, "")?;
        let client = global.client()?;
        let from = self.from.revision(&client).await?;
        let to = match self.to {
            Some(to) => to.revision(&client).await?,
            None => 0,
        };
        let mut changes = Changes::new(global.called, &client, &range, from, to);
        while let Some(change) = changes.next().await? {
            output::now(global.called, &shown(global, &change))?;
        }
        Ok(Outcome::printed(""))
    }
}

fn shown(global: &Global, Change { before, after }: &Change) -> Vec<u8> {
    let (kind, kv) = match (before, after) {
        (None, Some(after)) => ("created", after),
        (Some(before), None) => ("deleted", before),
        (Some(_), Some(after)) => ("changed", after),
        (None, None) => return Vec::new(),
    };
    if global.printer.format == Format::Own {
        let mut object = own_json::object([("key", &kv.key)]);
        object.insert("change".to_owned(), kind.into());
        for (name, kv) in [("before", before), ("after", after)] {
            object.insert(name.to_owned(), kv.as_ref().map(|kv| kv.mod_revision).into());
        }
        return own_json::line(&Value::from(object)).into_bytes();
    }
    [kind.as_bytes(), b" ", &global.printer.shown().key(&kv.key), b"\n"].concat()
}
