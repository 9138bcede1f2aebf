//! The fields format: one `"Name" : value` per line.

use std::fmt::Display;

use kvd_client::proto::etcdserverpb::ResponseHeader;

use super::Printer;
use crate::compat::quote::quote;

/// Writes lines of the fields format.
pub(crate) struct Fields {
    lines: String,
    printer: Printer,
}

impl Fields {
    pub(crate) fn new(printer: Printer) -> Self {
        Self { lines: String::new(), printer }
    }

    pub(crate) fn field(&mut self, name: &str, value: impl Display) -> &mut Self {
        self.raw(&format!("\"{name}\" : {value}\n"))
    }

    /// Adds a quoted value.
    pub(crate) fn text(&mut self, name: &str, value: impl AsRef<[u8]>) -> &mut Self {
        self.field(name, quote(value.as_ref()))
    }

    /// Adds the id of a member or a cluster.
    pub(crate) fn id(&mut self, name: &str, id: u64) -> &mut Self {
        match self.has_hex_ids() {
            true => self.field(name, format_args!("{id:x}")),
            false => self.field(name, id),
        }
    }

    pub(crate) fn lease(&mut self, name: &str, id: i64) -> &mut Self {
        match self.has_hex_ids() {
            true => self.field(name, format_args!("{id:016x}")),
            false => self.field(name, id),
        }
    }

    pub(crate) fn header(&mut self, header: Option<ResponseHeader>) -> &mut Self {
        let header = header.unwrap_or_default();
        self.id("ClusterID", header.cluster_id).id("MemberID", header.member_id);
        if header.revision > 0 || !self.printer.is_since_3_6 {
            self.field("Revision", header.revision);
        }
        self.field("RaftTerm", header.raft_term)
    }

    /// Adds the empty line after an item of a list.
    pub(crate) fn end_item(&mut self) -> &mut Self {
        self.raw("\n")
    }

    /// Adds finished lines.
    pub(crate) fn raw(&mut self, lines: &str) -> &mut Self {
        self.lines.push_str(lines);
        self
    }

    /// Adds the fields of each item.
    pub(crate) fn each<T>(
        &mut self,
        items: &[T],
        add: impl for<'a> Fn(&'a mut Self, &T) -> &'a mut Self,
    ) -> &mut Self {
        items.iter().fold(self, add)
    }

    /// Takes the lines.
    pub(crate) fn end(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.lines).into_bytes()
    }

    /// etcdctl 3.5 ignores `--hex` for ids.
    fn has_hex_ids(&self) -> bool {
        self.printer.hex && self.printer.is_since_3_6
    }
}
