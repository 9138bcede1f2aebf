//! Writes one history for each register, because Knossos checks a single one. It reads only the recorder's own lines.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::path::Path;

/// The registers whose lines are held before they are written. Clients work on a few at a time.
const HELD_MAX: usize = 1000;

/// Writes `KEY.edn` into `folder`, which is created only if the history has a register.
pub(crate) fn write(history: &Path, folder: &Path) -> io::Result<()> {
    let lines = || File::open(history).map(|file| BufReader::new(file).lines());
    // Sets have `:read` too, so a register is a key that was written.
    let mut registers = BTreeSet::new();
    for line in lines()? {
        registers.extend(without_key(&line?, &["write", "cas"]).map(|(key, _)| key));
    }
    let mut held: BTreeMap<i64, String> = BTreeMap::new();
    for line in lines()? {
        let line = without_key(&line?, &["read", "write", "cas"]);
        if let Some((key, line)) = line.filter(|(key, _)| registers.contains(key)) {
            held.entry(key).or_default().push_str(&line);
        }
        if held.len() > HELD_MAX {
            append(folder, std::mem::take(&mut held))?;
        }
    }
    append(folder, held)
}

fn append(folder: &Path, held: BTreeMap<i64, String>) -> io::Result<()> {
    held.into_iter().try_for_each(|(key, lines)| {
        fs::create_dir_all(folder)?;
        let path = folder.join(format!("{key}.edn"));
        File::options().create(true).append(true).open(path)?.write_all(lines.as_bytes())
    })
}

/// The key of an operation with one of these functions, and its line with the bare value, and without the index in the
/// whole history.
fn without_key(line: &str, functions: &[&str]) -> Option<(i64, String)> {
    let (head, rest) = line.split_once(", ")?.1.split_once(", :value [")?;
    functions.contains(&head.rsplit_once(":f :")?.1).then_some(())?;
    let (key, rest) = rest.split_once(' ')?;
    let (value, tail) = rest.split_once("], :node ")?;
    Some((key.parse().ok()?, format!("{{{head}, :value {value}, :node {tail}\n")))
}
