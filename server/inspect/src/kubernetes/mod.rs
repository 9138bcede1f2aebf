//! The objects that Kubernetes stores: their keys, their names and writers, and their fields.
//!
//! Built-in kinds are stored as protocol buffers in an envelope, and custom resources as JSON.

mod decode;
mod object;
mod place;

use prost::Message;
use serde_json::Value;

pub use self::object::{Change, Object};
pub use self::place::Place;

/// The first bytes of every object that is encoded as a protocol buffer.
const MAGIC: &[u8] = b"k8s\0";

/// The envelope, `runtime.Unknown`.
#[derive(Clone, PartialEq, Message)]
struct Envelope {
    #[prost(message, optional, tag = "1")]
    kind: Option<Kind>,
    #[prost(bytes = "vec", tag = "2")]
    object: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct Kind {
    #[prost(string, tag = "1")]
    version: String,
    #[prost(string, tag = "2")]
    name: String,
}

/// The field that all stored objects begin with, also those of later versions.
#[derive(Clone, PartialEq, Message)]
struct Head {
    #[prost(bytes = "vec", tag = "1")]
    metadata: Vec<u8>,
}

/// The part of the metadata that is read without the descriptors, which take time and memory to load.
#[derive(Clone, PartialEq, Message)]
struct Metadata {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "3")]
    namespace: String,
    #[prost(message, repeated, tag = "17")]
    managed_fields: Vec<ManagedFields>,
}

#[derive(Clone, PartialEq, Message)]
struct ManagedFields {
    #[prost(string, tag = "1")]
    manager: String,
    #[prost(message, optional, tag = "4")]
    time: Option<Time>,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct Time {
    #[prost(int64, tag = "1")]
    seconds: i64,
}

/// The kind of an object, and its last writer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Such as `ConfigMap`.
    pub kind: String,
    /// The manager with the newest time in the managed fields; empty if there is none. The times are whole seconds, so
    /// several managers may be the newest, and are then all named.
    pub writer: String,
    /// That time, in seconds since 1970.
    pub time: u64,
}

impl Summary {
    /// `None` if the value is no object.
    #[must_use]
    pub fn of(value: &[u8]) -> Option<Self> {
        let Some((kind, object)) = unwrapped(value) else {
            let object = json(value)?;
            let entries = object["metadata"]["managedFields"].as_array().into_iter().flatten();
            let seconds = |time: &Value| {
                let time = humantime::parse_rfc3339(text(time)).ok()?;
                Some(time.duration_since(std::time::UNIX_EPOCH).ok()?.as_secs())
            };
            let entries = entries.map(|it| (seconds(&it["time"]), text(&it["manager"])));
            return Some(Self::new(text(&object["kind"]), entries));
        };
        let entries = metadata(&object).unwrap_or_default().managed_fields;
        let seconds = |time: Option<Time>| u64::try_from(time?.seconds).ok();
        Some(Self::new(&kind.name, entries.iter().map(|it| (seconds(it.time), &*it.manager))))
    }

    fn new<'a>(kind: &str, entries: impl Iterator<Item = (Option<u64>, &'a str)> + Clone) -> Self {
        const NAMED_MAX: usize = 3;
        let last = entries.clone().map(|(time, _)| time).max().flatten();
        let newest = entries.filter(|(time, _)| *time == last).map(|(_, manager)| manager);
        let names = std::collections::BTreeSet::from_iter(newest).into_iter().take(NAMED_MAX);
        Self {
            kind: kind.to_owned(),
            writer: Vec::from_iter(names).join(" or "),
            time: last.unwrap_or(0),
        }
    }

    /// The writer of a change that was stored in this second; empty if it has left no entry, as one that only removes fields.
    #[must_use]
    pub fn writer_at(&self, second: u64) -> &str {
        /// The API server's clock may be a little behind, and the store notes its time up to a second late.
        const TOLERANCE: u64 = 3;
        if self.time.saturating_add(TOLERANCE) >= second { &self.writer } else { "" }
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn unwrapped(value: &[u8]) -> Option<(Kind, Vec<u8>)> {
    let Envelope { kind, object } = Envelope::decode(value.strip_prefix(MAGIC)?).ok()?;
    Some((kind?, object))
}

fn metadata(object: &[u8]) -> Option<Metadata> {
    Metadata::decode(&Head::decode(object).ok()?.metadata[..]).ok()
}

fn json(value: &[u8]) -> Option<Value> {
    let object: Value = serde_json::from_slice(value).ok()?;
    let is_object = object["apiVersion"].is_string() && object["kind"].is_string();
    (is_object && object["metadata"].is_object()).then_some(object)
}

/// The version, kind, namespace and name of an object, as in `apps/v1 Deployment kube-system/coredns`. `None` if the
/// value is not an object in an envelope.
#[must_use]
pub fn name(value: &[u8]) -> Option<String> {
    let (kind, object) = unwrapped(value)?;
    let Metadata { namespace, name, .. } = metadata(&object).unwrap_or_default();
    let path = Vec::from_iter([namespace, name].into_iter().filter(|part| !part.is_empty()));
    Some(format!("{} {} {}", kind.version, kind.name, path.join("/")).trim_end().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn field(tag: u32, bytes: &[u8]) -> Vec<u8> {
        let mut encoded = Vec::new();
        prost::encoding::bytes::encode(tag, &bytes.to_vec(), &mut encoded);
        encoded
    }

    /// An object as an API server stores it.
    pub(super) fn stored(version: &str, kind: &str, metadata: &[u8], rest: &[u8]) -> Vec<u8> {
        let kind = [field(1, version.as_bytes()), field(2, kind.as_bytes())].concat();
        let object = [&field(1, metadata), rest].concat();
        let envelope = [field(1, &kind), field(2, &object), field(3, b""), field(4, b"")];
        [MAGIC, &envelope.concat()].concat()
    }

    #[test]
    fn objects_are_named() {
        let metadata = b"\x0a\x07coredns\x12\x00\x1a\x0bkube-system\x22\x00\x2a\x03uid";
        let deployment = stored("apps/v1", "Deployment", metadata, &field(2, b"spec"));
        assert_eq!(name(&deployment).unwrap(), "apps/v1 Deployment kube-system/coredns");
        let namespace = stored("v1", "Namespace", b"\x0a\x07default", b"");
        assert_eq!(name(&namespace).unwrap(), "v1 Namespace default");
        let strange = stored("v1", "Strange", b"\xff\xff", b"");
        assert_eq!(name(&strange).unwrap(), "v1 Strange");
    }

    #[test]
    fn other_values_have_no_name() {
        for value in [b"".as_slice(), b"k8s", b"k8s\0", b"k8s\0\xff", b"k8s:enc:aescbc:v1:", b"{}"]
        {
            assert_eq!((name(value), Summary::of(value)), (None, None), "{value:?}");
        }
    }

    #[test]
    fn the_writer_is_the_manager_with_the_newest_time() {
        let entry = |manager: &str, second: u8| {
            field(17, &[field(1, manager.as_bytes()), field(4, &[8, second])].concat())
        };
        let writer = |entries: &[Vec<u8>]| {
            Summary::of(&stored("v1", "Pod", &entries.concat(), b"")).unwrap().writer
        };
        assert_eq!(writer(&[entry("helm", 5), entry("kubelet", 9), entry("old", 1)]), "kubelet");
        assert_eq!(writer(&[entry("b", 9), entry("a", 9), entry("a", 9)]), "a or b");
        let custom = br#"{"apiVersion":"a/v1","kind":"Boat","metadata":{"managedFields":[
            {"manager":"new","time":"2026-02-01T00:00:00Z"},{"manager":"old","time":"2026-01-09T00:00:00Z"}]}}"#;
        let boat = Summary::of(custom).unwrap();
        assert_eq!((&*boat.kind, boat.writer_at(1_769_904_001)), ("Boat", "new"));
        assert_eq!(boat.writer_at(1_769_904_030), "", "a later change has left no entry");
    }
}
