//! `history`: all revisions of a key that are not compacted.

mod past;

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use kvd_client::proto::mvccpb::Event;
use kvd_client::proto::mvccpb::event::EventType;
use similar::TextDiff;

use self::past::Past;
use super::objects::Objects;
use super::replies;
use crate::command::{DryRun, Needs, Run, bytes_of};
use crate::compat::quote::quote;
use crate::failure::Failure;
use crate::global::Global;
use crate::output::{self, Format, Outcome, terminal};

const EXAMPLES: &str = "\
Examples:
  kvctl put /config/color blue && kvctl history /config/color
  kvctl history /config/color --diff
  kvctl history /config/color -o json | jq .kv.mod_revision";

/// How long the search for the shortest difference of two values may take; it needs quadratic time at worst. After this
/// time, the remaining lines are shown as replaced.
const DIFF_TIMEOUT: Duration = Duration::from_secs(1);

/// Show all revisions of a key that are not compacted, oldest first
///
/// To read the key as it was, pass a revision to `kvctl get --rev`.
#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct History {
    /// The key
    #[arg(value_name = "KEY")]
    key: OsString,
    /// Show the lines that each revision changed, instead of whole values; with --yaml, the fields
    #[arg(long)]
    diff: bool,
    #[command(flatten)]
    objects: Objects,
}

impl Run for History {
    const NEEDS: Needs = Needs::Answer;
    const DRY_RUN: DryRun<Self> = DryRun::Refused;

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        global.printer.allow(&[Format::Simple, Format::Own])?;
        if self.diff && global.printer.format == Format::Own {
            return Err(Failure::bad_args("--diff is for people, and has no JSON"));
        }
        self.objects.check(global)?;
        let key = bytes_of(&self.key);
        let mut past =
            Past::of(&global.client()?, key.clone(), global.options.request_timeout).await?;
        let mut previous = None;
        while let Some(event) = past.next().await? {
            let printed = match global.printer.format {
                Format::Own => replies::own_event(&event).into_bytes(),
                _ if self.objects.yaml => {
                    let text = match self.diff {
                        true => self
                            .objects
                            .difference(previous.as_ref().and_then(stored), stored(&event)),
                        false => {
                            stored(&event).map(|it| self.objects.document(it)).unwrap_or_default()
                        }
                    };
                    [title(&event), text.into_bytes()].concat()
                }
                _ if self.diff => [title(&event), difference(previous.as_ref(), &event)].concat(),
                _ => [title(&event), value(global, &event)].concat(),
            };
            output::now(global.called, &printed)?;
            previous = Some(event);
        }
        let mut outcome = Outcome::printed("");
        if previous.is_none() {
            outcome.stderr.push(format!("{} has no revisions that are not compacted", quote(&key)));
        }
        Ok(outcome)
    }
}

/// The value after an event; `None` after a deletion.
fn stored(event: &Event) -> Option<&[u8]> {
    event.kv.as_ref().filter(|_| event.r#type() == EventType::Put).map(|kv| &kv.value[..])
}

fn title(event: &Event) -> Vec<u8> {
    let kv = event.kv.clone().unwrap_or_default();
    let revision = kv.mod_revision;
    let title = match (event.r#type(), kv.version) {
        (EventType::Delete, _) => format!("revision {revision}: deleted\n"),
        (EventType::Put, 1) => format!("revision {revision}: created\n"),
        (EventType::Put, version) => format!("revision {revision}: version {version}\n"),
    };
    title.into_bytes()
}

fn value(global: &Global, event: &Event) -> Vec<u8> {
    match &event.kv {
        Some(kv) if event.r#type() == EventType::Put => {
            [global.printer.shown().value(&kv.value), vec![b'\n']].concat()
        }
        _ => Vec::new(),
    }
}

/// The changed lines with some lines around them. Values are escaped as for a terminal, so that bytes that are not text
/// can be compared too.
fn difference(previous: Option<&Event>, event: &Event) -> Vec<u8> {
    let text = |event: &Event| {
        let value = event.kv.as_ref().map(|kv| terminal::value(&kv.value)).unwrap_or_default();
        if value.is_empty() || value.ends_with('\n') { value } else { value + "\n" }
    };
    let (old, new) = (previous.map(text).unwrap_or_default(), text(event));
    let diff = TextDiff::configure().timeout(DIFF_TIMEOUT).diff_lines(&old, &new);
    diff.unified_diff().to_string().into_bytes()
}

#[cfg(test)]
mod tests {
    use kvd_client::proto::mvccpb::KeyValue;

    use super::*;

    fn put(value: &'static str) -> Event {
        Event {
            kv: Some(KeyValue { value: value.into(), ..KeyValue::default() }),
            ..Event::default()
        }
    }

    #[test]
    fn a_difference_has_the_changed_lines() {
        let shown = |previous: Option<&Event>, event: &Event| {
            String::from_utf8(difference(previous, event)).unwrap()
        };
        let old = put("a\nb\nc");
        assert_eq!(shown(None, &put("a")), "@@ -0,0 +1 @@\n+a\n");
        assert_eq!(shown(Some(&old), &put("a\nB\nc\n")), "@@ -1,3 +1,3 @@\n a\n-b\n+B\n c\n");
        assert_eq!(shown(Some(&put("a")), &Event::default()), "@@ -1 +0,0 @@\n-a\n");
        assert_eq!(shown(Some(&old), &old), "");
    }
}
