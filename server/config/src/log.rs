//! Log level, format, outputs and rotation.

use std::path::PathBuf;

use serde_json::{Map, Value};

use super::ConfigError;
use super::args::Given;

/// Log level, format and outputs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    /// The lowest severity that is logged.
    pub level: LogLevel,
    /// Format of the lines.
    pub format: LogFormat,
    /// The outputs. Each line goes to all of them.
    pub outputs: Vec<LogOutput>,
    /// The audit log, if there is one.
    pub audit: Option<AuditConfig>,
}

/// The audit log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditConfig {
    /// Its file.
    pub output: LogOutput,
    /// Whether it has all writes, too.
    pub writes: bool,
}

/// Severities of etcd's logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogLevel {
    /// Per request.
    Debug,
    /// Changes of state.
    Info,
    /// Unexpected, but the member handled it.
    Warn,
    /// An operator must act. `panic` and `fatal` are logged at this level too.
    Error,
}

/// Format of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// One JSON object per line.
    Json,
    /// For people.
    Console,
}

/// An output for log lines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogOutput {
    /// Standard error.
    Stderr,
    /// Standard output.
    Stdout,
    /// A file, to which lines are appended.
    File(PathBuf, Option<Rotation>),
}

/// When the log file is rotated, and which rotated files are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rotation {
    /// Maximum size of a file in bytes.
    pub bytes_max: u64,
    /// Days for which a rotated file is kept; 0 for ever.
    pub days_max: u64,
    /// Number of rotated files that are kept; 0 for all.
    pub files_max: usize,
    /// Whether rotated files are compressed.
    pub compress: bool,
}

/// For the audit log, if nothing else is configured: a gigabyte at most.
const AUDIT_ROTATION: Rotation =
    Rotation { bytes_max: 100 << 20, days_max: 0, files_max: 9, compress: false };

/// Reads the log flags.
pub(super) fn read(
    given: &Given,
    without_effect: &mut Vec<String>,
) -> Result<LogConfig, ConfigError> {
    match given.text("logger") {
        "zap" => {}
        other => return Err(invalid(format!("unknown logger option {other:?}"))),
    }
    let level = match given.text("log-level").to_ascii_lowercase().as_str() {
        "debug" => LogLevel::Debug,
        "" | "info" => LogLevel::Info,
        "warn" | "warning" => LogLevel::Warn,
        "error" | "dpanic" | "panic" | "fatal" => LogLevel::Error,
        other => return Err(invalid(format!("--log-level: unknown level {other:?}"))),
    };
    let format = match given.text("log-format") {
        "" | "json" => LogFormat::Json,
        "console" => LogFormat::Console,
        other => return Err(invalid(format!("unknown log-format {other:?} supplied"))),
    };
    let rotation = given.bool("enable-log-rotation").then(|| rotation(given, without_effect));
    let rotation = rotation.transpose()?;
    let mut outputs = Vec::new();
    for output in given.text("log-outputs").split(',').map(str::trim) {
        let output = match output {
            "default" | "stderr" => LogOutput::Stderr,
            "stdout" => LogOutput::Stdout,
            // systemd sends a service's standard error to the journal.
            "systemd/journal" => LogOutput::Stderr,
            "" => return Err(invalid("--log-outputs: an output has no name".to_owned())),
            path => LogOutput::File(PathBuf::from(path), rotation),
        };
        if !outputs.contains(&output) {
            outputs.push(output);
        }
    }
    let files = outputs.iter().filter(|output| matches!(output, LogOutput::File(..))).count();
    if rotation.is_some() && files != 1 {
        return Err(invalid(
            "log rotation requires a single file path in --log-outputs".to_owned(),
        ));
    }
    Ok(LogConfig { level, format, outputs, audit: audit(given, rotation)? })
}

fn audit(given: &Given, rotation: Option<Rotation>) -> Result<Option<AuditConfig>, ConfigError> {
    let writes = match given.text("audit-level") {
        "change" => false,
        "write" => true,
        other => {
            return Err(invalid(format!("--audit-level is `change` or `write`, not {other:?}")));
        }
    };
    let rotation = rotation.unwrap_or(AUDIT_ROTATION);
    let file = Some(given.text("audit-log")).filter(|path| !path.is_empty());
    let output = file.map(|path| LogOutput::File(PathBuf::from(path), Some(rotation)));
    Ok(output.map(|output| AuditConfig { output, writes }))
}

/// Reads `--log-rotation-config-json`. As in etcd, keys match in any case, and unknown ones are ignored.
fn rotation(given: &Given, without_effect: &mut Vec<String>) -> Result<Rotation, ConfigError> {
    const FLAG: &str = "log-rotation-config-json";
    let improper = |what: &str| invalid(format!("improper log rotation configuration: {what}"));
    let values: Map<String, Value> = serde_json::from_str(given.text(FLAG))
        .map_err(|_error| improper("it must be a JSON object, as in etcd's help"))?;
    let value = |key: &str| {
        let named = values.iter().find(|(name, _)| name.eq_ignore_ascii_case(key));
        named.map(|(_, value)| value).filter(|value| !value.is_null())
    };
    let number = |key: &str, default: u64| match value(key).map(Value::as_u64) {
        Some(None) => Err(improper(&format!("{key} must be a number that is not negative"))),
        Some(Some(number)) => Ok(number),
        None => Ok(default),
    };
    let flag = |key: &str| match value(key).map(Value::as_bool) {
        Some(None) => Err(improper(&format!("{key} must be true or false"))),
        Some(Some(flag)) => Ok(flag),
        None => Ok(false),
    };
    if flag("localtime")? {
        without_effect
            .push(format!("--{FLAG}: localtime: full files are named by the time in UTC"));
    }
    // As in etcd, 0 means the default of 100 MB.
    let megabytes = Some(number("maxsize", 0)?).filter(|size| *size > 0).unwrap_or(100);
    Ok(Rotation {
        bytes_max: megabytes.saturating_mul(1 << 20),
        days_max: number("maxage", 0)?,
        files_max: usize::try_from(number("maxbackups", 0)?).unwrap_or(usize::MAX),
        compress: flag("compress")?,
    })
}

fn invalid(message: String) -> ConfigError {
    ConfigError::Invalid(message)
}
