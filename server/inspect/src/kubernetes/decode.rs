//! Turns an object's protocol buffer into the JSON that an API server would send. `kubernetes/main.go` makes the
//! descriptors, and says how they mark the differences between both forms.

use std::sync::LazyLock;
use std::time::{Duration, UNIX_EPOCH};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage, MapKey, ReflectMessage as _, Value as Field};
use serde_json::{Map, Value, json};

use super::{Head, Kind};

/// Holds the numbers of fields that are newer than the descriptors, so that no reader takes the object for complete.
const UNKNOWN: &str = "fieldsUnknownToKvd";

static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
    let descriptors = include_bytes!("../../kubernetes/objects.bin");
    DescriptorPool::decode(&descriptors[..]).expect("a test has generated them")
});

/// All fields of an object; `None` if its kind is unknown, or if it is malformed.
pub(super) fn whole(kind: &Kind, object: &[u8]) -> Option<Value> {
    let (group, version) = kind.version.split_once('/').unwrap_or(("core", &kind.version));
    let package = match group {
        "internal.apiserver.k8s.io" => "apiserverinternal",
        _ => group.split('.').next()?,
    };
    decode(&format!("{package}_{version}_{}", kind.name), object).filter(Value::is_object)
}

/// Only the metadata, which all kinds have in common.
pub(super) fn metadata(object: &[u8]) -> Option<Value> {
    decode("meta_v1_ObjectMeta", &Head::decode(object).ok()?.metadata)
}

fn decode(name: &str, bytes: &[u8]) -> Option<Value> {
    Some(message(&DynamicMessage::decode(POOL.get_message_by_name(name)?, bytes).ok()?))
}

fn message(message: &DynamicMessage) -> Value {
    let get = |number| {
        message.get_field_by_number(number).unwrap_or(std::borrow::Cow::Owned(Field::Bool(false)))
    };
    let time = || {
        let seconds =
            u64::try_from(get(1).as_i64()?).ok().filter(|it| (1..1 << 37).contains(it))?;
        let nanos = u32::try_from(get(2).as_i32()?).ok()?;
        UNIX_EPOCH.checked_add(Duration::new(seconds, nanos))
    };
    match message.descriptor().name() {
        "meta_v1_Time" => json!(time().map(|it| humantime::format_rfc3339_seconds(it).to_string())),
        "meta_v1_MicroTime" => {
            json!(time().map(|it| humantime::format_rfc3339_micros(it).to_string()))
        }
        "resource_Quantity" | "Strings" => value(&get(1)),
        "util_intstr_IntOrString" => value(&get(if get(1).as_i64() == Some(0) { 2 } else { 3 })),
        "meta_v1_FieldsV1" | "runtime_RawExtension" => {
            let raw = get(1);
            let parsed = raw.as_bytes().and_then(|raw| serde_json::from_slice(raw).ok());
            parsed.unwrap_or_else(|| value(&raw))
        }
        _ => fields(message),
    }
}

fn fields(message: &DynamicMessage) -> Value {
    let mut object = Map::new();
    for (descriptor, field) in message.fields() {
        match value(field) {
            Value::Object(inner) if descriptor.name().starts_with("inline_") => {
                object.extend(inner)
            }
            Value::Null => {}
            value => drop(object.insert(descriptor.name().to_owned(), value)),
        }
    }
    // Kubernetes also encodes empty fields, such as those that a later version has dropped.
    let unknown = message.unknown_fields().filter(|field| {
        let mut encoded = Vec::new();
        field.encode(&mut encoded);
        encoded.len() > 3 || encoded.last() != Some(&0)
    });
    let unknown = Vec::from_iter(unknown.map(|field| json!(field.number())));
    if !unknown.is_empty() {
        object.insert(UNKNOWN.to_owned(), unknown.into());
    }
    object.into()
}

fn value(field: &Field) -> Value {
    match field {
        Field::Bool(it) => json!(it),
        Field::I32(it) | Field::EnumNumber(it) => json!(it),
        Field::I64(it) => json!(it),
        Field::U32(it) => json!(it),
        Field::U64(it) => json!(it),
        Field::F32(it) => json!(it),
        Field::F64(it) => json!(it),
        Field::String(it) => json!(it),
        Field::Bytes(it) => json!(BASE64_STANDARD.encode(it)),
        Field::Message(it) => message(it),
        Field::List(items) => items.iter().map(value).collect(),
        Field::Map(entries) => {
            let name = |key: &MapKey| key.as_str().unwrap_or_default().to_owned();
            entries.iter().map(|(key, field)| (name(key), value(field))).collect()
        }
    }
}
