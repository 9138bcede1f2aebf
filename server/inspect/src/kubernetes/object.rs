//! An object for people: as YAML, and its differences from another one by field.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::{Summary, decode, json, text, unwrapped};
use crate::text::key;

/// Stands for each value of a Secret.
const HIDDEN: &str = "(hidden)";

/// The parts of a Secret that have its values. `kubectl apply` repeats the whole object in an annotation.
const SECRET_PARTS: [&str; 3] = ["/data", "/stringData", "/metadata/annotations"];

/// A decoded object. As in kubectl's output, it lacks the managed fields.
#[derive(Clone, Debug, PartialEq)]
pub struct Object {
    fields: Value,
    /// The same with the values of a Secret hidden, unless they were asked for.
    shown: Value,
    writer: String,
    has_only_metadata: bool,
}

/// A field that differs between two objects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// Such as `spec.containers[name=web].image`.
    pub path: String,
    /// The old value as JSON; `None` if the field was absent.
    pub old: Option<String>,
    /// The same for the new value.
    pub new: Option<String>,
}

impl Object {
    /// `None` if the value is no object, or is encrypted. The values of a Secret stay hidden, unless `reveals` is set.
    #[must_use]
    pub fn decode(value: &[u8], reveals: bool) -> Option<Self> {
        let (mut fields, has_only_metadata) = match unwrapped(value) {
            None => (json(value)?, false),
            Some((kind, object)) => {
                let whole = decode::whole(&kind, &object);
                let has_only_metadata = whole.is_none();
                let mut fields =
                    whole.or_else(|| Some(json!({ "metadata": decode::metadata(&object)? })))?;
                (fields["apiVersion"], fields["kind"]) = (kind.version.into(), kind.name.into());
                (fields, has_only_metadata)
            }
        };
        if let Some(metadata) = fields.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.remove("managedFields");
        }
        let mut shown = fields.clone();
        for part in SECRET_PARTS.into_iter().filter(|_| !reveals && fields["kind"] == "Secret") {
            let values = shown.pointer_mut(part).and_then(Value::as_object_mut);
            values.into_iter().flatten().for_each(|(_, value)| *value = HIDDEN.into());
        }
        Some(Self { fields, shown, writer: Summary::of(value)?.writer, has_only_metadata })
    }

    /// Whether its kind is unknown, or the rest of it is malformed.
    #[must_use]
    pub fn has_only_metadata(&self) -> bool {
        self.has_only_metadata
    }

    /// The newest manager in its managed fields; empty if it has none.
    #[must_use]
    pub fn writer(&self) -> &str {
        &self.writer
    }

    /// One document. Comments name the newest manager, and say if fields are missing.
    #[must_use]
    pub fn yaml(&self) -> String {
        let mut yaml = String::new();
        if !self.writer.is_empty() {
            yaml += &format!("# newest manager: {}\n", key(self.writer.as_bytes()));
        }
        if self.has_only_metadata {
            yaml += "# only the metadata is shown, because kvd cannot decode this kind\n";
        }
        // JSON is YAML too.
        yaml + &serde_saphyr::to_string(&self.shown).unwrap_or_else(|_| format!("{}\n", self.shown))
    }

    /// The fields that differ, ordered by their paths. An absent object has no fields.
    #[must_use]
    pub fn changes(old: Option<&Self>, new: Option<&Self>) -> Vec<Change> {
        let flat = |value: Option<&Value>| {
            let mut leaves = BTreeMap::new();
            value.into_iter().for_each(|value| flatten("", value, &mut leaves));
            leaves
        };
        let [was, is] = [old, new].map(|it| flat(it.map(|it| &it.fields)));
        let [old, new] = [old, new].map(|it| flat(it.map(|it| &it.shown)));
        let paths = BTreeSet::from_iter(was.keys().chain(is.keys()));
        let changed = paths.into_iter().filter(|path| was.get(*path) != is.get(*path));
        let change = |path: &String| Change {
            path: path.trim_start_matches('.').to_owned(),
            old: old.get(path).cloned(),
            new: new.get(path).cloned(),
        };
        changed.map(change).collect()
    }
}

/// Adds each value that contains no other one. Items of a list go by their name or type, so that a new item does not
/// change all later ones.
fn flatten(path: &str, value: &Value, leaves: &mut BTreeMap<String, String>) {
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            for (name, field) in fields {
                let is_plain = name.chars().all(|it| it.is_alphanumeric() || "-_".contains(it));
                let step = if is_plain { format!(".{name}") } else { format!("[{}]", json!(name)) };
                flatten(&format!("{path}{step}"), field, leaves);
            }
        }
        Value::Array(items) if items.iter().any(Value::is_object) => {
            let tells_apart = |field: &&str| {
                let names = items.iter().filter_map(|item| item[*field].as_str());
                BTreeSet::from_iter(names).len() == items.len()
            };
            let field = ["name", "type"].into_iter().find(tells_apart);
            for (at, item) in items.iter().enumerate() {
                let step = field.map_or(at.to_string(), |it| format!("{it}={}", text(&item[it])));
                flatten(&format!("{path}[{step}]"), item, leaves);
            }
        }
        leaf => drop(leaves.insert(path.to_owned(), leaf.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{field, stored};
    use super::*;

    fn secret(password: &str, reveals: bool) -> Object {
        let data = field(2, &[field(1, b"password"), field(2, password.as_bytes())].concat());
        Object::decode(&stored("v1", "Secret", &field(1, b"db"), &data), reveals).unwrap()
    }

    #[test]
    fn a_secret_shows_only_that_it_changed() {
        assert!(secret("abc", true).yaml().contains("password: YWJj"));
        let (old, new) = (secret("abc", false), secret("xyz", false));
        assert!(!old.yaml().contains("YWJj"), "{}", old.yaml());
        let hidden = Some(json!(HIDDEN).to_string());
        let change = Change { path: "data.password".into(), old: hidden.clone(), new: hidden };
        assert_eq!(Object::changes(Some(&old), Some(&new)), [change]);
    }

    #[test]
    fn an_unknown_kind_or_field_is_named_as_such() {
        let yaml = |kind, rest: &[u8]| {
            Object::decode(&stored("v1", kind, &field(1, b"a"), rest), false).unwrap().yaml()
        };
        let future = yaml("Future", &field(2, b"spec"));
        assert!(
            future.starts_with("# only the metadata") && future.contains("name: a"),
            "{future}"
        );
        assert!(yaml("ConfigMap", &field(99, b"new")).contains("- 99"));
        assert!(!yaml("ConfigMap", &field(99, b"")).contains("99"));
    }

    #[test]
    fn no_damage_to_an_object_panics() {
        let time = field(8, &[8, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f]);
        let whole = stored("v1", "Pod", &time, &field(2, &field(2, &field(1, b"web"))));
        for at in 0..whole.len() {
            for byte in [0, 1, 0x7f, 0xff] {
                let damaged = [&whole[..at], &[byte], &whole[at + 1..]].concat();
                let yaml = Object::decode(&damaged, false).map(|it| it.yaml());
                assert!(yaml.is_none_or(|it| it.contains("kind")));
            }
        }
    }

    #[test]
    fn a_new_container_changes_no_other_one() {
        let pod = |containers: &str| {
            let text =
                format!(r#"{{"apiVersion":"v1","kind":"Pod","metadata":{{}},"c":[{containers}]}}"#);
            Object::decode(text.as_bytes(), false)
        };
        let (old, new) = (pod(r#"{"name":"b","x":1}"#), pod(r#"{"name":"a"},{"name":"b","x":2}"#));
        let changes = Object::changes(old.as_ref(), new.as_ref());
        let paths = Vec::from_iter(changes.iter().map(|it| &*it.path));
        assert_eq!(paths, ["c[name=a].name", "c[name=b].x"]);
    }
}
