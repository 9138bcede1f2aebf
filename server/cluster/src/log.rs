//! The log of a member. Reads it to the end, keeps the newest lines, and waits for a given one.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Read};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

/// Lines that are kept; beyond that the oldest is dropped.
const LINES_MAX: usize = 20_000;

/// Bytes of a line that are kept; the rest of the line is dropped.
const LINE_BYTES_MAX: u64 = 8192;

/// The output of one process.
#[derive(Debug, Default)]
pub(crate) struct Log {
    read: Mutex<Lines>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Lines {
    lines: VecDeque<String>,
    /// The process has closed its output, so it is gone.
    ended: bool,
}

impl Log {
    /// Reads until the process ends.
    pub(crate) fn read(&self, output: impl Read, on_line: impl Fn(&str)) {
        let mut output = BufReader::new(output);
        while let Ok(Some(line)) = next_line(&mut output) {
            on_line(&line);
            let mut read = self.read.lock();
            if read.lines.len() == LINES_MAX {
                read.lines.pop_front();
            }
            read.lines.push_back(line);
            drop(read);
            self.changed.notify_all();
        }
        self.end();
    }

    /// Notes that the process is gone.
    pub(crate) fn end(&self) {
        self.read.lock().ended = true;
        self.changed.notify_all();
    }

    /// The lines that are kept.
    pub(crate) fn lines(&self) -> Vec<String> {
        self.read.lock().lines.iter().cloned().collect()
    }

    /// Whether a line contains `text` before the log ends or time is up.
    pub(crate) fn wait_for(&self, text: &str, patience: Duration) -> bool {
        let is_there = |read: &Lines| read.lines.iter().any(|line| line.contains(text));
        is_there(&self.wait_until(patience, is_there))
    }

    /// Whether the process ends before time is up.
    pub(crate) fn wait_end(&self, patience: Duration) -> bool {
        self.wait_until(patience, |_| false).ended
    }

    /// Waits until `done`, the end of the log, or the end of `patience`.
    fn wait_until(
        &self,
        patience: Duration,
        done: impl Fn(&Lines) -> bool,
    ) -> MutexGuard<'_, Lines> {
        let goes_on = |read: &mut Lines| !read.ended && !done(read);
        let mut lines = self.read.lock();
        self.changed.wait_while_for(&mut lines, goes_on, patience);
        lines
    }
}

/// The next line without its end.
fn next_line(output: &mut impl BufRead) -> io::Result<Option<String>> {
    let mut bytes = Vec::new();
    if output.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut bytes)? == 0 {
        return Ok(None);
    }
    if bytes.last() != Some(&b'\n') {
        output.skip_until(b'\n')?;
    }
    Ok(Some(String::from_utf8_lossy(&bytes).trim_end().to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_that_is_too_long_is_cut_and_the_next_one_is_whole() {
        let text = format!("{}\nshort\nopen", "x".repeat(10_000));
        let log = Log::default();
        log.read(text.as_bytes(), |_| {});
        let lines = log.lines();
        assert_eq!(
            (lines[0].len(), &lines[1..]),
            (8192, &["short".to_owned(), "open".to_owned()][..])
        );
    }
}
