//! `ls`: the keys and folders directly below a prefix.

use clap::Args;
use serde_json::Value;

use super::hierarchy::{Below, Entry, Hierarchy, Listing};
use crate::command::{DryRun, Needs, Run};
use crate::compat::quote::quote;
use crate::failure::Failure;
use crate::global::Global;
use crate::output::{self, Format, Outcome, own_json};

const EXAMPLES: &str = "\
Examples:
  kvctl ls
  kvctl ls /registry
  kvctl ls --separator : sessions";

/// List the keys and directories directly below a prefix
///
/// A directory is a common prefix of keys. It is shown once, with the separator at its end, and its keys are not read.
#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Ls {
    #[command(flatten)]
    below: Below,
}

impl Run for Ls {
    const NEEDS: Needs = Needs::Answer;
    const DRY_RUN: DryRun<Self> = DryRun::Refused;

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        let hierarchy = self.below.hierarchy()?;
        list(global, &hierarchy, 1, |entry| {
            [global.printer.shown().key(&entry.key), vec![b'\n']].concat()
        })
        .await
    }
}

/// Prints the entries down to a level, page by page.
pub(super) async fn list(
    global: &Global,
    hierarchy: &Hierarchy,
    depth: usize,
    mut print: impl FnMut(&Entry) -> Vec<u8>,
) -> Result<Outcome, Failure> {
    global.printer.allow(&[Format::Simple, Format::Own])?;
    let client = global.client()?;
    let mut listing = Listing::new(hierarchy, depth);
    let mut is_empty = true;
    while let Some(request) = listing.request() {
        let entries = listing.take(client.range(request).await?);
        is_empty &= entries.is_empty();
        let printed: Vec<Vec<u8>> = match global.printer.format {
            Format::Own => entries.iter().map(json).collect(),
            _ => entries.iter().map(&mut print).collect(),
        };
        output::now(global.called, &printed.concat())?;
    }
    let mut outcome = Outcome::printed("");
    if is_empty {
        outcome.stderr.push(format!("no keys below {}", quote(&hierarchy.root)));
    }
    Ok(outcome)
}

fn json(entry: &Entry) -> Vec<u8> {
    let mut object = own_json::object([("key", &entry.key)]);
    object.insert("is_folder".to_owned(), entry.is_folder.into());
    own_json::line(&Value::from(object)).into_bytes()
}
