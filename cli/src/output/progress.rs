//! The progress of a long command, as a line on the terminal: what it does and for how long, or how much of a known
//! total it has done.
//!
//! Only people get the line, and only after two seconds. It disappears when the command ends.

use std::io::{self, IsTerminal as _, stderr};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use console::Term;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle, TermLike};
use parking_lot::Mutex;

use super::terminal;
use crate::compat::name::Name;

/// Commands that end within this time show nothing.
const QUIET: Duration = Duration::from_secs(2);
/// Pause between two updates of the line.
const TICK: Duration = Duration::from_millis(200);
/// Maximum number of updates per second, however often the command reports.
const HERTZ: u8 = 10;

/// The forms of the line: without a total, with one in bytes, and with one in anything else.
const OPEN: &str = "{msg}  {elapsed}";
const BYTES: &str = "{msg}  [{bar:30}] {percent} %  {decimal_bytes} of {decimal_total_bytes}  \
                     {decimal_bytes_per_sec}  {eta} left";
const ITEMS: &str =
    "{msg}  [{bar:30}] {percent} %  {human_pos} of {human_len}  {per_sec:0}  {eta} left";

/// The line that is on the terminal, or will be.
static CURRENT: Mutex<Option<ProgressBar>> = Mutex::new(None);

/// A line that says how far a command is. A command has one at a time.
pub(crate) struct Progress {
    bar: ProgressBar,
    waiting: Option<Waiting>,
}

/// A thread that shows the line later. A thread, because some commands work without a pause.
struct Waiting {
    end: Sender<()>,
    thread: JoinHandle<()>,
}

impl Progress {
    /// `what` completes the sentence "the command is …".
    pub(crate) fn new(called: Name, what: &str) -> Self {
        let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::hidden());
        bar.set_style(style(OPEN));
        let mut progress = Self { waiting: None, bar };
        progress.says(what);
        if called.is_etcds() || !stderr().is_terminal() {
            return progress;
        }
        *CURRENT.lock() = Some(progress.bar.clone());
        let (end, ended) = channel();
        let bar = progress.bar.clone();
        let thread = thread::spawn(move || {
            if ended.recv_timeout(QUIET) == Err(RecvTimeoutError::Timeout) {
                let terminal = Box::new(Terminal(Term::buffered_stderr()));
                bar.set_draw_target(ProgressDrawTarget::term_like_with_hz(terminal, HERTZ));
                bar.enable_steady_tick(TICK);
            }
        });
        progress.waiting = Some(Waiting { end, thread });
        progress
    }

    /// Replaces the text.
    pub(crate) fn says(&self, what: &str) {
        self.bar.set_message(terminal::key(what.as_bytes()));
    }

    /// Says how many of all bytes are done.
    pub(crate) fn bytes(&self, done: u64, all: u64) {
        self.reach(BYTES, done, all);
    }

    /// Says how many of all items are done.
    pub(crate) fn items(&self, done: u64, all: u64) {
        self.reach(ITEMS, done, all);
    }

    fn reach(&self, form: &str, done: u64, all: u64) {
        match self.bar.length() {
            Some(length) if length == all => {}
            known => {
                if known.is_none() {
                    self.bar.set_style(style(form));
                }
                self.bar.set_length(all);
            }
        }
        self.bar.set_position(done);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        let Some(Waiting { end, thread }) = self.waiting.take() else { return };
        drop(end);
        // The thread must not show the line after it was removed. It does not panic.
        let _ended = thread.join();
        self.bar.finish_and_clear();
        CURRENT.lock().take();
    }
}

/// The terminal, with the cursor at the beginning of the line. Indicatif leaves it at the right edge. There, the echo of
/// Ctrl-C would move it to the next line, and indicatif would clear that one.
#[derive(Debug)]
struct Terminal(Term);

impl TermLike for Terminal {
    fn width(&self) -> u16 {
        TermLike::width(&self.0)
    }

    fn height(&self) -> u16 {
        TermLike::height(&self.0)
    }

    fn move_cursor_up(&self, lines: usize) -> io::Result<()> {
        self.0.move_cursor_up(lines)
    }

    fn move_cursor_down(&self, lines: usize) -> io::Result<()> {
        self.0.move_cursor_down(lines)
    }

    fn move_cursor_right(&self, columns: usize) -> io::Result<()> {
        self.0.move_cursor_right(columns)
    }

    fn move_cursor_left(&self, columns: usize) -> io::Result<()> {
        self.0.move_cursor_left(columns)
    }

    fn write_line(&self, text: &str) -> io::Result<()> {
        self.0.write_line(text)
    }

    fn write_str(&self, text: &str) -> io::Result<()> {
        self.0.write_str(text)
    }

    fn clear_line(&self) -> io::Result<()> {
        self.0.clear_line()
    }

    fn flush(&self) -> io::Result<()> {
        self.0.write_str("\r")?;
        self.0.flush()
    }
}

/// Prints something while the line is not on the terminal.
pub(crate) fn aside<T>(print: impl FnOnce() -> T) -> T {
    let current = CURRENT.lock().clone();
    match current {
        Some(bar) => bar.suspend(print),
        None => print(),
    }
}

/// Prints one line on stderr.
pub(crate) fn note(line: &str) {
    let line = terminal::stderr(line) + "\n";
    // There is no other place to report that stderr is closed.
    let _closed = aside(|| io::Write::write_all(&mut stderr(), line.as_bytes()));
}

fn style(form: &str) -> ProgressStyle {
    let style = ProgressStyle::with_template(form);
    style.unwrap_or_else(|_wrong| ProgressStyle::default_bar()).progress_chars("#>-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_forms_are_valid() {
        for form in [OPEN, BYTES, ITEMS] {
            assert!(ProgressStyle::with_template(form).is_ok(), "{form}");
        }
    }

    #[test]
    fn a_total_that_appears_later_is_used() {
        let progress = Progress::new(Name::Kvctl, "saving a\x1bfile");
        assert_eq!(progress.bar.message(), "saving a\\x1bfile");
        assert_eq!(progress.bar.length(), None);
        progress.bytes(5, 10);
        progress.bytes(6, 12);
        assert_eq!((progress.bar.position(), progress.bar.length()), (6, Some(12)));
    }
}
