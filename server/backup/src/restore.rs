//! Restores a snapshot as the first state of a new cluster. Each call creates the data directory of one member, from
//! the same file.
//!
//! The flags are parsed as the member does, so that the restored member starts with the same flags.
//!
//! The file is checked while its state is written beside the data directory, which is created completely and durably, or
//! not at all. The restored state depends only on the file and the flags, so all members start with the same state at the same
//! log entry, and elect a leader as after a normal restart.
//!
//! The file can come from kvd, from etcd, or from an etcd that continued with kvd's data. The new log is purged up to
//! the state's entry and has no vote, so the first leader appends after that entry.

use std::fs::{DirBuilder, File};
use std::os::unix::fs::DirBuilderExt as _;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::{io, thread};

use anyhow::{Context as _, anyhow, bail, ensure};
use kvd_config::{Config, Invocation};
use kvd_core::checkpoint::{CheckpointStore as _, Meta, Table};
use kvd_core::codec::Format;
use kvd_core::command::Membership;
use kvd_core::ids::{ClusterId, Incarnation, LogId, MemberId, Revision};
use kvd_core::limits::COUNTER_MAX;
use kvd_core::lineage::{Cause, Lineage};
use kvd_core::member_id;
use kvd_core::snapshot::Piece;
use kvd_core::snapshot::founding::{Founding, entry_before};
use kvd_etcd_files::SnapshotFile;
use kvd_storage::datadir::{DataDir, Identity, Marker, NewMemberDir, Stopped};
use kvd_storage::fs::{Disk, RealDisk};
use kvd_storage::log::{Options as LogOptions, RaftLog, Step, StoredVote};
use kvd_storage::receive::Receiver;
use kvd_storage::sled_store::{SledStore, StoreOptions};
use rand::TryRng as _;

/// Size of the first log segment, which holds only a vote and the start of the log. The member creates larger ones.
const SEGMENT_BYTES: u64 = 64 << 10;

/// Bytes of pieces that go to the writing thread together, and batches that are read ahead while that waits for a sync.
const BATCH_BYTES: usize = 512 << 10;
const BATCHES_AHEAD: usize = 24;

/// Takes the next piece of a state.
pub type Take<'a> = &'a mut dyn FnMut(Piece) -> io::Result<()>;

/// The options of a restore.
#[derive(Clone, Debug)]
pub struct Restore {
    /// The snapshot file.
    pub file: PathBuf,
    /// The data directory to create; by default, the one that the flags determine.
    pub data_dir: Option<PathBuf>,
    /// The flags with which the member will be started: `--name=m1`, `--initial-cluster=…`.
    pub flags: Vec<String>,
    /// Accept a file whose SHA-256 is missing or wrong, if its content is consistent.
    pub skip_hash_check: bool,
    /// Number added to the revision; older revisions are then compacted. Zero keeps the revision and the history.
    pub revisions_skipped: i64,
}

impl Restore {
    /// Refuses wrong flags, before the time for reading a snapshot is spent.
    pub fn check(&self) -> anyhow::Result<()> {
        member_flags(self)?.wal_dir.as_deref().map_or(Ok(()), check_empty)
    }

    /// Whether the data directory already belongs to the member and the cluster that this restore would create. Any other
    /// member in it is an error.
    pub fn is_done(&self) -> anyhow::Result<bool> {
        let config = member_flags(self)?;
        let data_dir = self.data_dir.as_ref().unwrap_or(&config.data_dir);
        let found = data_dir.exists().then(|| Stopped::find(data_dir)).transpose();
        let found = found.with_context(|| data_dir.display().to_string())?;
        let owner = found.and_then(|found| found.identity);
        let is_other = owner.is_some_and(|it| (it.cluster, it.member) != ids(&config));
        ensure!(
            !is_other,
            "{} has the data of another member: nothing was restored",
            data_dir.display()
        );
        Ok(owner.is_some())
    }
}

/// The result of a restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The data directory.
    pub data_dir: PathBuf,
    /// The id of the cluster.
    pub cluster_id: ClusterId,
    /// The id of the member.
    pub member_id: MemberId,
    /// The revision of the restored store.
    pub revision: Revision,
    /// One line for each part of etcd's data directory that was left out.
    pub warnings: Vec<String>,
}

/// Creates a data directory from a snapshot.
pub fn restore(options: &Restore) -> anyhow::Result<Restored> {
    options.check()?;
    let name = options.file.display();
    let mut file = SnapshotFile::open(&options.file).with_context(|| name.to_string())?;
    let needs_hash = !options.skip_hash_check;
    let read = |take: Take<'_>| {
        file.checked_pieces(needs_hash, take).with_context(|| name.to_string())?;
        Ok(file.lineage())
    };
    let restored = create(read, options)?;
    Ok(Restored { warnings: file.warnings(), ..restored })
}

/// Creates a data directory from a state that was checked, instead of the options' file.
pub fn restore_from(mut file: SnapshotFile<File>, options: &Restore) -> anyhow::Result<Restored> {
    let restored = create(|take| pieces_of(&mut file)(take).map(|()| file.lineage()), options)?;
    Ok(Restored { warnings: file.warnings(), ..restored })
}

/// Reads a state that was checked.
pub fn pieces_of(
    file: &mut SnapshotFile<File>,
) -> impl FnOnce(Take<'_>) -> anyhow::Result<()> + Send {
    |take| file.pieces(|piece| Ok(take(piece)?))
}

/// `read` returns the snapshot's history.
fn create(
    read: impl FnOnce(Take<'_>) -> anyhow::Result<Lineage> + Send,
    options: &Restore,
) -> anyhow::Result<Restored> {
    let config = member_flags(options)?;
    let data_dir = options.data_dir.clone().unwrap_or_else(|| config.data_dir.clone());
    let existed = data_dir.exists();
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&data_dir)
        .with_context(|| format!("cannot create {}", data_dir.display()))?;
    let place = NewMemberDir::take(Arc::new(RealDisk::new(&data_dir)), &data_dir)?;
    let built = build(read, &config, &place.beside(), options.revisions_skipped);
    match built {
        Ok((identity, revision)) => {
            place.fill()?;
            let (cluster_id, member_id) = (identity.cluster, identity.member);
            Ok(Restored { data_dir, cluster_id, member_id, revision, warnings: Vec::new() })
        }
        Err(error) => {
            let clear = || -> anyhow::Result<()> {
                place.give_up()?;
                if !existed {
                    std::fs::remove_dir(&data_dir)?;
                }
                Ok(())
            };
            Err(and_remains(error, &data_dir, clear()))
        }
    }
}

/// Parses the flags like the member.
fn member_flags(options: &Restore) -> anyhow::Result<Config> {
    let read = |path: &Path| std::fs::read(path);
    let Invocation::Serve(config) = kvd_config::parse("kvd", &options.flags, [], read)? else {
        bail!("these flags do not start a member");
    };
    config.verify_bootstrap(kvd_config::with_address)?;
    Ok(*config)
}

/// Refuses a log directory with files, because they may belong to another member.
fn check_empty(wal_dir: &Path) -> anyhow::Result<()> {
    let is_used = wal_dir.exists() && std::fs::read_dir(wal_dir)?.next().is_some();
    anyhow::ensure!(!is_used, "{} is not empty: nothing was restored", wal_dir.display());
    Ok(())
}

/// The error of a restore, with a note if the files written so far could not be removed.
fn and_remains(error: anyhow::Error, folder: &Path, cleared: anyhow::Result<()>) -> anyhow::Error {
    match cleared {
        Ok(()) => error,
        Err(left) => {
            anyhow!("{error:#}; {} could not be cleared again: {left:#}", folder.display())
        }
    }
}

fn ids(config: &Config) -> (ClusterId, MemberId) {
    let token = &config.initial_cluster_token;
    let founders = member_id::founders(&config.initial_cluster, token);
    (
        member_id::cluster(founders.keys()),
        member_id::founding_member(config.listed_peer_urls(), token),
    )
}

fn build(
    read: impl FnOnce(Take<'_>) -> anyhow::Result<Lineage> + Send,
    config: &Config,
    root: &Path,
    revisions_skipped: i64,
) -> anyhow::Result<(Identity, Revision)> {
    let founders = member_id::founders(&config.initial_cluster, &config.initial_cluster_token);
    let (cluster, member) = ids(config);
    let random = rand::rngs::SysRng.try_next_u64().context("the system has no random numbers")?;
    let identity = Identity { cluster, member, incarnation: Incarnation(random.max(1)) };
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new(root));
    let mut data_dir = DataDir::open_or_create(Arc::clone(&disk), root, Some(identity))?;
    let members = Membership { voters: vec![founders.keys().copied().collect()], nodes: founders };
    let (founding, mut parent) = (Founding::default(), Lineage::default());
    let read = |take: Take<'_>| read(take).map(|lineage| parent = lineage);
    let meta = write_first_state(read, &mut data_dir, founding, members, revisions_skipped)?;
    let lineage = parent.child(Cause::Restore, entry_before(meta.applied));
    data_dir.markers().write(&Marker::History(lineage))?;
    data_dir.markers().write(&Marker::Founding(false))?;
    match &config.wal_dir {
        Some(folder) => begin_log_outside(&mut data_dir, folder, meta.applied, random)?,
        None => begin_log(&disk, data_dir.wal(), meta.applied, random)?,
    }
    Ok((identity, meta.revision))
}

/// Writes the state that `read` passes on durably into a new data directory, as the first state of a cluster with these members.
pub fn write_first_state(
    read: impl FnOnce(Take<'_>) -> anyhow::Result<()> + Send,
    data_dir: &mut DataDir,
    mut founding: Founding,
    members: Membership,
    revisions_skipped: i64,
) -> anyhow::Result<Meta> {
    let (number, path) = data_dir.next_state()?;
    let sled = SledStore::open(&path, StoreOptions::alone(Arc::clone(data_dir.disk()))?)?;
    let mut store = Receiver::alone(sled)?;
    let mut put = |piece| -> anyhow::Result<()> {
        match piece {
            Piece::Row { table, id, row } => {
                data_dir.require(Format::of_rows(table))?;
                store.put_row(table, &id, &row)?;
            }
            Piece::Block { id, block } => store.put_block(id, &block)?,
            Piece::Header { .. } | Piece::End => {}
        }
        Ok(())
    };
    let (ready, batches) = mpsc::sync_channel(BATCHES_AHEAD);
    // One thread reads the file while this one writes the store.
    thread::scope(|scope| {
        let reading = scope.spawn(move || {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            read(&mut |piece| {
                let is_last = matches!(piece, Piece::End);
                if let Piece::Block { block: content, .. } | Piece::Row { row: content, .. } =
                    &piece
                {
                    bytes += content.len();
                }
                batch.push(piece);
                if is_last || bytes >= BATCH_BYTES {
                    bytes = 0;
                    ready
                        .send(std::mem::take(&mut batch))
                        .map_err(|_| io::ErrorKind::BrokenPipe)?;
                }
                Ok(())
            })
        });
        // If writing fails, this ends the reading as well.
        for piece in batches.into_iter().flatten() {
            founding.take(piece)?.map_or(Ok(()), &mut put)?;
        }
        reading.join().unwrap_or_else(|panic| resume_unwind(panic))
    })?;
    let (rows, meta) = founding.finish(members, revisions_skipped)?;
    // The other half is for the cluster's writes: a snapshot with a revision above the limit cannot be restored.
    let revision_max = COUNTER_MAX / 2;
    ensure!(
        revisions_skipped == 0 || meta.revision.0.unsigned_abs() <= revision_max,
        "--bump-revision would raise the revision above {revision_max}"
    );
    rows.into_iter().try_for_each(put)?;
    if !store.finish(meta.clone())?.rows_of(Table::ValueFile)?.is_empty() {
        data_dir.require(Format::Sixth)?;
    }
    data_dir.switch(number)?;
    Ok(meta)
}

/// Creates the log outside the data directory. If that fails, a directory that existed before is emptied, but not
/// removed, because a device may be mounted there.
fn begin_log_outside(
    data_dir: &mut DataDir,
    folder: &Path,
    applied: LogId,
    random: u64,
) -> anyhow::Result<()> {
    let existed = folder.exists();
    // Checked again, because another process may have used the directory while the state was written.
    check_empty(folder)?;
    data_dir.keep_log_in(Some(&std::path::absolute(folder)?))?;
    begin_log(data_dir.disk(), data_dir.wal(), applied, random).map_err(|error| {
        let clear = || -> anyhow::Result<()> {
            if !existed {
                return Ok(std::fs::remove_dir_all(folder)?);
            }
            for entry in std::fs::read_dir(folder)? {
                std::fs::remove_file(entry?.path())?;
            }
            Ok(())
        };
        and_remains(error, folder, clear())
    })
}

/// Creates a log that begins after the state, with a vote for no member in the state's term.
pub fn begin_log(
    disk: &Arc<dyn Disk>,
    folder: &Path,
    applied: LogId,
    random: u64,
) -> anyhow::Result<()> {
    let options = LogOptions {
        segment_bytes: SEGMENT_BYTES,
        spares: 0,
        tail_bytes: 0,
        frame_bytes_max: 4 << 10,
        nonce: Box::new(move || random),
    };
    let (log, mut flusher) = RaftLog::open(Arc::clone(disk), folder, options)?;
    log.save_vote(StoredVote::of_nobody(applied).encode(), Box::new(|_durable| {}));
    log.purge(applied);
    while flusher.step()? == Step::Worked {}
    anyhow::ensure!(log.durable() == Some(applied), "the log does not begin where the state ends");
    Ok(())
}
