//! Names the objects that Kubernetes stores. Only the envelope and the name are decoded: they are the same for all
//! kinds of objects, also for those of later versions.

use prost::Message;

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

/// The field that all stored objects begin with.
#[derive(Clone, PartialEq, Message)]
struct Object {
    #[prost(message, optional, tag = "1")]
    metadata: Option<Metadata>,
}

#[derive(Clone, PartialEq, Message)]
struct Metadata {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "3")]
    namespace: String,
}

/// The version, kind, namespace and name of an object, as in `apps/v1 Deployment kube-system/coredns`. `None` if the
/// value is not an encoded object.
#[must_use]
pub fn name(value: &[u8]) -> Option<String> {
    let Envelope { kind, object } = Envelope::decode(value.strip_prefix(MAGIC)?).ok()?;
    let kind = kind?;
    let mut name = format!("{} {}", kind.version, kind.name);
    if let Ok(Object { metadata: Some(metadata) }) = Object::decode(object.as_slice()) {
        let parts = [metadata.namespace, metadata.name];
        let parts: Vec<_> = parts.into_iter().filter(|part| !part.is_empty()).collect();
        name.push_str(&format!(" {}", parts.join("/")));
    }
    Some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An object as an API server stores it, with the fields that [`name`] skips.
    fn stored(version: &str, kind: &str, metadata: &[u8]) -> Vec<u8> {
        let field = |tag: u8, bytes: &[u8]| {
            let length = u8::try_from(bytes.len()).expect("the test's fields are short");
            [&[tag << 3 | 2, length], bytes].concat()
        };
        let kind = [field(1, version.as_bytes()), field(2, kind.as_bytes())].concat();
        let object = [field(1, metadata), field(2, b"spec")].concat();
        let envelope = [field(1, &kind), field(2, &object), field(3, b""), field(4, b"")];
        [MAGIC, &envelope.concat()].concat()
    }

    #[test]
    fn objects_are_named() {
        let metadata = b"\x0a\x07coredns\x12\x00\x1a\x0bkube-system\x22\x00\x2a\x03uid";
        let deployment = stored("apps/v1", "Deployment", metadata);
        assert_eq!(name(&deployment).unwrap(), "apps/v1 Deployment kube-system/coredns");
        let namespace = stored("v1", "Namespace", b"\x0a\x07default");
        assert_eq!(name(&namespace).unwrap(), "v1 Namespace default");
        let strange = stored("v1", "Strange", b"\xff\xff");
        assert_eq!(name(&strange).unwrap(), "v1 Strange");
    }

    #[test]
    fn other_values_have_no_name() {
        for value in [b"".as_slice(), b"k8s", b"k8s\0", b"k8s\0\xff", b"k8s:enc:aescbc:v1:", b"{}"]
        {
            assert_eq!(name(value), None, "{value:?}");
        }
    }
}
