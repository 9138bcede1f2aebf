//! Answers about users and roles. All of them have a text, and a few fields besides the header.

use kvd_client::proto::authpb::Permission;
use kvd_client::proto::etcdserverpb::ResponseHeader;
use prost::Message;
use serde_json::{Map, Value};

use crate::compat::quote::quote;
use crate::output::fields::Fields;
use crate::output::json::{Object, escaped};
use crate::output::terminal::inline;
use crate::output::{Format, Printer, REFUSED, line, own_json};

/// An answer to print.
pub(super) struct AuthReply {
    /// For people and scripts.
    text: String,
    header: Option<ResponseHeader>,
    /// The other fields of the answer that are not zero.
    fields: Vec<(&'static str, Value)>,
    permissions: Vec<Permission>,
    encoded: Vec<u8>,
    /// The lines after the header in the fields format, since etcd 3.6.
    lines: String,
}

impl AuthReply {
    /// An answer without further fields, whose text is one line.
    pub(super) fn done(
        line: impl AsRef<str>,
        answer: &impl Message,
        header: Option<ResponseHeader>,
    ) -> Self {
        Self::shown(inline(line.as_ref()), answer, header)
    }

    /// The same with several lines.
    pub(super) fn listed(
        lines: &[String],
        answer: &impl Message,
        header: Option<ResponseHeader>,
    ) -> Self {
        Self::shown(lines.iter().map(inline).collect::<Vec<_>>().join("\n"), answer, header)
    }

    /// The same with a text whose foreign parts have passed [`inline`].
    pub(super) fn shown(
        text: String,
        answer: &impl Message,
        header: Option<ResponseHeader>,
    ) -> Self {
        let (fields, permissions, lines) = Default::default();
        let encoded = answer.encode_to_vec();
        Self { text, header, fields, permissions, encoded, lines }
    }

    pub(super) fn with_names(mut self, field: &'static str, names: &[String]) -> Self {
        if field == "roles" {
            let names = names.iter().map(|name| format!(" {}", quote(name.as_bytes())));
            self.lines = format!("\"Roles\" :{}\n", names.collect::<String>());
        }
        self.with(field, !names.is_empty(), names.into())
    }

    pub(super) fn with_flag(self, field: &'static str, value: bool) -> Self {
        self.with(field, value, value.into())
    }

    pub(super) fn with_number(self, field: &'static str, value: u64) -> Self {
        self.with(field, value != 0, value.into())
    }

    pub(super) fn with_permissions(mut self, permissions: &[Permission]) -> Self {
        for permission in permissions {
            let kind = permission.perm_type().as_str_name();
            let (key, end) = (quote(&permission.key), quote(&permission.range_end));
            let lines = format!("\"PermType\" :  {kind}\n\"Key\" : {key}\n\"RangeEnd\" : {end}\n");
            self.lines.push_str(&lines);
        }
        Self { permissions: permissions.to_vec(), ..self }
    }

    pub(super) fn print(self, printer: Printer) -> Vec<u8> {
        match printer.format {
            Format::Simple if self.text.is_empty() => Vec::new(),
            Format::Simple => line(self.text),
            Format::Fields => {
                let lines = if printer.is_since_3_6 { &self.lines } else { "" };
                Fields::new(printer).header(self.header).raw(lines).end()
            }
            Format::Json => {
                let add = |object: Object, (name, value): &(&str, Value)| {
                    object.raw(name, escaped(value))
                };
                let object = self.fields.iter().fold(Object::response(self.header), add);
                object.list("perm", self.permissions.iter().map(json)).line()
            }
            Format::Own => {
                let fields = self.fields.into_iter().map(|(name, value)| (name.to_owned(), value));
                let mut fields: Map<_, _> = fields.collect();
                if !self.permissions.is_empty() {
                    fields.insert("perm".to_owned(), self.permissions.iter().map(own).collect());
                }
                own_json::response(self.header, fields.into())
            }
            Format::Protobuf => self.encoded,
            Format::Table => REFUSED,
        }
    }

    fn with(mut self, field: &'static str, is_set: bool, value: Value) -> Self {
        if is_set {
            self.fields.push((field, value));
        }
        self
    }
}

fn json(permission: &Permission) -> Object {
    let object = Object::new().int("permType", permission.perm_type);
    object.bytes("key", &permission.key).bytes("range_end", &permission.range_end)
}

fn own(permission: &Permission) -> Value {
    let mut object =
        own_json::object([("key", &permission.key), ("range_end", &permission.range_end)]);
    object.insert("type".to_owned(), permission.perm_type().as_str_name().into());
    object.into()
}
