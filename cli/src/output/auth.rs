//! Answers about users and roles. All of them have a text, and a few fields besides the header.

use kvd_client::proto::authpb::Permission;
use kvd_client::proto::etcdserverpb::ResponseHeader;
use prost::Message;
use serde_json::Value;

use super::terminal::inline;
use crate::compat::quote::quote;

/// An answer to print.
pub(crate) struct AuthReply {
    /// For people and scripts.
    pub(super) text: String,
    pub(super) header: Option<ResponseHeader>,
    /// The other fields of the answer that are not zero.
    pub(super) fields: Vec<(&'static str, Value)>,
    pub(super) permissions: Vec<Permission>,
    pub(super) encoded: Vec<u8>,
    /// The lines after the header in the fields format, since etcd 3.6.
    pub(super) lines: String,
}

impl AuthReply {
    /// An answer without further fields, whose text is one line.
    pub(crate) fn done(
        line: impl AsRef<str>,
        answer: &impl Message,
        header: Option<ResponseHeader>,
    ) -> Self {
        Self::shown(inline(line.as_ref()), answer, header)
    }

    /// The same with several lines.
    pub(crate) fn listed(
        lines: &[String],
        answer: &impl Message,
        header: Option<ResponseHeader>,
    ) -> Self {
        Self::shown(lines.iter().map(inline).collect::<Vec<_>>().join("\n"), answer, header)
    }

    /// The same with a text whose foreign parts have passed [`inline`].
    pub(crate) fn shown(
        text: String,
        answer: &impl Message,
        header: Option<ResponseHeader>,
    ) -> Self {
        let (fields, permissions, lines) = Default::default();
        let encoded = answer.encode_to_vec();
        Self { text, header, fields, permissions, encoded, lines }
    }

    pub(crate) fn with_names(mut self, field: &'static str, names: &[String]) -> Self {
        if field == "roles" {
            let names = names.iter().map(|name| format!(" {}", quote(name.as_bytes())));
            self.lines = format!("\"Roles\" :{}\n", names.collect::<String>());
        }
        self.with(field, !names.is_empty(), names.into())
    }

    pub(crate) fn with_flag(self, field: &'static str, value: bool) -> Self {
        self.with(field, value, value.into())
    }

    pub(crate) fn with_number(self, field: &'static str, value: u64) -> Self {
        self.with(field, value != 0, value.into())
    }

    pub(crate) fn with_permissions(mut self, permissions: &[Permission]) -> Self {
        for permission in permissions {
            let kind = permission.perm_type().as_str_name();
            let (key, end) = (quote(&permission.key), quote(&permission.range_end));
            let lines = format!("\"PermType\" :  {kind}\n\"Key\" : {key}\n\"RangeEnd\" : {end}\n");
            self.lines.push_str(&lines);
        }
        Self { permissions: permissions.to_vec(), ..self }
    }

    fn with(mut self, field: &'static str, is_set: bool, value: Value) -> Self {
        if is_set {
            self.fields.push((field, value));
        }
        self
    }
}
