//! Logs in etcd's format: one JSON object per line, with `level`, `ts`, `caller` and `msg` before the event's own
//! fields. With `--log-format=console`, lines are easier to read.
//!
//! Each event is one line of bounded length, whatever text a client has put into it.
//!
//! Installs the process's only subscriber. No other file reads the wall clock.

mod outputs;
mod queue;
mod samples;

use std::borrow::Cow;
use std::fmt::{self, Write as _};
use std::io::{self, Write as _};
use std::panic::Location;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kvd_config::{LogConfig, LogFormat, LogLevel, LogOutput};
use thiserror::Error;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::{LevelFilter, Targets, dynamic_filter_fn, filter_fn};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;

use self::outputs::{Access, Outputs};
use self::samples::Samples;

/// The target of events for the audit log. They are in no other log.
pub const AUDIT: &str = "kvd::audit";

/// Libraries that log every step, for which a higher minimum level applies. For example, openraft writes a line for
/// every 64 entries that it replays at a start.
const QUIETED: [&str; 7] = ["openraft", "h2", "hyper", "tonic", "tower", "sled", "opentelemetry"];

/// Modules whose warnings repeat ours, or need no action. Many times a second they report a member that does not answer,
/// and they report each step of an election and each late answer. `tasks/news.rs` logs the first once, and the leader.
const REPEATING: [&str; 6] = [
    "openraft::proposer",
    "openraft::raft::responder",
    "openraft::core::heartbeat",
    "openraft::core::raft_core",
    "openraft::engine::handler::replication_handler",
    "openraft::replication",
];

/// The most bytes of a message or a field, before they are escaped. A longer text is cut. A backtrace fits.
const TEXT_BYTES_MAX: usize = 16 << 10;

static SAMPLES: Samples = Samples::new();

/// See [`mute_consensus`].
static IS_CONSENSUS_MUTED: AtomicBool = AtomicBool::new(false);

static INSTALLED: OnceLock<Installed> = OnceLock::new();

/// The logs of this process, for its end.
struct Installed {
    log: Outputs,
    audit: Option<Outputs>,
    format: LogFormat,
    has_stderr: bool,
}

/// Why logging cannot be set up.
#[derive(Debug, Error)]
pub enum InstallError {
    /// The process already has a subscriber.
    #[error("logging is set up already: {0}")]
    Installed(String),
    /// A log file cannot be written.
    #[error("cannot write the log file {0}: {1}")]
    File(PathBuf, io::Error),
    /// The thread of an output could not be started.
    #[error("cannot start a thread for the log: {0}")]
    Thread(io::Error),
}

/// Installs the subscriber of this process. Only programs call this, once at their start.
pub fn install(config: &LogConfig) -> Result<(), InstallError> {
    let (outputs, _not_restricted) = Outputs::open(&config.outputs, Access::ByUmask)?;
    let lines = tracing_subscriber::fmt::layer()
        .event_format(Lines { format: config.format })
        .with_writer(outputs.clone());
    let sampled = dynamic_filter_fn(|metadata, _context| {
        metadata.is_span()
            || (is_logged(metadata.target()) && SAMPLES.lets_pass(metadata, now().as_secs()))
    });
    let (audit, audited, restricted) = match &config.audit {
        Some(audit) => {
            let (outputs, restricted) =
                Outputs::open(std::slice::from_ref(&audit.output), Access::Private)?;
            (Some(outputs), audit.writes, restricted)
        }
        None => (None, false, Ok(())),
    };
    INSTALLED.get_or_init(|| Installed {
        log: outputs,
        audit: audit.clone(),
        format: config.format,
        has_stderr: config.outputs.contains(&LogOutput::Stderr),
    });
    let audit_level = match (&audit, audited) {
        (None, _) => LevelFilter::OFF,
        (Some(_), false) => LevelFilter::INFO,
        (Some(_), true) => LevelFilter::DEBUG,
    };
    let audit = audit.map(|outputs| {
        let lines = tracing_subscriber::fmt::layer()
            .event_format(Lines { format: LogFormat::Json })
            .with_writer(outputs);
        lines.with_filter(filter_fn(|metadata| metadata.target() == AUDIT))
    });
    let installed = tracing_subscriber::registry()
        .with(filter(config.level).with_target(AUDIT, audit_level))
        .with(lines.with_filter(sampled))
        .with(audit)
        .try_init();
    if let Err(error) = restricted {
        // No reason to stay down: some file systems have no modes, and the file may belong to another user.
        tracing::warn!(%error, "cannot make the audit log private: check who can read its files");
    }
    installed.map_err(|error| InstallError::Installed(error.to_string()))
}

/// Waits until the lines so far are written. Programs call this before they end.
pub fn flush() {
    if let Some(Installed { log, audit, .. }) = INSTALLED.get() {
        std::iter::once(log).chain(audit).for_each(Outputs::finish);
    }
}

/// Logs why the process ends, at the level `fatal`, and waits until that is written. Start scripts look for this line.
///
/// It is the last line of every output, and of standard error. If no log is installed, it is JSON.
#[track_caller]
pub fn fatal(reason: &str) {
    let (installed, place) = (INSTALLED.get(), Location::caller());
    let line = Line {
        level: "fatal",
        caller: caller(place.file(), place.line()),
        fields: Fields { message: cut(reason, TEXT_BYTES_MAX).into_owned(), fields: Vec::new() },
    };
    let line = line.text(installed.map_or(LogFormat::Json, |it| it.format)) + "\n";
    if let Some(installed) = installed {
        installed.log.end_with(line.as_bytes());
        flush();
    }
    if !installed.is_some_and(|it| it.has_stderr) {
        let _nowhere_to_report = io::stderr().write_all(line.as_bytes());
    }
}

/// Drops all further events of openraft. Call it before consensus is stopped on purpose: openraft logs an error for each
/// call and each of its own tasks that the stop interrupts.
pub fn mute_consensus() {
    IS_CONSENSUS_MUTED.store(true, Ordering::Relaxed);
}

fn is_logged(target: &str) -> bool {
    let is_muted = IS_CONSENSUS_MUTED.load(Ordering::Relaxed) && target.starts_with("openraft");
    target != AUDIT && !is_muted
}

/// The beginning of a text; `…` marks a cut.
#[must_use]
pub fn cut(text: &str, bytes_max: usize) -> Cow<'_, str> {
    match text.len() > bytes_max {
        true => format!("{}…", &text[..text.floor_char_boundary(bytes_max)]).into(),
        false => text.into(),
    }
}

/// Replaces characters that end a line, control a terminal or reorder text with JSON's `\uNNNN`.
#[must_use]
pub fn printable(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        if matches!(character, ' '..='~') || character.escape_debug().len() == 1 {
            shown.push(character);
        } else {
            for unit in character.encode_utf16(&mut [0; 2]) {
                let _always = write!(shown, "\\u{unit:04x}");
            }
        }
    }
    shown
}

fn filter(level: LogLevel) -> Targets {
    let (ours, theirs) = match level {
        LogLevel::Debug => (LevelFilter::DEBUG, LevelFilter::INFO),
        LogLevel::Info => (LevelFilter::INFO, LevelFilter::WARN),
        LogLevel::Warn => (LevelFilter::WARN, LevelFilter::WARN),
        LogLevel::Error => (LevelFilter::ERROR, LevelFilter::ERROR),
    };
    let repeated = if level == LogLevel::Debug { LevelFilter::INFO } else { LevelFilter::ERROR };
    let quieted = QUIETED.iter().map(|library| (*library, theirs));
    let repeating = REPEATING.iter().map(|part| (*part, repeated));
    Targets::new().with_default(ours).with_targets(quieted.chain(repeating))
}

/// Formats events as lines.
struct Lines {
    format: LogFormat,
}

impl<S, N> FormatEvent<S, N> for Lines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        _context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut fields = Fields::default();
        event.record(&mut fields);
        let metadata = event.metadata();
        let caller = caller(metadata.file().unwrap_or("unknown"), metadata.line().unwrap_or(0));
        let line = Line { level: level(metadata.level()), caller, fields };
        writeln!(writer, "{}", line.text(self.format))
    }
}

/// An event's message, and its fields with their values as JSON.
#[derive(Debug, Default)]
struct Fields {
    message: String,
    fields: Vec<(&'static str, String)>,
}

impl Fields {
    fn add(&mut self, field: &Field, json: String) {
        self.fields.push((field.name(), json));
    }

    fn add_text(&mut self, field: &Field, text: &str) {
        let text = cut(text, TEXT_BYTES_MAX);
        if field.name() == "message" {
            self.message = text.into_owned();
        } else {
            self.add(field, quoted(&text));
        }
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.add_text(field, &format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add_text(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, value.to_string());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, value.to_string());
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, value.to_string());
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        // JSON has no infinities.
        let number = if value.is_finite() { value.to_string() } else { quoted(&value.to_string()) };
        self.add(field, number);
    }
}

/// The content of one line.
struct Line {
    level: &'static str,
    caller: String,
    fields: Fields,
}

impl Line {
    fn text(&self, format: LogFormat) -> String {
        match format {
            LogFormat::Json => self.json(&timestamp(now())),
            LogFormat::Console => self.console(&timestamp(now())),
        }
    }

    fn json(&self, time: &str) -> String {
        let Fields { message, fields } = &self.fields;
        let mut line = format!(
            "{{\"level\":\"{}\",\"ts\":\"{time}\",\"caller\":{},\"msg\":{}",
            self.level,
            quoted(&self.caller),
            quoted(message),
        );
        for (name, json) in fields {
            // Writing to a String cannot fail.
            let _always = write!(line, ",{}:{json}", quoted(name));
        }
        line.push('}');
        line
    }

    fn console(&self, time: &str) -> String {
        let Fields { message, fields } = &self.fields;
        let mut line = format!("{time}\t{}\t{}\t{}", self.level, self.caller, printable(message));
        let pairs: Vec<String> =
            fields.iter().map(|(name, json)| format!("{}: {json}", quoted(name))).collect();
        if !pairs.is_empty() {
            let _always = write!(line, "\t{{{}}}", pairs.join(", "));
        }
        line
    }
}

/// The text as a JSON string.
fn quoted(text: &str) -> String {
    printable(&serde_json::Value::from(text).to_string())
}

fn level(level: &Level) -> &'static str {
    match *level {
        Level::ERROR => "error",
        Level::WARN => "warn",
        Level::INFO => "info",
        Level::DEBUG | Level::TRACE => "debug",
    }
}

/// The source location as `folder/file.rs:line`.
fn caller(path: &str, line: u32) -> String {
    let from = path.rmatch_indices('/').nth(1).map_or(0, |(slash, _)| slash + 1);
    format!("{}:{line}", path.get(from..).unwrap_or(path))
}

/// Formats a time since 1970 as `2006-01-02T15:04:05.000000Z`.
fn timestamp(at: Duration) -> String {
    let seconds = at.as_secs();
    let (year, month, day) = civil_date(seconds / 86_400);
    let of_day = seconds % 86_400;
    format!(
        "{year:04}-{month:02}-{day:02}T{:02}:{:02}:{:02}.{:06}Z",
        of_day / 3600,
        of_day / 60 % 60,
        of_day % 60,
        at.subsec_micros(),
    )
}

/// Converts days since 1970-01-01 to year, month and day of the Gregorian calendar.
fn civil_date(days: u64) -> (u64, u64, u64) {
    // Counts from 0000-03-01, so that a leap day is the last day of its year. 400 years have 146,097 days.
    let days = days + 719_468;
    let era = days / 146_097;
    let of_era = days % 146_097;
    let year_of_era = (of_era - of_era / 1460 + of_era / 36_524 - of_era / 146_096) / 365;
    let of_year = of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month_from_march = (5 * of_year + 2) / 153;
    let day = of_year - (153 * month_from_march + 2) / 5 + 1;
    let month = if month_from_march < 10 { month_from_march + 3 } else { month_from_march - 9 };
    (400 * era + year_of_era + u64::from(month <= 2), month, day)
}

#[expect(clippy::disallowed_methods, reason = "log lines state the wall clock")]
fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::*;

    #[test]
    fn days_have_dates() {
        assert_eq!(civil_date(0), (1970, 1, 1));
        assert_eq!(civil_date(11_016), (2000, 2, 29));
        assert_eq!(civil_date(11_017), (2000, 3, 1));
        assert_eq!(civil_date(20_453), (2025, 12, 31));
        assert_eq!(civil_date(20_454), (2026, 1, 1));
        let at = Duration::new(1_700_000_000, 1_234_000);
        assert_eq!(timestamp(at), "2023-11-14T22:13:20.001234Z");
    }

    #[derive(Clone, Default)]
    struct Written(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Written {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn logged(format: LogFormat, level: LogLevel) -> String {
        captured(format, level, || {
            tracing::info!(term = 7_u64, name = "a\"b", ready = true, "ready \"now\"");
            tracing::info!(target: "openraft::engine", "replayed");
            tracing::debug!("detail");
        })
    }

    fn captured(format: LogFormat, level: LogLevel, log: impl FnOnce()) -> String {
        let written = Written::default();
        let sink = written.clone();
        let lines = tracing_subscriber::fmt::layer()
            .event_format(Lines { format })
            .with_writer(move || sink.clone());
        let subscriber = tracing_subscriber::registry().with(filter(level)).with(lines);
        tracing::subscriber::with_default(subscriber, log);
        let bytes = written.0.lock().clone();
        String::from_utf8(bytes).unwrap()
    }

    /// Every line is a JSON object with its keys in etcd's order.
    #[test]
    fn lines_are_etcds_json() {
        let written = logged(LogFormat::Json, LogLevel::Info);
        assert_eq!(written.lines().count(), 1, "{written}");
        let line: serde_json::Value = serde_json::from_str(&written).unwrap();
        assert_eq!(line["level"], "info");
        assert_eq!(line["msg"], "ready \"now\"");
        assert_eq!((&line["term"], &line["ready"]), (&7.into(), &true.into()));
        assert_eq!(line["name"], "a\"b");
        assert!(line["caller"].as_str().unwrap().starts_with("logs/mod.rs:"));
        let places: Vec<_> = ["level", "ts", "caller", "msg", "term", "name", "ready"]
            .iter()
            .map(|key| written.find(&format!("\"{key}\":")).unwrap())
            .collect();
        assert!(places.is_sorted(), "{written}");
    }

    #[test]
    fn an_event_is_one_printable_line_of_bounded_length() {
        let text = "a\n\t\r\x1b[2J\x7f\u{85}\u{2028}\u{202e}\u{e0001}\",\"level\":\"é";
        let long = "é".repeat(TEXT_BYTES_MAX);
        for format in [LogFormat::Console, LogFormat::Json] {
            let written = captured(format, LogLevel::Info, || tracing::info!(text, long, "{text}"));
            let raw = written.chars().filter(|it| !matches!(it, ' '..='~' | 'é'));
            let expected = if format == LogFormat::Json { "…\n" } else { "\t\t\t\t…\n" };
            assert_eq!(raw.collect::<String>(), expected);
            assert!(written.len() < TEXT_BYTES_MAX + 1000, "{} bytes", written.len());
            if format == LogFormat::Json {
                let line: serde_json::Value = serde_json::from_str(&written).unwrap();
                assert_eq!([&line["level"], &line["msg"], &line["text"]], ["info", text, text]);
            }
        }
    }

    #[test]
    fn a_late_answer_of_a_removed_member_is_no_warning() {
        let log = || tracing::warn!(target: "openraft::proposer::leader", "a delayed message");
        assert_eq!(captured(LogFormat::Json, LogLevel::Info, log), "");
        assert_ne!(captured(LogFormat::Json, LogLevel::Debug, log), "");
    }

    #[test]
    fn lines_for_people_and_levels() {
        let written = logged(LogFormat::Console, LogLevel::Debug);
        assert_eq!(written.lines().count(), 3, "{written}");
        assert!(written.contains("\tinfo\t") && written.contains("{\"term\": 7, "), "{written}");
        assert_eq!(logged(LogFormat::Json, LogLevel::Warn), "");
    }
}
