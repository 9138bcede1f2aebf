//! The members' own log, with simulated time: it explains a failing seed, and two runs of a seed must have the same.

use std::fmt;
use std::io::{self, Write};

use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

/// Default log levels, in the syntax of `KVD_LOG`.
const LEVELS: &str = "warn,kvd=debug,kvd_sim=debug,turmoil=info,openraft=info";

/// Milliseconds since the beginning of the simulation.
struct SimulatedTime;

impl FormatTime for SimulatedTime {
    fn format_time(&self, writer: &mut Writer<'_>) -> fmt::Result {
        let elapsed = turmoil::sim_elapsed().unwrap_or_default();
        write!(writer, "{:>9.3}", elapsed.as_secs_f64() * 1e3)
    }
}

/// Writes the log of all members to stderr; `KVD_LOG` sets levels as for a member.
pub fn to_stderr() {
    let levels = std::env::var("KVD_LOG").unwrap_or_else(|_unset| LEVELS.to_owned());
    let levels: Targets = levels.parse().expect("KVD_LOG has levels, such as warn,kvd=debug");
    let lines = tracing_subscriber::fmt::layer().with_timer(SimulatedTime).with_ansi(false);
    tracing_subscriber::registry().with(lines.with_writer(io::stderr)).with(levels).init();
}

/// Prints a line to stdout.
pub fn print(line: &str) {
    // If stdout is closed, there is no reader to tell.
    let _closed = writeln!(io::stdout(), "{line}");
}
