//! The screen of one key: its value at a revision, what that revision changed, and its history.

use bytes::Bytes;
use kvd_inspect::kubernetes::{self, Summary};
use kvd_inspect::shell;
use kvd_proto::etcdserverpb::RangeRequest;
use kvd_proto::insight::{AboutReply, Change, ChangesReply, ChangesRequest};
use kvd_proto::mvccpb::KeyValue;
use serde_json::{Value, json};

use super::keys::crumbs;
use crate::api::Viewer;
use crate::link::{Query, link};
use crate::page::Screen;
use crate::trouble::Trouble;
use crate::value::{self, Form};
use crate::{moment, units};

/// The changes of a page.
const ROWS: u32 = 25;

pub(crate) struct Key {
    key: Bytes,
    query: Query,
    /// The chosen revision as text; empty for the newest.
    at: String,
    /// The key at that revision, unless it did not exist.
    shown: Option<KeyValue>,
    /// The change that made it so.
    change: Option<Change>,
    /// The key before that change, unless it did not exist or is compacted.
    before: Option<KeyValue>,
    history: ChangesReply,
}

impl Screen for Key {
    const TEMPLATE: &'static str = "key";
    const SECTION: &'static str = "Keys";

    async fn read(viewer: &Viewer, about: &AboutReply, query: &Query) -> Result<Self, Trouble> {
        let key = query.bytes("key");
        let chosen = moment::revision(viewer, about, query).await?;
        // All reads belong to one revision, however often the key changes meanwhile.
        let revision = chosen.unwrap_or(about.header.unwrap_or_default().revision);
        let changes = async |revision, limit| {
            let request = ChangesRequest { key: key.clone(), revision, limit };
            viewer.insight().changes(request).await.map(tonic::Response::into_inner)
        };
        let shown = get(viewer, &key, revision).await?;
        let last = changes(revision, 2).await?.changes;
        let before = match last[..] {
            [change, earlier]
                if !earlier.is_deletion && change.revision > about.compact_revision =>
            {
                get(viewer, &key, change.revision - 1).await?
            }
            _ => None,
        };
        let history = changes(query.text("upto").parse().unwrap_or(0), ROWS).await?;
        let (at, change) =
            (chosen.map(|at| at.to_string()).unwrap_or_default(), last.first().copied());
        Ok(Self { key, query: query.clone(), at, shown, change, before, history })
    }

    fn values(&self, about: &AboutReply) -> Value {
        let mut values = [&self.shown, &self.before]
            .into_iter()
            .map(|it| it.as_ref().map_or(&[][..], |it| &it.value));
        let is_secret = values.any(|value| value::is_secret(&self.key, value));
        let is_hidden = is_secret && !self.query.has("reveal");
        let older = self.history.changes.last().filter(|_| self.history.more);
        let deleted = self.change.filter(|change| change.is_deletion).map(|change| change.revision);
        let is_object = self.shown.as_ref().is_some_and(|it| Summary::of(&it.value).is_some());
        let form = if is_object { "--yaml" } else { "--raw" };
        let flags =
            if self.at.is_empty() { form.to_owned() } else { format!("{form} --rev {}", self.at) };
        // For `kvctl undelete`, a slash at the end means a prefix.
        let restore =
            deleted.filter(|_| self.before.is_some() && !self.key.ends_with(b"/")).map(|at| at - 1);
        json!({
            "crumbs": crumbs(&self.key, self.at.as_bytes()),
            "at": self.at,
            "now": self.link(&[("at", b""), ("upto", b"")]),
            "facts": self.shown.as_ref().map(facts),
            "deleted": deleted,
            "reveal": self.link(&[("reveal", b"1")]).filter(|_| is_hidden),
            "hide": self.link(&[("reveal", b"")]).filter(|_| is_secret && !is_hidden),
            "value": self.shown.as_ref().filter(|_| !is_hidden).map(|shown| self.value(shown)),
            "get": shell::command("kvctl get", &self.key, &flags),
            "restore": restore.and_then(|at| shell::command("kvctl undelete", &self.key, &format!("--at {at}"))),
            "history": self.history.changes.iter().map(|change| self.row(change, about)).collect::<Vec<_>>(),
            "older": older.and_then(|last| self.link(&[("upto", (last.revision - 1).to_string().as_bytes())])),
            "newest": self.link(&[("upto", b"")]).filter(|_| self.query.has("upto")),
            "compacted": Some(about.compact_revision).filter(|at| *at > 0 && !self.history.more),
        })
    }
}

impl Key {
    /// A link to this page with some parameters changed.
    fn link(&self, changed: &[(&str, &[u8])]) -> Option<String> {
        let kept = ["key", "as", "upto", "reveal"].map(|name| (name, self.query.bytes(name)));
        let kept = kept
            .iter()
            .map(|(name, value)| (*name, &value[..]))
            .chain([("at", self.at.as_bytes())]);
        let kept = kept.filter(|(name, _)| changed.iter().all(|(other, _)| name != other));
        link("key", &kept.chain(changed.iter().copied()).collect::<Vec<_>>())
    }

    fn value(&self, shown: &KeyValue) -> Value {
        let forms = Form::of(&shown.value);
        let offered = Form::NAMES.into_iter().filter(|(form, _)| forms.contains(form));
        let chosen =
            offered.clone().find(|(_, name)| self.query.text("as").eq_ignore_ascii_case(name));
        let form = chosen.map_or(forms[0], |(form, _)| form);
        let tabs = offered.map(|(it, name)| {
            json!({ "name": name, "link": self.link(&[("as", name.as_bytes())]), "is_current": it == form })
        });
        let text = form.show(&shown.value);
        json!({
            "object": kubernetes::name(&shown.value).map(|name| units::name(&name)),
            "forms": tabs.collect::<Vec<_>>(),
            "is_hex": form == Form::Hex,
            "text": text.text,
            "is_cut": text.is_cut,
            "before": self.before.as_ref().map(|before| before.mod_revision),
            "diff": self.before.as_ref().map(|before| value::differences(form, &before.value, &shown.value)),
        })
    }

    fn row(&self, change: &Change, about: &AboutReply) -> Value {
        // The last change before a compaction can be read only at the compaction's revision.
        let readable_at = change.revision.max(about.compact_revision);
        json!({
            "revision": change.revision,
            "link": self.link(&[("at", readable_at.to_string().as_bytes())]),
            "is_current": self.change.is_some_and(|shown| shown.revision == change.revision),
            "is_deletion": change.is_deletion,
            "size": units::size(change.bytes),
            "time": (change.time > 0).then(|| units::date(change.time.saturating_mul(1000))),
        })
    }
}

async fn get(viewer: &Viewer, key: &Bytes, revision: i64) -> Result<Option<KeyValue>, Trouble> {
    let request =
        RangeRequest { key: key.clone(), revision, serializable: true, ..Default::default() };
    Ok(viewer.kv().range(request).await?.into_inner().kvs.pop())
}

fn facts(shown: &KeyValue) -> Value {
    json!({
        "size": units::size(shown.value.len() as u64),
        "version": shown.version,
        "created": shown.create_revision,
        "changed": shown.mod_revision,
        "lease": (shown.lease != 0).then(|| units::lease(shown.lease)),
        "lease_link": format!("leases?from={}", shown.lease),
    })
}
