//! Hands log lines to a thread that writes them, so that a stalled disk or a full pipe stops no other thread.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

/// Bytes of lines that may wait for one output: some ten thousand lines. Further lines are lost, and counted.
const WAITING_BYTES_MAX: usize = 4 << 20;

/// The lines that wait for one output.
#[derive(Default)]
pub(super) struct Queue {
    lines: Mutex<Lines>,
    queued: Condvar,
    written: Condvar,
}

#[derive(Default)]
struct Lines {
    waiting: Vec<Vec<u8>>,
    waiting_bytes: usize,
    /// Lines since the start that were queued, and those that were written.
    queued: u64,
    written: u64,
    /// Lines that found no room, and are not reported yet.
    lost: u64,
    /// A caller has waited in vain since the queue was last empty.
    is_stalled: bool,
    /// The last line was queued.
    is_ended: bool,
}

impl Queue {
    /// Starts a thread that passes each line to `write`, until the process ends.
    pub(super) fn start(mut write: impl FnMut(&[u8]) + Send + 'static) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self::default());
        let served = Arc::clone(&queue);
        std::thread::Builder::new().name("log-output".to_owned()).spawn(move || {
            loop {
                served.write_some(&mut write);
            }
        })?;
        Ok(queue)
    }

    /// Queues a line. Never blocks.
    pub(super) fn push(&self, line: &[u8]) {
        let mut lines = self.lines();
        if lines.waiting_bytes + line.len() > WAITING_BYTES_MAX {
            lines.lost += 1;
            return;
        }
        self.append(lines, line, false);
    }

    /// Queues the last line, even beyond the limit.
    pub(super) fn end_with(&self, line: &[u8]) {
        self.append(self.lines(), line, true);
    }

    fn append(&self, mut lines: MutexGuard<'_, Lines>, line: &[u8], is_last: bool) {
        if lines.is_ended {
            return;
        }
        lines.is_ended = is_last;
        lines.waiting.push(line.to_vec());
        lines.waiting_bytes += line.len();
        lines.queued += 1;
        let is_first = lines.waiting.len() == 1;
        drop(lines);
        if is_first {
            self.queued.notify_one();
        }
    }

    /// Waits until the lines so far are written, for at most this time.
    pub(super) fn flush(&self, limit: Duration) {
        let mut lines = self.lines();
        let queued = lines.queued;
        self.written.wait_while_for(&mut lines, |lines| lines.written < queued, limit);
        lines.is_stalled |= lines.written < queued;
    }

    /// Whether a flush has timed out, and the output has not caught up since.
    pub(super) fn is_stalled(&self) -> bool {
        self.lines().is_stalled
    }

    fn write_some(&self, write: &mut impl FnMut(&[u8])) {
        let mut lines = self.lines();
        self.queued.wait_while(&mut lines, |lines| lines.waiting.is_empty());
        let taken = std::mem::take(&mut lines.waiting);
        let lost = std::mem::take(&mut lines.lost);
        lines.waiting_bytes = 0;
        drop(lines);
        taken.iter().for_each(|line| write(line));
        if lost > 0 {
            tracing::warn!(
                lost,
                "lines of the log or the audit log were lost: an output was stalled"
            );
        }
        let mut lines = self.lines();
        lines.written += taken.len() as u64;
        if lines.waiting.is_empty() {
            lines.is_stalled = false;
        }
        self.written.notify_all();
    }

    fn lines(&self) -> MutexGuard<'_, Lines> {
        self.lines.lock()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;

    use super::*;

    #[test]
    fn a_stalled_output_blocks_no_caller_and_loses_only_the_excess() {
        let (output, written) = sync_channel(0);
        let queue = Queue::start(move |line| output.send(line[0]).unwrap()).unwrap();
        for number in 0..20 {
            queue.push(&vec![number; WAITING_BYTES_MAX / 4]);
        }
        queue.flush(Duration::from_millis(1));
        assert!(queue.is_stalled());
        let kept = queue.lines().queued;
        assert!((4..=8).contains(&kept), "{kept}");
        let numbers: Vec<u8> = (0..kept).map(|_| written.recv().unwrap()).collect();
        assert!(numbers.starts_with(&[0, 1, 2, 3]) && numbers.is_sorted(), "{numbers:?}");
        queue.flush(Duration::from_secs(600));
        assert!(!queue.is_stalled());
    }

    #[test]
    fn the_last_line_always_fits_and_stays_the_last() {
        let (output, written) = sync_channel(3);
        let queue = Queue::start(move |line| output.send(line[0]).unwrap()).unwrap();
        queue.push(&[1]);
        queue.end_with(&vec![2; WAITING_BYTES_MAX + 1]);
        queue.flush(Duration::from_secs(600));
        queue.push(&[3]);
        queue.flush(Duration::from_secs(600));
        assert_eq!(written.try_iter().collect::<Vec<_>>(), [1, 2]);
    }
}
