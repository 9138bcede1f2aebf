//! `del`: deletes a key or a range. Before it deletes several keys, it asks the person at the terminal.

use std::ffi::OsString;
use std::io::{IsTerminal as _, stderr};
use std::time::Duration;

use clap::Args;
use kvd_client::proto::etcdserverpb::{DeleteRangeRequest, DeleteRangeResponse};
use kvd_client::{Client, EtcdError};

use super::affected::{Affected, common_prefix};
use super::get;
use super::replies::Reply;
use crate::command::{DryRun, Needs, Run};
use crate::failure::Failure;
use crate::global::Global;
use crate::output::progress::note;
use crate::output::{MESSAGE_FORMATS, Outcome, question, shell};

/// How long the warning before a range deletion leaves to interrupt it; as in etcdctl 3.6.
const SECOND_THOUGHT: Duration = Duration::from_secs(2);

/// Delete a key or a range of keys
#[derive(Args)]
#[command(after_help = "\
Examples:
  kvctl del /app/config               # one key
  kvctl del --prefix /app/ --dry-run  # list the keys that would be deleted
  kvctl del --prefix /app/ --yes      # all keys that begin with /app/, without a question")]
pub(crate) struct Del {
    #[command(flatten)]
    range: Range,
    /// Delete several keys without asking; a script without a terminal is never asked
    #[arg(long, short)]
    yes: bool,
}

/// The arguments that also an operation of a transaction can have.
#[derive(Args)]
pub(super) struct Range {
    /// First key, and the end of the range, which is not included
    #[arg(value_name = "KEY [END]")]
    keys: Vec<OsString>,
    /// Delete all keys with this prefix
    #[arg(long)]
    prefix: bool,
    /// Delete this key and all keys after it
    #[arg(long)]
    from_key: bool,
    /// Delete a range without the warning
    #[arg(long)]
    range: bool,
    /// Print the deleted keys and values
    #[arg(long)]
    prev_kv: bool,
}

impl Run for Del {
    const NEEDS: Needs = Needs::Answer;
    const DRY_RUN: DryRun<Self> = DryRun::Would(|it, global| Box::pin(it.preview(global)));

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        global.printer.allow(&MESSAGE_FORMATS)?;
        let request = self.range.request()?;
        let helps = !global.called.is_etcds();
        if helps && question::has_person() {
            if !self.yes && !request.range_end.is_empty() {
                confirm(&global.client()?, &request).await?;
            }
        } else {
            self.range.warn().await;
        }
        let response = global.writer().await?.delete_range(request.clone()).await?;
        let stderr = match helps && stderr().is_terminal() {
            true => way_back(&request, &response).into_iter().collect(),
            false => Vec::new(),
        };
        Ok(Outcome { stderr, ..Outcome::printed(Reply::Delete(&response).print(global.printer)) })
    }
}

impl Del {
    /// The keys that would be deleted.
    async fn preview(&self, global: &Global) -> Result<String, Failure> {
        preview(&global.client()?, &self.range.request()?).await
    }
}

impl Range {
    pub(super) fn request(&self) -> Result<DeleteRangeRequest, Failure> {
        let usage = "del command needs one argument as key and an optional argument as range_end";
        if self.keys.len() > 2 {
            return Err(Failure::bad_args(usage));
        }
        let (key, range_end) = get::range(&self.keys, self.prefix, self.from_key, usage)?;
        Ok(DeleteRangeRequest { key, range_end, prev_kv: self.prev_kv })
    }

    /// Warns of a second key, which is the end of a range, and leaves time to interrupt.
    async fn warn(&self) {
        if let [first, end] = self.keys.as_slice()
            && !self.range
            && stderr().is_terminal()
        {
            note(&format!(
                "Warning: this deletes every key from {} up to, but not including, {}. Press Ctrl-C to cancel; \
                 use --range to skip this warning.",
                first.display(),
                end.display()
            ));
            tokio::time::sleep(SECOND_THOUGHT).await;
        }
    }
}

/// Describes what a deletion would do.
pub(super) async fn preview(
    client: &Client,
    request: &DeleteRangeRequest,
) -> Result<String, Failure> {
    let affected = Affected::read(client, request).await?;
    Ok(format!("delete {}", affected.describe(request)))
}

/// Asks before several keys are deleted. A user who may write the keys, but not read them, is asked without a count.
async fn confirm(client: &Client, request: &DeleteRangeRequest) -> Result<(), Failure> {
    let description = match Affected::read(client, request).await {
        Ok(affected) if affected.count <= 1 => return Ok(()),
        Ok(affected) => affected.describe(request),
        Err(error) if error.etcd() == Some(EtcdError::PermissionDenied) => {
            "a range of keys that you may not read".to_owned()
        }
        Err(error) => return Err(error.into()),
    };
    format!("This deletes {description}").lines().for_each(note);
    match question::agrees("Delete them?").await? {
        true => Ok(()),
        false => Err(Failure::error("nothing was deleted, because the answer was not yes")),
    }
}

/// The command that brings deleted keys back; `None` if there were none.
fn way_back(request: &DeleteRangeRequest, response: &DeleteRangeResponse) -> Option<String> {
    let revision = response.header?.revision;
    let prefix = common_prefix(&request.key, &request.range_end);
    // `undelete` takes a key with a slash at its end for a prefix.
    let is_one = request.range_end.is_empty() || prefix.ends_with(b"/");
    let flags = format!("{}--at {}", if is_one { "" } else { "--prefix " }, revision - 1);
    let arguments = shell::with_flags(&prefix, &flags);
    (response.deleted > 0)
        .then(|| format!("To bring back what was deleted: kvctl undelete {arguments}"))
}

#[cfg(test)]
mod tests {
    use kvd_client::FROM_KEY;
    use kvd_client::proto::etcdserverpb::ResponseHeader;

    use super::*;

    #[test]
    fn the_way_back_names_the_revision_before() {
        let header = Some(ResponseHeader { revision: 42, ..Default::default() });
        let request =
            DeleteRangeRequest { key: "/a b/".into(), range_end: "/a b0".into(), prev_kv: false };
        let mut response = DeleteRangeResponse { header, deleted: 2, ..Default::default() };
        let line = way_back(&request, &response).unwrap();
        assert!(line.ends_with(": kvctl undelete '/a b/' --at 41"), "{line}");
        let whole = DeleteRangeRequest { key: "\0".into(), range_end: FROM_KEY, prev_kv: false };
        let line = way_back(&whole, &response).unwrap();
        assert!(line.ends_with(": kvctl undelete '' --prefix --at 41"), "{line}");
        response.deleted = 0;
        assert_eq!(way_back(&request, &response), None);
    }
}
