//! A start that must be refused: with an exit code, one line with the cause and the remedy, and without destroying
//! data.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use serde_json::Value;

/// Time limit in seconds for a start that must be refused.
const SECONDS_MAX: &str = "30";

/// The result of a start.
#[derive(Debug)]
pub struct Refusal {
    /// The exit code; `None` if a signal ended it.
    pub code: Option<i32>,
    /// The messages of fatal lines on stderr, and lines that are not JSON, as earlier releases wrote them.
    pub said: Vec<String>,
    /// Everything on stderr.
    pub stderr: String,
}

impl Refusal {
    /// Runs a program until it ends, for at most half a minute; as another user if one is given.
    pub fn of(program: &Path, arguments: &[String], user: Option<u32>) -> anyhow::Result<Self> {
        let mut command = Command::new("timeout");
        command.args(["--signal=KILL", SECONDS_MAX]);
        if let Some(user) = user {
            command.arg("setpriv").arg(format!("--reuid={user}")).arg("--clear-groups");
        }
        let output = command
            .arg(program)
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .output()
            .context("running timeout")?;
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        let reason = |line: &str| match serde_json::from_str::<Value>(line) {
            Ok(_) => fatal_message(line),
            Err(_) => Some(line.to_owned()),
        };
        let said = stderr.lines().filter_map(reason).collect();
        Ok(Self { code: output.status.code(), said, stderr })
    }

    /// Checks that it was refused in one line with all these texts.
    pub fn ensure_says(&self, texts: &[&str]) -> anyhow::Result<()> {
        ensure!(self.code.is_some_and(|code| code != 0), "not refused:\n{}", self.stderr);
        ensure!(self.said.len() == 1, "not one line:\n{}", self.stderr);
        for text in texts {
            ensure!(self.said[0].contains(text), "no {text:?} in:\n{}", self.said[0]);
        }
        Ok(())
    }
}

/// The message of a line of JSON whose level is `fatal`.
pub fn fatal_message(line: &str) -> Option<String> {
    let event: Value = serde_json::from_str(line).ok()?;
    event["msg"].as_str().filter(|_| event["level"] == "fatal").map(str::to_owned)
}

/// The files in a folder, each with its size and the hash of its content. Compare two of these to find changes.
pub fn picture(folder: &Path) -> anyhow::Result<BTreeMap<PathBuf, (u64, u32)>> {
    let mut files = BTreeMap::new();
    let mut folders = vec![folder.to_owned()];
    while let Some(next) = folders.pop() {
        for entry in fs::read_dir(&next)? {
            let (path, kind) = entry.and_then(|entry| Ok((entry.path(), entry.file_type()?)))?;
            if kind.is_dir() {
                folders.push(path);
            } else {
                let bytes = fs::read(&path)?;
                files.insert(path.clone(), (fs::metadata(&path)?.size(), crc(&bytes)));
            }
        }
    }
    Ok(files)
}

/// Good enough to notice accidental changes.
fn crc(bytes: &[u8]) -> u32 {
    bytes.chunks(8).fold(0, |sum: u32, chunk| {
        chunk
            .iter()
            .fold(sum.rotate_left(5), |sum, byte| sum.wrapping_mul(16_777_619) ^ u32::from(*byte))
    })
}
