//! `--yaml`: Kubernetes' objects as YAML, and their differences by field.

use clap::Args;
use kvd_inspect::kubernetes::{Change, Object};
use kvd_inspect::text::{escape, key};

use crate::failure::Failure;
use crate::global::Global;
use crate::output::Format;

/// The flags that decode objects.
#[derive(Args, Clone, Copy)]
pub(super) struct Objects {
    /// Show Kubernetes' objects as YAML, without their managed fields; the values of Secrets are hidden
    #[arg(long)]
    pub(super) yaml: bool,
    /// With --yaml, show the values of Secrets, too
    #[arg(long, requires = "yaml")]
    reveal: bool,
}

impl Objects {
    pub(super) fn check(self, global: &Global) -> Result<(), Failure> {
        match self.yaml && (global.printer.hex || global.printer.format != Format::Simple) {
            true => Err(Failure::bad_args("--yaml has no other format")),
            false => Ok(()),
        }
    }

    /// An object, or a comment that says why the value is none.
    pub(super) fn document(self, value: &[u8]) -> String {
        match Object::decode(value, self.reveal) {
            Some(object) => escape(object.yaml().as_bytes(), &['\n', '\t']),
            None if value.starts_with(b"k8s:enc:") => {
                "# the API server has encrypted this object\n".to_owned()
            }
            None => format!("# these {} bytes are no object of Kubernetes\n", value.len()),
        }
    }

    /// One line for each field that was removed, and for each that was added. `None` stands for an absent key.
    pub(super) fn difference(self, old: Option<&[u8]>, new: Option<&[u8]>) -> String {
        let [was, is] = [old, new].map(|value| Object::decode(value?, self.reveal));
        if let Some(value) = new.filter(|_| is.is_none()) {
            return self.document(value);
        }
        let mut lines = String::new();
        if let Some(writer) = is.as_ref().map(Object::writer).filter(|it| !it.is_empty()) {
            lines += &format!("# newest manager: {}\n", key(writer.as_bytes()));
        }
        if is.as_ref().is_some_and(Object::has_only_metadata) {
            lines += "# only the metadata is compared, because kvd cannot decode this kind\n";
        }
        for Change { path, old, new } in Object::changes(was.as_ref(), is.as_ref()) {
            for (sign, value) in [('-', old), ('+', new)] {
                lines.extend(value.map(|it| key(format!("{sign} {path}: {it}").as_bytes()) + "\n"));
            }
        }
        lines
    }
}
