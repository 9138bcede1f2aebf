//! `snapshot save`: saves what the member sends, if it is complete.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::Path;

use kvd_client::{Client, SnapshotStream};
use ring::digest;

use super::part_file::PartFile;
use crate::compat::name::Name;
use crate::failure::Failure;
use crate::global::Global;
use crate::output::Outcome;
use crate::output::progress::Progress;
use crate::output::terminal::inline;

pub(super) async fn run(
    global: &Global,
    path: &Path,
    skips_lost: bool,
) -> Result<Outcome, Failure> {
    let [endpoint] = global.options.endpoints.as_slice() else {
        let all = global.options.endpoints.join(" ");
        return Err(Failure::interrupted(format!(
            "snapshot must be requested to one selected node, not multiple [{all}]"
        )));
    };
    let client = global.client()?;
    if !skips_lost {
        return write(global, &client, endpoint, path, false).await;
    }
    // A compaction may remove some meanwhile.
    let mut lost = lost_values(&client, endpoint).await?;
    let saved = write(global, &client, endpoint, path, true).await?;
    lost.extend(lost_values(&client, endpoint).await?);
    Ok(Outcome { stderr: warnings(&lost), ..saved })
}

/// The revisions and keys of the values that are lost, also those that no read has met yet.
pub(crate) async fn lost_values(
    client: &Client,
    endpoint: &str,
) -> Result<BTreeSet<(i64, Vec<u8>)>, Failure> {
    let mut before = None;
    loop {
        // A hash reads all values, but waits only so long for their repair. If it keeps failing, the snapshot tells why.
        let has_read_all = client.hash_kv(endpoint, 0).await.is_ok();
        let lost = client.at(endpoint)?.damage(false).await?.lost;
        if has_read_all || before.replace(lost.len()) == Some(lost.len()) {
            return Ok(lost.iter().map(|it| (it.revision, it.key.to_vec())).collect());
        }
    }
}

/// A line for each of them.
pub(crate) fn warnings(lost: &BTreeSet<(i64, Vec<u8>)>) -> Vec<String> {
    let line = |(revision, key): &(i64, Vec<u8>)| {
        format!(
            "Warning: the value of key \"{}\" at revision {revision} is lost, and is left out",
            key.escape_ascii()
        )
    };
    lost.iter().map(line).collect()
}

async fn write(
    global: &Global,
    client: &Client,
    endpoint: &str,
    path: &Path,
    skips_lost: bool,
) -> Result<Outcome, Failure> {
    if path == Path::new("-") {
        let failed = |error: io::Error| Failure::interrupted(format!("stdout: {error}"));
        let mut pieces = begin(client, endpoint, skips_lost).await?;
        let mut stdout = io::stdout().lock();
        receive(global.called, &mut pieces, &mut stdout, &failed).await?;
        stdout.flush().map_err(failed)?;
        return Ok(Outcome::printed(""));
    }
    let version = save(global.called, client, endpoint, path, skips_lost).await?;
    let mut printed = format!("Snapshot saved at {}\n", path.display());
    if !version.is_empty() {
        printed.push_str(&format!("Server version {}\n", inline(version)));
    }
    Ok(Outcome::printed(printed))
}

/// Saves the state of one member. Returns the version that the server reports.
pub(crate) async fn save(
    called: Name,
    client: &Client,
    endpoint: &str,
    path: &Path,
    skips_lost: bool,
) -> Result<String, Failure> {
    let failed = |error: io::Error| Failure::interrupted(format!("{}: {error}", path.display()));
    let mut pieces = begin(client, endpoint, skips_lost).await?;
    let mut file = PartFile::create(path).map_err(failed)?;
    let version = receive(called, &mut pieces, &mut file, &failed).await?;
    file.finish().map_err(failed)?;
    Ok(version)
}

async fn begin(
    client: &Client,
    endpoint: &str,
    skips_lost: bool,
) -> Result<SnapshotStream, Failure> {
    let pieces = match skips_lost {
        true => client.snapshot_without_lost(endpoint).await,
        false => client.snapshot(endpoint).await,
    };
    pieces.map_err(|error| Failure::from(error).into_interrupted())
}

/// Writes all pieces. The last one must be the SHA-256 of all others. Returns the version that the server reports.
async fn receive(
    called: Name,
    pieces: &mut SnapshotStream,
    to: &mut impl Write,
    failed: &impl Fn(io::Error) -> Failure,
) -> Result<String, Failure> {
    let (mut hash, mut last) = (digest::Context::new(&digest::SHA256), None);
    let (mut done, mut version) = (0, String::new());
    let progress = Progress::new(called, "saving a snapshot");
    while let Some(piece) =
        pieces.next().await.map_err(|error| Failure::from(error).into_interrupted())?
    {
        to.write_all(&piece.blob).map_err(failed)?;
        done += piece.blob.len() as u64;
        progress.bytes(done, done.saturating_add(piece.remaining_bytes));
        if version.is_empty() {
            version = piece.version;
        }
        if let Some(before) = last.replace(piece.blob) {
            hash.update(&before);
        }
    }
    if last.is_some_and(|last| last == hash.finish().as_ref()) {
        return Ok(version);
    }
    Err(Failure::interrupted("the snapshot arrived incomplete: its SHA-256 is wrong or missing"))
}
