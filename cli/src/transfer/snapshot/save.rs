//! `snapshot save`: saves what the member sends, if it is complete.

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

pub(super) async fn run(global: &Global, path: &Path) -> Result<Outcome, Failure> {
    let [endpoint] = global.options.endpoints.as_slice() else {
        let all = global.options.endpoints.join(" ");
        return Err(Failure::interrupted(format!(
            "snapshot must be requested to one selected node, not multiple [{all}]"
        )));
    };
    let client = global.client()?;
    if path == Path::new("-") {
        let failed = |error: io::Error| Failure::interrupted(format!("stdout: {error}"));
        let mut pieces = begin(&client, endpoint).await?;
        let mut stdout = io::stdout().lock();
        receive(global.called, &mut pieces, &mut stdout, &failed).await?;
        stdout.flush().map_err(failed)?;
        return Ok(Outcome::printed(""));
    }
    let version = save(global.called, &client, endpoint, path).await?;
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
) -> Result<String, Failure> {
    let failed = |error: io::Error| Failure::interrupted(format!("{}: {error}", path.display()));
    let mut pieces = begin(client, endpoint).await?;
    let mut file = PartFile::create(path).map_err(failed)?;
    let version = receive(called, &mut pieces, &mut file, &failed).await?;
    file.finish().map_err(failed)?;
    Ok(version)
}

async fn begin(client: &Client, endpoint: &str) -> Result<SnapshotStream, Failure> {
    let pieces = client.snapshot(endpoint).await;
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
