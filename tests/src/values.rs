//! Large values. A repeated byte would take no space in the log, in the store or between members.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use anyhow::{Context as _, Result, ensure};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

/// Bytes of an [`object`].
pub const OBJECT_BYTES: usize = 12_000;

/// A value that cannot be compressed, and that resembles no other.
pub fn noise(bytes: usize) -> Vec<u8> {
    let mut value = vec![0; bytes];
    rand::make_rng::<SmallRng>().fill(&mut value[..]);
    value
}

/// A value that differs in a few bytes from every fifth other one, as the pods of five workloads do.
pub fn object(number: u64) -> Vec<u8> {
    static WORKLOADS: LazyLock<[Vec<u8>; 5]> = LazyLock::new(|| {
        let mut random = SmallRng::seed_from_u64(0);
        [(); 5].map(|()| (0..OBJECT_BYTES).map(|_| random.random_range(b'a'..=b'z')).collect())
    });
    let mut value = WORKLOADS[(number % 5) as usize].clone();
    value[100..120].copy_from_slice(format!("{number:020}").as_bytes());
    value
}

/// The directory of a member's live state; an error while there are two.
pub fn state_dir(data_dir: &Path) -> Result<PathBuf> {
    let is_state = |name: &str| name.starts_with("state-") && !name.contains("broken");
    let entries = fs::read_dir(data_dir.join("member"))?.flatten();
    let mut states = entries.filter(|entry| is_state(&entry.file_name().to_string_lossy()));
    let state = states.next().context("a member has a state")?;
    ensure!(states.next().is_none(), "the old state is not deleted yet");
    Ok(state.path())
}

/// The files with a member's large values.
pub fn value_files(data_dir: &Path) -> Result<Vec<PathBuf>> {
    fs::read_dir(state_dir(data_dir)?.join("values"))?.map(|entry| Ok(entry?.path())).collect()
}

/// All files below a directory, in order.
pub fn files_below(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        files.extend(if path.is_dir() { files_below(&path)? } else { vec![path] });
    }
    files.sort();
    Ok(files)
}

/// Flips a bit wherever a file below a directory has this text, which must be somewhere.
pub fn flip_text(dir: &Path, text: &str) -> Result<()> {
    let mut flipped = 0;
    for path in files_below(dir)? {
        let (bytes, file) = (fs::read(&path)?, fs::File::options().write(true).open(&path)?);
        for at in memchr::memmem::find_iter(&bytes, text) {
            file.write_all_at(&[text.as_bytes()[0] ^ 1], at as u64)?;
            flipped += 1;
        }
    }
    ensure!(flipped > 0, "{text} is not in {}", dir.display());
    Ok(())
}

/// The sum of the lengths of these files.
pub fn file_bytes(files: &[PathBuf]) -> Result<u64> {
    files.iter().map(|file| Ok(fs::metadata(file)?.len())).sum()
}
