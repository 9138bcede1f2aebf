//! `edit`: changes a value in an editor. The new text is written only if the key is as it was read.

use std::ffi::OsString;
use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, ExitStatus};

use bytes::Bytes;
use clap::Args;
use kvd_client::Compare;
use kvd_client::proto::etcdserverpb::PutRequest;
use kvd_client::proto::mvccpb::KeyValue;
use tempfile::NamedTempFile;
use tokio::signal::unix::{SignalKind, signal};

use super::guarded::{self, Guarded};
use super::replies::Reply;
use crate::command::{DryRun, Needs, Run, bytes_of};
use crate::failure::Failure;
use crate::global::Global;
use crate::output::{MESSAGE_FORMATS, Outcome, shell};

/// Edit a value in an editor
///
/// Starts $VISUAL, $EDITOR or vi. kvctl writes the text only if the key has not changed meanwhile; otherwise it keeps the
/// text in a file, which the error names. The key keeps its lease. If the value did not end with a newline, a newline that the
/// editor adds at its end is not written.
#[derive(Args)]
#[command(after_help = "\
Examples:
  kvctl edit /app/config
  EDITOR='sed -i s/blue/green/' kvctl edit /app/state")]
pub(crate) struct Edit {
    /// Key; if it does not exist, it is created
    key: OsString,
}

impl Run for Edit {
    const NEEDS: Needs = Needs::Nothing;
    const DRY_RUN: DryRun<Self> = DryRun::Refused;

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        global.printer.allow(&MESSAGE_FORMATS)?;
        let key = bytes_of(&self.key);
        let client = global.client()?;
        let read = async { Ok(client.get(key.clone()).await?) };
        let current: Option<KeyValue> = global.explained(read).await?;
        let before = current.as_ref().map(|kv| kv.value.clone()).unwrap_or_default();
        if str::from_utf8(&before).is_err() {
            return Err(Failure::error(
                "the value is not text, and an editor could damage it: replace it with `put --from-file`",
            ));
        }
        let failed = |error| Failure::error(format!("cannot create a file to edit: {error}"));
        let mut file = tempfile::Builder::new().prefix("kvctl-edit-").tempfile().map_err(failed)?;
        file.write_all(&before).map_err(failed)?;
        let status = edit(file.path()).await?;
        let text = fs::read(file.path());
        let text = text.map_err(|error| Failure::error(format!("the text is lost: {error}")))?;
        let text = without_added_newline(text, &before);
        if text == before {
            return match status.success() {
                true => Ok(told("Nothing was changed.")),
                false => Err(Failure::error(format!("the editor failed: {status}"))),
            };
        }
        if !status.success() {
            return Err(kept(
                file,
                &format!("the editor failed ({status}), so nothing was written"),
            ));
        }
        match write(global, key, current.as_ref(), text).await {
            Ok(Guarded::Written(response)) => {
                Ok(Outcome::printed(Reply::Put(&response).print(global.printer)))
            }
            Ok(Guarded::Refused(_)) => {
                let key = shell::word(&bytes_of(&self.key));
                Err(kept(file, &format!("{key} was changed meanwhile, so nothing was written")))
            }
            Err(failure) => {
                let text = kept(file, &failure.text).text;
                Err(Failure { text, ..failure })
            }
        }
    }
}

/// Runs the editor. Like git, lets a shell split its command line.
async fn edit(path: &Path) -> Result<ExitStatus, Failure> {
    let given = |name| std::env::var_os(name).filter(|editor| !editor.is_empty());
    let editor = given("VISUAL").or_else(|| given("EDITOR")).unwrap_or_else(|| "vi".into());
    let mut script = editor;
    script.push(" \"$@\"");
    let mut command = Command::new("sh");
    command.arg("-c").arg(script).arg("editor").arg(path);
    // An interrupt is for the editor. It must not end this process, which then could not save the text.
    let _interrupts = signal(SignalKind::interrupt())?;
    let status = tokio::task::spawn_blocking(move || command.status()).await?;
    status.map_err(|error| Failure::error(format!("the editor did not start: {error}")))
}

/// Writes the text if the key is as it was read.
async fn write(
    global: &Global,
    key: Bytes,
    current: Option<&KeyValue>,
    value: Bytes,
) -> Result<Guarded, Failure> {
    let revision = current.map_or(0, |kv| kv.mod_revision);
    let condition = Compare::mod_revision(key.clone()).equals(revision);
    let ignore_lease = current.is_some();
    let request = PutRequest { key, value, ignore_lease, ..Default::default() };
    guarded::put(global, condition, request).await
}

/// Most editors end the last line.
fn without_added_newline(mut text: Vec<u8>, before: &[u8]) -> Bytes {
    if !before.ends_with(b"\n") && text.ends_with(b"\n") {
        text.pop();
    }
    text.into()
}

/// A failure after which the edited text is still in its file.
fn kept(file: NamedTempFile, why: &str) -> Failure {
    Failure::error(match file.keep() {
        Ok((_, path)) => format!("{why}; your text is in {}", path.display()),
        Err(error) => format!("{why}; your text is lost: {error}"),
    })
}

fn told(line: &str) -> Outcome {
    Outcome { stderr: vec![line.to_owned()], ..Outcome::printed("") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_added_newline_is_removed() {
        let after = |text: &str, before: &str| without_added_newline(text.into(), before.as_ref());
        assert_eq!(after("a\n", "a"), "a");
        assert_eq!(after("a\n", "a\n"), "a\n");
        assert_eq!(after("a\n\n", "b"), "a\n");
        assert_eq!(after("\n", ""), "");
        assert_eq!(after("a", "a\n"), "a", "removed by the user");
    }
}
