//! Refuses text in a description that a generated file cannot hold as text.

use anyhow::{Result, bail};
use kvd_config::Network;

use super::Description;

impl Description {
    /// Checks the fields that may have any text.
    pub(super) fn check_text(&self) -> Result<()> {
        let data_dirs = self.members.iter().flat_map(|member| &member.data_dir);
        let data_dirs = data_dirs.chain([&self.data_dir]).map(|folder| ("data-dir", folder));
        let folders = data_dirs.chain(self.certificates.iter().map(|it| ("certificates", it)));
        let others = [("name", &self.name), ("program", &self.program), ("image", &self.image)];
        let all = folders.chain(others).chain(self.flags.iter().map(|flag| ("flags", flag)));
        for (field, text) in all.chain(self.clients.iter().map(|network| ("clients", network))) {
            if let Some(fault) = fault(field, text) {
                bail!("{field}: {text:?} {fault}");
            }
        }
        // The members' own check is not enough, because `flags` can replace their list.
        match self.client_networks().into_iter().find(|it| Network::parse(it).is_none()) {
            Some(text) => bail!("clients: {text:?} is not a network, such as 10.0.0.0/8"),
            None => Ok(()),
        }
    }
}

fn fault(field: &str, text: &str) -> Option<&'static str> {
    // The parsers of YAML 1.1 break lines at the first two, and refuse the others.
    let is_control =
        |it: char| it.is_control() || "\u{2028}\u{2029}\u{feff}\u{fffe}\u{ffff}".contains(it);
    let is_folder = matches!(field, "data-dir" | "certificates");
    Some(match field {
        _ if text.contains(is_control) => "has a line break or another control character",
        _ if is_folder && (text.is_empty() || text.starts_with('-')) => "is not a path",
        // kubeadm copies a path both to a pod's volume and to its command, where it would need an escape.
        _ if is_folder && (text.contains("$(") || text.contains("$$")) => {
            "has $( or $$, which Kubernetes would replace"
        }
        // A sign in front of the program changes how systemd runs it.
        "program" if !text.starts_with(|it: char| it == '/' || it.is_ascii_alphanumeric()) => {
            "is neither an absolute path nor a program's name"
        }
        "program" if text.contains(['"', '\'', '\\', '$']) => {
            "has a quote, a backslash or $, which systemd does not take in a program's path"
        }
        _ => return None,
    })
}
