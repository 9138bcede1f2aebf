//! The output formats, and the settings with which a command prints its result.

use std::io::{IsTerminal as _, stdout};

use super::{Columns, Shown, json};
use crate::compat::name::Name;
use crate::failure::Failure;

/// The formats of commands for keys, leases and so on.
pub(crate) const MESSAGE_FORMATS: [Format; 4] =
    [Format::Simple, Format::Fields, Format::Json, Format::Protobuf];
/// The formats of cluster changes.
pub(crate) const CHANGE_FORMATS: [Format; 3] = [Format::Simple, Format::Json, Format::Protobuf];
/// The formats of lists of endpoints.
pub(crate) const LIST_FORMATS: [Format; 4] =
    [Format::Simple, Format::Fields, Format::Json, Format::Table];
/// The formats of results that etcdctl does not have.
pub(crate) const OWN_FORMATS: [Format; 3] = [Format::Simple, Format::Json, Format::Table];
/// The formats of lists that are one message.
pub(crate) const ALL_FORMATS: [Format; 5] =
    [Format::Simple, Format::Fields, Format::Json, Format::Protobuf, Format::Table];

/// The output in a format that the command has refused before, with [`Printer::allow`].
pub(crate) const REFUSED: Vec<u8> = Vec::new();

/// How results are printed. A command's file has a function for each of its results, with an arm for each format.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Printer {
    pub(crate) format: Format,
    pub(crate) hex: bool,
    /// Whether the output follows etcdctl 3.6, and not 3.5.
    pub(crate) is_since_3_6: bool,
    /// Whether people read stdout, and not a program that expects what etcdctl prints.
    pub(crate) on_terminal: bool,
}

impl Printer {
    pub(crate) fn new(called: Name, format: Format, hex: bool) -> Self {
        let on_terminal = stdout().is_terminal() && !called.is_etcds();
        Self { format, hex, is_since_3_6: called.is_etcds(), on_terminal }
    }

    /// The form of keys and values in the simple format.
    pub(crate) fn shown(self) -> Shown {
        match self.hex {
            true => Shown::Hex,
            false if self.on_terminal => Shown::OnTerminal,
            false => Shown::Unchanged,
        }
    }

    /// Prints a list that etcdctl does not have, in one of the [`OWN_FORMATS`].
    pub(crate) fn own_list(self, columns: Columns, json: &str) -> Vec<u8> {
        match self.format {
            Format::Simple => columns.simple(),
            Format::Table => columns.table(),
            Format::Json | Format::Own => json::line(json),
            Format::Fields | Format::Protobuf => REFUSED,
        }
    }

    /// Refuses output formats that the command does not support, before anything is done. Every command with JSON
    /// supports kvctl's own.
    pub(crate) fn allow(self, formats: &[Format]) -> Result<(), Failure> {
        let equivalent = if self.format == Format::Own { Format::Json } else { self.format };
        if formats.contains(&self.format) || formats.contains(&equivalent) {
            return Ok(());
        }
        let name = self.format.name();
        Err(Failure::bad_feature(format!("{name} not supported as output format")))
    }
}

/// Output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Simple,
    Fields,
    Json,
    Protobuf,
    Table,
    /// kvctl's own JSON.
    Own,
}

impl Format {
    pub(crate) fn parse(name: &str) -> Result<Self, Failure> {
        let all = [Self::Simple, Self::Fields, Self::Json, Self::Protobuf, Self::Table];
        let found = all.into_iter().find(|format| format.name() == name);
        found.ok_or_else(|| Failure::bad_feature("unsupported output format"))
    }

    /// The format that `-o` names.
    pub(crate) fn own(name: &str) -> Result<Self, Failure> {
        let other = if name == "yaml" { ", or --yaml of `get` and `history`" } else { "" };
        let unknown =
            || Failure::bad_feature(format!("unsupported output {name:?}: use json{other}"));
        (name == "json").then_some(Self::Own).ok_or_else(unknown)
    }

    fn name(self) -> &'static str {
        match self {
            Self::Simple => "simple",
            Self::Fields => "fields",
            Self::Json => "json",
            Self::Protobuf => "protobuf",
            Self::Table => "table",
            Self::Own => "-o json",
        }
    }
}
