//! Records a run by one clock: requests for kvd-check and the charts, and operations for `history.edn`.
//!
//! An *operation* is what Jepsen's checkers judge, such as an append to a list. It takes one or more *requests*.

use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::path::Path;
use std::time::Instant;

use anyhow::Context as _;
use kvd_check::{
    Caller, Checker, FinalRead, KeyValue, Limits, Nanos, Outcome, RangeRequest, Reply, Request,
    Revision, Violation,
};
use parking_lot::{Mutex, MutexGuard};

use crate::report::{Ending, Series};
use crate::settings::FAULT_TIME_MAX;
use crate::tally::Tally;

/// Revisions that the checker keeps. Watches and restores go back less far.
const REVISIONS_KEPT: usize = 20_000;

/// Everything that is recorded of one run.
pub(crate) struct Recorder {
    begun: Instant,
    inner: Mutex<Recorded>,
}

/// The records. Only one caller has them at a time, so their times never go back.
pub(crate) struct Recorded {
    /// The time at which the caller got them.
    pub(crate) now: Nanos,
    pub(crate) checker: Checker,
    /// The first revision whose events the checker knows.
    pub(crate) first: Revision,
    pub(crate) series: Series,
    pub(crate) tally: Tally,
    history: BufWriter<File>,
    index: u64,
    /// The first error in writing the history.
    written: io::Result<()>,
}

/// One line of the history. `process` and `value` are EDN.
pub(crate) struct Line<'a> {
    pub(crate) kind: &'static str,
    pub(crate) process: &'a str,
    pub(crate) function: &'a str,
    pub(crate) value: &'a str,
    pub(crate) node: Option<usize>,
    pub(crate) error: Option<&'a str>,
}

impl Recorder {
    /// Starts the clock, and writes the history to this file.
    pub(crate) fn create(history: &Path, interval: Nanos) -> anyhow::Result<Self> {
        let file = File::create(history).with_context(|| history.display().to_string())?;
        let inner = Recorded {
            now: 0,
            checker: Checker::new(limits()),
            first: 1,
            series: Series::default(),
            tally: Tally::new(interval),
            history: BufWriter::new(file),
            index: 0,
            written: Ok(()),
        };
        Ok(Self { begun: Instant::now(), inner: Mutex::new(inner) })
    }

    /// Calls `record` with the records.
    pub(crate) fn with<T>(&self, record: impl FnOnce(&mut Recorded) -> T) -> T {
        let mut inner: MutexGuard<'_, _> = self.inner.lock();
        inner.now = u64::try_from(self.begun.elapsed().as_nanos()).unwrap_or(u64::MAX);
        record(&mut inner)
    }

    /// Whether going on would only bury a violation, or lose records.
    pub(crate) fn has_failed(&self) -> bool {
        self.with(|it| it.checker.violation().is_some() || it.written.is_err())
    }
}

impl Recorded {
    /// Appends a line to the history.
    pub(crate) fn write(&mut self, line: &Line<'_>) {
        let Line { kind, process, function, value, node, error } = line;
        let (index, now) = (self.index, self.now);
        let mut text = format!(
            "{{:index {index}, :time {now}, :type :{kind}, :process {process}, :f :{function}, :value {value}"
        );
        text.extend(node.map(|node| format!(", :node \"m{node}\"")));
        text.extend(error.map(|error| format!(", :error {}", string(error))));
        self.index += 1;
        if self.written.is_ok() {
            self.written = writeln!(self.history, "{text}}}");
        }
    }

    /// A request has ended now.
    pub(crate) fn count(&mut self, begun: Nanos, ending: Ending, wrote: bool) {
        self.series.record(begun, self.now, ending);
        self.tally.record(begun, self.now, ending, wrote);
    }

    /// Frees what the checker keeps for requests that can no longer take effect.
    pub(crate) fn forget(&mut self) {
        let kept = u64::try_from((FAULT_TIME_MAX * 5).as_nanos()).unwrap_or(u64::MAX);
        self.checker.forget_before(self.now.saturating_sub(kept));
    }

    /// Judges what a copy of the store replied as a read of the cluster at this revision.
    pub(crate) fn judge_copy(&mut self, read: RangeRequest, revision: Revision, reply: Reply) {
        let read = Request::Range(RangeRequest { revision, serializable: true, ..read });
        let op = self.checker.begin(self.now, Caller { client: 0, member: 0 }, read);
        self.checker.end(self.now, op, Outcome::Answered { revision, reply });
    }

    /// The cluster goes on with these keys at this revision. A violation that was found before stays.
    pub(crate) fn resume(&mut self, revision: Revision, kvs: Vec<KeyValue>) {
        if self.checker.violation().is_none() {
            (self.checker, self.first) = (Checker::resuming(limits(), revision, kvs), revision + 1);
        }
    }

    /// Completes the history's file.
    pub(crate) fn flush(&mut self) -> anyhow::Result<()> {
        let written = std::mem::replace(&mut self.written, Ok(()));
        written.and_then(|()| self.history.flush()).context("writing history.edn")
    }

    /// kvd-check's verdict on all requests, given the last state of each member.
    pub(crate) fn finish(&mut self, finals: &[FinalRead]) -> Result<kvd_check::Summary, Violation> {
        std::mem::replace(&mut self.checker, Checker::new(limits())).finish(self.now, finals)
    }
}

fn limits() -> Limits {
    // The search runs afterwards on the whole history, so it does not delay the clients.
    Limits { revisions_kept: REVISIONS_KEPT, window_operations: 0, ..Limits::usual() }
}

/// A text as an EDN string on one line.
pub(crate) fn string(text: &str) -> String {
    let mut string = String::from('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => write!(string, "\\{c}").expect("a string has room"),
            '\n' => string.push_str("\\n"),
            c if c.is_control() => string.push(' '),
            c => string.push(c),
        }
    }
    string + "\""
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_text_stays_one_string() {
        assert_eq!(super::string("a\"}\\\n\u{1b}é"), r#""a\"}\\\n é""#);
    }
}
