//! `tree`: the keys below a prefix as an indented tree.

use clap::Args;

use super::hierarchy::{Below, Hierarchy};
use super::ls::list;
use crate::command::{DryRun, Needs, Run};
use crate::failure::Failure;
use crate::global::Global;
use crate::output::{Outcome, terminal};

const EXAMPLES: &str = "\
Examples:
  kvctl tree /config
  kvctl tree --depth 2 /registry";

/// Show the keys below a prefix as a tree
///
/// The keys in directories at the lowest level are not read.
#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Tree {
    #[command(flatten)]
    below: Below,
    /// Number of levels [default: all]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    depth: Option<u32>,
}

impl Run for Tree {
    const NEEDS: Needs = Needs::Answer;
    const DRY_RUN: DryRun<Self> = DryRun::Refused;

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        let hierarchy = self.below.hierarchy()?;
        let depth = self.depth.map_or(usize::MAX, |depth| depth as usize);
        let mut previous = Vec::new();
        list(global, &hierarchy, depth, |entry| {
            let branch = branch(&hierarchy, &previous, &entry.key);
            previous = entry.key.to_vec();
            branch.into_bytes()
        })
        .await
    }
}

/// The lines for the parts of a key that the previous key does not have. Keys are always escaped, so that each part has
/// one line.
fn branch(hierarchy: &Hierarchy, previous: &[u8], key: &[u8]) -> String {
    let mut lines = String::new();
    let mut begin = hierarchy.root.len();
    let folders = hierarchy.folders(key).filter(|end| *end < key.len());
    for (level, end) in folders.chain([key.len()]).enumerate() {
        if end == key.len() || !previous.starts_with(&key[..end]) {
            lines.push_str(&format!("{:1$}{2}\n", "", 2 * level, terminal::key(&key[begin..end])));
        }
        begin = end;
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_folders_are_shown_once() {
        let hierarchy = Below::at("/a").hierarchy().unwrap();
        let keys = ["/a/b", "/a/b/", "/a/b/c/d", "/a/b/c/e", "/a/f/g\n"];
        let mut previous = "";
        let mut tree = String::new();
        for key in keys {
            tree.push_str(&branch(&hierarchy, previous.as_bytes(), key.as_bytes()));
            previous = key;
        }
        assert_eq!(tree, "b\nb/\n  c/\n    d\n    e\nf/\n  g\\n\n");
    }
}
