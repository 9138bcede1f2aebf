//! Damages a file of a stopped member. A flip and a cut know no program's layout, except that logs lie in a directory `wal`, and
//! that files with `broken` in their path were set aside.

use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

/// A file below this size holds only markers.
const SMALL_BYTES: u64 = 4096;

/// Flips one bit; returns where.
pub(super) fn flip(data_dir: &Path, random: &mut StdRng) -> anyhow::Result<String> {
    let (file, name, at) = choose(data_dir, random)?;
    let mut byte = [0];
    file.read_exact_at(&mut byte, at)?;
    file.write_all_at(&[byte[0] ^ (1 << random.random_range(0..8))], at)?;
    file.sync_all()?;
    Ok(format!("byte {at} of {name}"))
}

/// Cuts the end off a file; returns where.
pub(super) fn cut(data_dir: &Path, random: &mut StdRng) -> anyhow::Result<String> {
    let (file, name, at) = choose(data_dir, random)?;
    file.set_len(at)?;
    file.sync_all()?;
    Ok(format!("{name} after {at} bytes"))
}

/// Turns a sector into zeros or other bytes in sled's file of a state of kvd, and if asked to, in each file of blocks.
pub(super) fn spoil_state(
    data_dir: &Path,
    has_values: bool,
    random: &mut StdRng,
) -> anyhow::Result<()> {
    let mut names = Vec::new();
    list(data_dir, Path::new(""), &mut names)?;
    names.retain(|it| it.ends_with("db") || has_values && it.iter().any(|part| part == "values"));
    names.sort_unstable();
    anyhow::ensure!(!names.is_empty(), "{} has no state", data_dir.display());
    for name in names {
        let mut file = File::options().read(true).write(true).open(data_dir.join(name))?;
        let (used, mut sector) = (used_bytes(&mut file)?, [0; 4096]);
        let at = random.random_range(0..used.max(1)) / 4096 * 4096;
        if random.random() {
            random.fill(&mut sector);
        }
        file.write_all_at(&sector[..sector.len().min((used - at).try_into()?)], at)?;
    }
    Ok(())
}

/// A file with its name, and a position in its data. The log and the newest bytes are each chosen half of the time.
/// Small files are many, so they take part only in one choice of four.
fn choose(data_dir: &Path, random: &mut StdRng) -> anyhow::Result<(File, String, u64)> {
    let mut names = Vec::new();
    list(data_dir, Path::new(""), &mut names)?;
    names.retain(|name| !name.to_string_lossy().contains("broken"));
    names.sort_unstable();
    names.shuffle(random);
    if random.random_ratio(3, 4) {
        names.sort_by_key(|name| {
            data_dir.join(name).metadata().is_ok_and(|it| it.len() < SMALL_BYTES)
        });
    }
    let wants_log: bool = random.random();
    names.sort_by_key(|name| name.iter().any(|part| part == "wal") != wants_log);
    for name in names {
        let mut file = File::options().read(true).write(true).open(data_dir.join(&name))?;
        let used = used_bytes(&mut file)?;
        if used > 0 {
            let from = if random.random() { used.saturating_sub(2_000) } else { 0 };
            return Ok((file, name.display().to_string(), random.random_range(from..used)));
        }
    }
    None.with_context(|| format!("{} has no file with data", data_dir.display()))
}

fn list(root: &Path, folder: &Path, names: &mut Vec<PathBuf>) -> anyhow::Result<()> {
    for entry in fs::read_dir(root.join(folder))? {
        let entry = entry?;
        let (kind, name) = (entry.file_type()?, folder.join(entry.file_name()));
        if kind.is_dir() {
            list(root, &name, names)?;
        } else if kind.is_file() {
            names.push(name);
        }
    }
    Ok(())
}

/// The length without the zeros at the end, which logs and reserves write in advance.
fn used_bytes(file: &mut File) -> anyhow::Result<u64> {
    let (mut chunk, zeros) = (vec![0; 1 << 16], vec![0; 1 << 16]);
    let (mut position, mut used) = (0, 0);
    loop {
        let read = file.read(&mut chunk)?;
        if read == 0 {
            return Ok(used);
        }
        if chunk[..read] != zeros[..read] {
            let last = chunk[..read].iter().rposition(|byte| *byte != 0).unwrap_or(0);
            used = position + last as u64 + 1;
        }
        position += read as u64;
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    #[test]
    fn most_damage_hits_large_files_and_none_those_set_aside() -> anyhow::Result<()> {
        let folder = tempfile::tempdir()?;
        (0..9).try_for_each(|name| fs::write(folder.path().join(name.to_string()), "marker"))?;
        for name in ["data", "broken-1"] {
            fs::write(folder.path().join(name), [7; 5000])?;
        }
        let random = &mut StdRng::seed_from_u64(1);
        let names = (0..100).map(|_| Ok(choose(folder.path(), random)?.1));
        let names: Vec<String> = names.collect::<anyhow::Result<_>>()?;
        let times = |name: &str| names.iter().filter(|it| *it == name).count();
        assert!((60..95).contains(&times("data")) && times("broken-1") == 0, "{names:?}");
        Ok(())
    }

    #[test]
    fn damage_hits_data_and_not_the_zeros_after_it() -> anyhow::Result<()> {
        let folder = tempfile::tempdir()?;
        let (path, whole) = (folder.path().join("data"), [vec![7; 10], vec![0; 100_000]].concat());
        fs::write(folder.path().join("reserve"), [0; 100])?;
        for seed in 0..20 {
            let random = &mut StdRng::seed_from_u64(seed);
            fs::write(&path, &whole)?;
            flip(folder.path(), random)?;
            let after = fs::read(&path)?;
            assert!(after[..10] != whole[..10] && after[10..] == whole[10..]);
            cut(folder.path(), random)?;
            assert!(fs::metadata(&path)?.len() < 10);
        }
        Ok(())
    }
}
