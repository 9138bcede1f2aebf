//! `du`: the number and size of the keys in each folder.

use bytes::Bytes;
use clap::Args;
use kvd_client::proto::etcdserverpb::RangeRequest;
use kvd_client::proto::mvccpb::KeyValue;
use serde_json::Value;

use super::hierarchy::{Below, Hierarchy, next_limit};
use crate::command::{DryRun, Needs, Run};
use crate::failure::Failure;
use crate::global::Global;
use crate::output::progress::Progress;
use crate::output::{self, Format, Outcome, own_json, size, terminal};

const EXAMPLES: &str = "\
Examples:
  kvctl du
  kvctl du --depth 2 /registry
  kvctl du /registry | sort -n -k 2";

/// Number of keys in the first request.
const KEYS: u32 = 100;

/// Count the keys in each directory, and the bytes of keys and values
///
/// Prints the number of keys, the bytes and the directory; the last line is the total. Only the current values count, not
/// their history. All values are read, in pages.
#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Du {
    #[command(flatten)]
    below: Below,
    /// Number of levels to show; 0 shows only the total
    #[arg(long, value_name = "N", default_value_t = 1)]
    depth: u32,
}

/// A folder with the keys that were counted so far.
#[derive(Debug, Default, PartialEq)]
struct Folder {
    name: Bytes,
    keys: u64,
    bytes: u64,
}

/// Counts keys that arrive in order.
struct Usage<'a> {
    hierarchy: &'a Hierarchy,
    depth: usize,
    total: Folder,
    /// The folders that the last key is in, without the root. The keys of an inner folder are added to the outer one
    /// when the inner one is complete.
    open: Vec<Folder>,
}

impl Run for Du {
    const NEEDS: Needs = Needs::Answer;
    const DRY_RUN: DryRun<Self> = DryRun::Refused;

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        global.printer.allow(&[Format::Simple, Format::Own])?;
        let hierarchy = self.below.hierarchy()?;
        let mut usage = Usage::new(&hierarchy, self.depth as usize);
        let client = global.client()?;
        let (key, range_end) = hierarchy.range();
        let mut request = RangeRequest { key, range_end, ..Default::default() };
        let (mut limit, mut read) = (KEYS, 0);
        let progress = Progress::new(global.called, "reading keys");
        loop {
            // Each page has its own size.
            let mut pages = client.pages(request.clone(), limit);
            let Some(page) = pages.next().await? else { break };
            read += page.len();
            progress.says(&format!("reading keys, {read} so far"));
            for complete in page.iter().map(|kv| usage.add(kv)).filter(|it| !it.is_empty()) {
                output::now(global.called, &shown(global, &complete))?;
            }
            let Some(last) = page.last() else { break };
            request.key = [&last.key, [0].as_slice()].concat().into();
            request.revision = pages.revision();
            limit = next_limit(limit, page.iter().map(bytes).sum());
        }
        Ok(Outcome::printed(shown(global, &usage.finish())))
    }
}

fn bytes(kv: &KeyValue) -> u64 {
    (kv.key.len() + kv.value.len()) as u64
}

impl<'a> Usage<'a> {
    fn new(hierarchy: &'a Hierarchy, depth: usize) -> Self {
        let total = Folder { name: hierarchy.root.clone(), ..Folder::default() };
        Self { hierarchy, depth, total, open: Vec::new() }
    }

    /// Counts a key. Returns the folders that are complete, inner ones first.
    fn add(&mut self, kv: &KeyValue) -> Vec<Folder> {
        let is_in = |folder: &Folder| kv.key.starts_with(&folder.name);
        let common = self.open.iter().take_while(|folder| is_in(folder)).count();
        let complete = self.close(common);
        let folders = self.hierarchy.folders(&kv.key).take(self.depth).skip(common);
        self.open.extend(folders.map(|end| Folder {
            name: Bytes::copy_from_slice(&kv.key[..end]),
            ..Folder::default()
        }));
        let folder = self.open.last_mut().unwrap_or(&mut self.total);
        folder.keys += 1;
        folder.bytes += bytes(kv);
        complete
    }

    /// Completes all open folders but the outer ones.
    fn close(&mut self, outer: usize) -> Vec<Folder> {
        let mut complete = Vec::new();
        while self.open.len() > outer
            && let Some(folder) = self.open.pop()
        {
            let parent = self.open.last_mut().unwrap_or(&mut self.total);
            parent.keys += folder.keys;
            parent.bytes += folder.bytes;
            complete.push(folder);
        }
        complete
    }

    /// The remaining folders, and the total.
    fn finish(mut self) -> Vec<Folder> {
        let mut complete = self.close(0);
        complete.push(self.total);
        complete
    }
}

/// Programs get exact numbers, people round ones.
fn shown(global: &Global, folders: &[Folder]) -> Vec<u8> {
    let line = |folder: &Folder| {
        let Folder { name, keys, bytes } = folder;
        if global.printer.format == Format::Own {
            let mut object = own_json::object([("folder", name)]);
            object.extend([
                ("keys".to_owned(), (*keys).into()),
                ("bytes".to_owned(), (*bytes).into()),
            ]);
            return own_json::line(&Value::from(object)).into_bytes();
        }
        let name = if name.is_empty() { b"total" } else { &**name };
        if global.printer.on_terminal {
            let size = size(i64::try_from(*bytes).unwrap_or(i64::MAX));
            return format!("{keys:>9}  {size:>7}  {}\n", terminal::key(name)).into_bytes();
        }
        [format!("{keys}\t{bytes}\t").as_bytes(), name, b"\n"].concat()
    };
    folders.iter().flat_map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage(root: &str, depth: usize, keys: &[&'static str]) -> Vec<(String, u64, u64)> {
        let hierarchy = Below::at(root).hierarchy().unwrap();
        let mut usage = Usage::new(&hierarchy, depth);
        let pair = |key: &'static str| KeyValue {
            key: key.into(),
            value: "0123456789".into(),
            ..KeyValue::default()
        };
        let mut all: Vec<_> = keys.iter().flat_map(|key| usage.add(&pair(key))).collect();
        all.extend(usage.finish());
        let plain = |folder: Folder| {
            let name = String::from_utf8(folder.name.to_vec()).unwrap();
            (name, folder.keys, folder.bytes)
        };
        all.into_iter().map(plain).collect()
    }

    #[test]
    fn folders_contain_their_inner_folders() {
        let keys = ["/a/1", "/a/b/c/1", "/a/b/c/2", "/a/d/1", "/e"];
        let row = |name: &str, keys, bytes| (name.to_owned(), keys, bytes);
        assert_eq!(usage("", 0, &keys), [row("", 5, 78)]);
        assert_eq!(usage("", 1, &keys), [row("/a/", 4, 66), row("", 5, 78)]);
        assert_eq!(
            usage("", 2, &keys),
            [row("/a/b/", 2, 36), row("/a/d/", 1, 16), row("/a/", 4, 66), row("", 5, 78)]
        );
        assert_eq!(usage("/none", 1, &[]), [row("/none/", 0, 0)]);
    }
}
