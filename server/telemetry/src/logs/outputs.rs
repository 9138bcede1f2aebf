//! Writes each log line to all outputs. A full log file is renamed with the current time in its name, and a new one is
//! started.
//!
//! Each output has a thread and a queue of its own. A line that cannot be written is lost, because the error could only be
//! logged.

use std::fs::{DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use kvd_config::{LogOutput, Rotation};
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

use super::queue::Queue;
use super::{AUDIT, InstallError, now, timestamp};

/// The extension of compressed log files.
const GZIPPED: &str = ".gz";

/// The extension during compression. It keeps an unfinished file from being counted as an old log.
const UNFINISHED: &str = ".gz.part";

const DAY: Duration = Duration::from_secs(86_400);

/// How the time in the name of a rotated file begins; each 0 is a digit.
const TIME: &str = "0000-00-00T00-00-00";

/// The modes of a private file and of a private directory.
const PRIVATE_FILE: u32 = 0o600;
const PRIVATE_DIRECTORY: u32 = 0o700;

/// Which users may read log files.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    ByUmask,
    /// Only the owner. Missing directories are created; existing ones keep their modes, because they may be shared.
    Private,
}

/// How long a request waits for its line in the audit log. Beyond that, no request waits until the output has caught up.
const AUDIT_WAIT: Duration = Duration::from_millis(100);

/// How long the end of the process waits for an output.
const FLUSH_WAIT: Duration = Duration::from_secs(2);

/// All outputs; clones share them.
#[derive(Clone)]
pub(super) struct Outputs {
    queues: Arc<[Arc<Queue>]>,
    /// Whether a write waits for its line.
    waits: bool,
}

impl Outputs {
    /// Creates the outputs and opens their files. With private access, also returns why files that existed before this
    /// process could not be made private.
    pub(super) fn open(
        outputs: &[LogOutput],
        access: Access,
    ) -> Result<(Self, io::Result<()>), InstallError> {
        let mut restricted = Ok(());
        let mut queues = Vec::new();
        for output in outputs {
            let queue = match output {
                LogOutput::Stderr => Queue::start(|line| drop(io::stderr().write_all(line))),
                LogOutput::Stdout => Queue::start(|line| drop(io::stdout().write_all(line))),
                LogOutput::File(path, rotation) => {
                    let mut file = LogFile::open(path, *rotation, access)
                        .map_err(|error| InstallError::File(path.clone(), error))?;
                    // If this fails, only disk space is wasted.
                    let _left_behind = file.remove_unfinished();
                    if access == Access::Private {
                        restricted = restricted.and(file.restrict());
                    }
                    Queue::start(move |line| drop(file.write_line(line)))
                }
            };
            queues.push(queue.map_err(InstallError::Thread)?);
        }
        Ok((Self { queues: queues.into(), waits: false }, restricted))
    }

    /// Queues the last line. Later ones are dropped.
    pub(super) fn end_with(&self, line: &[u8]) {
        self.queues.iter().for_each(|queue| queue.end_with(line));
    }

    /// Waits until the lines so far are written, but not for ever.
    pub(super) fn finish(&self) {
        self.queues.iter().for_each(|queue| queue.flush(FLUSH_WAIT));
    }
}

impl<'a> MakeWriter<'a> for Outputs {
    type Writer = Self;

    fn make_writer(&'a self) -> Self {
        self.clone()
    }

    /// A refusal or a change is in the audit log before its client has the response. Ordinary writes are too many.
    fn make_writer_for(&'a self, metadata: &Metadata<'_>) -> Self {
        let waits = metadata.target() == AUDIT && *metadata.level() == Level::INFO;
        Self { waits, ..self.clone() }
    }
}

impl Write for Outputs {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        for queue in self.queues.iter() {
            queue.push(line);
            if self.waits && !queue.is_stalled() {
                queue.flush(AUDIT_WAIT);
            }
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct LogFile {
    path: PathBuf,
    file: File,
    bytes: u64,
    rotation: Option<Rotation>,
    access: Access,
}

impl LogFile {
    fn open(path: &Path, rotation: Option<Rotation>, access: Access) -> io::Result<Self> {
        let mut options = OpenOptions::new();
        if access == Access::Private {
            options.mode(PRIVATE_FILE);
            DirBuilder::new().recursive(true).mode(PRIVATE_DIRECTORY).create(folder(path))?;
        }
        let file = options.create(true).append(true).open(path)?;
        let metadata = file.metadata()?;
        // A device or a pipe, such as /dev/stdout, must keep its name.
        let rotation = rotation.filter(|_| metadata.is_file());
        Ok(Self { path: path.to_owned(), file, bytes: metadata.len(), rotation, access })
    }

    /// Makes this file and the rotated ones private.
    fn restrict(&self) -> io::Result<()> {
        if !self.file.metadata()?.is_file() {
            return Ok(());
        }
        let private = || Permissions::from_mode(PRIVATE_FILE);
        self.file.set_permissions(private())?;
        let rotated = self.rotated(&["", GZIPPED])?;
        rotated.iter().try_for_each(|path| std::fs::set_permissions(path, private()))
    }

    fn write_line(&mut self, line: &[u8]) -> io::Result<()> {
        let bytes = line.len() as u64;
        if let Some(rotation) = self.rotation
            && self.bytes > 0
            && self.bytes + bytes > rotation.bytes_max
        {
            // If the rotation fails, the current file continues to be used.
            let _goes_on = self.set_aside(rotation);
        }
        self.bytes += bytes;
        self.file.write_all(line)
    }

    fn set_aside(&mut self, rotation: Rotation) -> io::Result<()> {
        let (stem, extension) = self.name_parts();
        let full_at = timestamp(now()).replace(':', "-");
        let full = self.path.with_file_name(format!("{stem}{full_at}{extension}"));
        std::fs::rename(&self.path, &full)?;
        *self = Self::open(&self.path, Some(rotation), self.access)?;
        if rotation.compress {
            // On a thread, because it takes a second or two. If it fails, the file stays uncompressed.
            std::thread::Builder::new()
                .name("log-gzip".to_owned())
                .spawn(move || drop(compress(&full)))?;
        }
        self.forget_old(rotation)
    }

    /// The beginning and the end of the names of rotated files.
    fn name_parts(&self) -> (String, String) {
        let text = |part: Option<&std::ffi::OsStr>| {
            part.unwrap_or_default().to_string_lossy().into_owned()
        };
        let extension = text(self.path.extension());
        let extension = if extension.is_empty() { extension } else { format!(".{extension}") };
        (format!("{}-", text(self.path.file_stem())), extension)
    }

    /// The rotated files whose names have one of these ends after the log's extension. Another log's name may begin like
    /// this one's, as `kvd-audit.log` does beside `kvd.log`, so a time must follow.
    fn rotated(&self, ends: &[&str]) -> io::Result<Vec<PathBuf>> {
        let (stem, extension) = self.name_parts();
        let mut rotated = Vec::new();
        for entry in std::fs::read_dir(folder(&self.path))? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let Some(rest) = name.strip_prefix(&stem) else { continue };
            let has_time = rest.replace(|it: char| it.is_ascii_digit(), "0").starts_with(TIME);
            let has_end = ends.iter().any(|end| rest.ends_with(&format!("{extension}{end}")));
            if has_time && has_end && entry.file_type().is_ok_and(|it| it.is_file()) {
                rotated.push(entry.path());
            }
        }
        Ok(rotated)
    }

    /// Removes the unfinished files of a process that was killed during a compression. Their originals still exist.
    fn remove_unfinished(&self) -> io::Result<()> {
        self.rotated(&[UNFINISHED])?.iter().try_for_each(std::fs::remove_file)
    }

    fn forget_old(&self, rotation: Rotation) -> io::Result<()> {
        let mut full = self.rotated(&["", GZIPPED])?;
        // Newest first, because the names contain the time.
        full.sort();
        full.reverse();
        for (newer, path) in full.iter().enumerate() {
            let too_many = rotation.files_max > 0 && newer >= rotation.files_max;
            // The compressing thread may have removed the file.
            let Ok(written) = path.metadata().and_then(|file| file.modified()) else { continue };
            let age = written.elapsed().unwrap_or_default();
            let days_max = u32::try_from(rotation.days_max).unwrap_or(u32::MAX);
            if too_many || (days_max > 0 && age > DAY.saturating_mul(days_max)) {
                std::fs::remove_file(path)?;
            }
        }
        Ok(())
    }
}

fn folder(file: &Path) -> &Path {
    file.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Replaces a rotated file by a compressed one with the same mode.
fn compress(full: &Path) -> io::Result<()> {
    let named = |end: &str| PathBuf::from(format!("{}{end}", full.display()));
    let (unfinished, finished) = (named(UNFINISHED), named(GZIPPED));
    let mut source = File::open(full)?;
    let mode = source.metadata()?.permissions().mode();
    let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&unfinished)?;
    let mut encoder = GzEncoder::new(file, Compression::default());
    io::copy(&mut source, &mut encoder)?;
    encoder.finish()?;
    std::fs::rename(unfinished, finished)?;
    std::fs::remove_file(full)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn until_written(outputs: &Outputs) {
        outputs.queues.iter().for_each(|queue| queue.flush(Duration::from_secs(600)));
    }

    fn mode(path: &Path) -> u32 {
        path.metadata().unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn private_files_and_their_new_directories_are_private() {
        let parent = tempfile::tempdir().unwrap();
        let folder = parent.path().join("a/b");
        let rotation = Rotation { bytes_max: 1, days_max: 0, files_max: 0, compress: false };
        let outputs = [LogOutput::File(folder.join("audit"), Some(rotation))];
        let mut opened = Outputs::open(&outputs, Access::Private).unwrap().0;
        opened.write_all(b"one\n").and_then(|()| opened.write_all(b"two\n")).unwrap();
        until_written(&opened);
        assert_eq!([mode(&parent.path().join("a")), mode(&folder)], [PRIVATE_DIRECTORY; 2]);
        let files = || std::fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().path());
        assert_eq!(files().map(|file| mode(&file)).collect::<Vec<_>>(), [PRIVATE_FILE; 2]);

        // Earlier releases left the mode to the umask.
        let other = folder.join("audit-notes");
        std::fs::write(&other, "").unwrap();
        for file in files() {
            std::fs::set_permissions(file, Permissions::from_mode(0o644)).unwrap();
        }
        Outputs::open(&outputs, Access::Private).unwrap().1.unwrap();
        assert_eq!(files().filter(|file| mode(file) != PRIVATE_FILE).collect::<Vec<_>>(), [other]);
    }

    #[test]
    fn full_files_are_set_aside_and_forgotten() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("kvd.log");
        std::fs::write(folder.path().join("kvd-audit.log"), "x").unwrap();
        let rotation = Rotation { bytes_max: 10, days_max: 0, files_max: 2, compress: false };
        let outputs = [LogOutput::File(path.clone(), Some(rotation))];
        let mut outputs = Outputs::open(&outputs, Access::ByUmask).unwrap().0;
        for line in ["one 6\n", "two 6\n", "three, longer than 10\n", "four 6\n", "five 6\n"] {
            outputs.write_all(line.as_bytes()).unwrap();
        }
        until_written(&outputs);
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "five 6\n");
        let mut names: Vec<_> = std::fs::read_dir(folder.path())
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .filter(|other| *other != path)
            .collect();
        names.sort();
        let texts: Vec<_> =
            names.iter().map(|name| std::fs::read_to_string(name).unwrap()).collect();
        assert_eq!(texts, ["three, longer than 10\n", "four 6\n", "x"]);
    }

    #[test]
    fn unfinished_compressed_files_are_removed_at_the_start() {
        let folder = tempfile::tempdir().unwrap();
        let old = |end: &str| format!("kvd-{TIME}{end}");
        let names =
            [old(".log"), old(".log.gz.part"), old(".log.gz"), "other.log.gz.part".to_owned()];
        for name in &names {
            std::fs::write(folder.path().join(name), "x").unwrap();
        }
        let output = LogOutput::File(folder.path().join("kvd.log"), None);
        let _opened = Outputs::open(&[output], Access::ByUmask);
        let left = names.map(|name| folder.path().join(name).exists());
        assert_eq!(left, [true, false, true, true]);
    }

    #[test]
    fn a_full_file_is_compressed() {
        let folder = tempfile::tempdir().unwrap();
        let full = folder.path().join("kvd-1.log");
        std::fs::write(&full, "text\n").unwrap();
        std::fs::set_permissions(&full, Permissions::from_mode(PRIVATE_FILE)).unwrap();
        compress(&full).unwrap();
        assert_eq!(mode(&folder.path().join("kvd-1.log.gz")), PRIVATE_FILE);
        assert!(!full.exists());
        let file = File::open(folder.path().join("kvd-1.log.gz")).unwrap();
        let text = io::read_to_string(flate2::read::GzDecoder::new(file)).unwrap();
        assert_eq!(text, "text\n");
    }
}
