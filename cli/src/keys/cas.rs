//! `cas`: replaces a value if it is the expected one.

use std::ffi::OsString;

use bytes::Bytes;
use clap::Args;
use kvd_client::Compare;
use kvd_client::proto::etcdserverpb::PutRequest;
use kvd_client::proto::mvccpb::KeyValue;

use super::guarded::{self, Guarded};
use super::replies::Reply;
use super::value;
use crate::command::{DryRun, Needs, Run, bytes_of};
use crate::failure::Failure;
use crate::global::Global;
use crate::output::{MESSAGE_FORMATS, Outcome, shell};

/// Replace a value only if it is the expected one (compare and swap)
///
/// The key keeps its lease. If the value is another one, nothing is written and the exit code is 1.
#[derive(Args)]
#[command(after_help = "\
Examples:
  kvctl put /app/state blue
  kvctl cas /app/state blue green
  date | kvctl cas /app/state green --from-file -")]
pub(crate) struct Cas {
    /// Key
    key: OsString,
    /// Expected value
    old: OsString,
    /// New value
    #[arg(required_unless_present = "from_file", conflicts_with = "from_file")]
    new: Option<OsString>,
    /// Read the new value from a file, byte for byte; `-` is stdin
    #[arg(long, value_name = "FILE")]
    from_file: Option<OsString>,
}

impl Run for Cas {
    const NEEDS: Needs = Needs::Answer;
    const DRY_RUN: DryRun<Self> = DryRun::Would(|it, global| Box::pin(it.preview(global)));

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        global.printer.allow(&MESSAGE_FORMATS)?;
        let (key, old) = (bytes_of(&self.key), bytes_of(&self.old));
        let condition = Compare::value(key.clone()).equals(old.clone());
        let request = PutRequest {
            key: key.clone(),
            value: self.new_value()?,
            ignore_lease: true,
            ..Default::default()
        };
        match guarded::put(global, condition, request).await? {
            Guarded::Written(response) => {
                Ok(Outcome::printed(Reply::Put(&response).print(global.printer)))
            }
            Guarded::Refused(current) => Err(differs(&key, &old, current.as_ref())),
        }
    }
}

impl Cas {
    /// The change that the command would make.
    async fn preview(&self, global: &Global) -> Result<String, Failure> {
        let (key, old, new) = (bytes_of(&self.key), bytes_of(&self.old), self.new_value()?);
        let current = global.client()?.get(key.clone()).await?;
        if current.as_ref().is_none_or(|kv| kv.value != old) {
            return Err(differs(&key, &old, current.as_ref()));
        }
        let (old, new) = (value::shown(&old), value::shown(&new));
        Ok(format!("change {} from {old} to {new}", shell::word(&key)))
    }

    fn new_value(&self) -> Result<Bytes, Failure> {
        match (&self.new, &self.from_file) {
            (Some(new), _) => Ok(bytes_of(new)),
            (None, Some(file)) => value::read(file),
            (None, None) => Err(Failure::bad_args("the new value is missing")),
        }
    }
}

fn differs(key: &[u8], old: &[u8], current: Option<&KeyValue>) -> Failure {
    let key = shell::word(key);
    Failure::error(match current {
        None => format!("{key} does not exist; nothing was written (put --if-absent creates it)"),
        Some(kv) => {
            let (old, current) = (value::shown(old), value::shown(&kv.value));
            format!("the value of {key} is {current} and not {old}; nothing was written")
        }
    })
}
