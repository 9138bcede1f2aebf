//! The `kvd` program: reads the command line, and runs one member until told to stop.

use std::ffi::OsString;
use std::process::ExitCode;

use kvd::Ending;
use kvd_config::{Config, Invocation};
use kvd_member::shutdown::Shutdown;

/// Returns memory to the system that the C library's allocator would keep because of fragmentation by long-lived keys.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The subcommands that do not run a single member.
const PROGRAMS: [&str; 5] = ["dev", "demo", "gateway", "grpc-proxy", "vip"];

fn main() -> ExitCode {
    // Arguments that are not UTF-8 match no flag, and the error message shows them.
    let text = |given: OsString| given.to_string_lossy().into_owned();
    let mut words = std::env::args_os().map(text);
    let program = words.next().unwrap_or_default();
    let mut args: Vec<String> = words.collect();
    let environment = std::env::vars_os().map(|(name, value)| (text(name), text(value)));
    let asks = |words: &[&str]| args.get(1).is_some_and(|word| words.contains(&word.as_str()));
    let is_program = args.first().is_some_and(|word| PROGRAMS.contains(&word.as_str()));
    if is_program && asks(&["version", "--version", "-V"]) {
        return say(&kvd_config::version(), ExitCode::SUCCESS);
    }
    if is_program && asks(&["help"]) {
        args[1] = "--help".to_owned();
    }
    match args.first().map(String::as_str) {
        Some("dev") => return kvd::programs::dev::run(&args[1..]),
        Some("demo") => return kvd::programs::demo::run(&args[1..]),
        Some("gateway" | "grpc-proxy") => return kvd::programs::proxy::run(&args),
        Some("vip") => return kvd::programs::vip::run(&args[1..]),
        _ => {}
    }
    match kvd_config::parse(&program, &args, environment, |path| std::fs::read(path)) {
        Ok(Invocation::Print(text)) => say(&text, ExitCode::SUCCESS),
        Ok(Invocation::Serve(config)) => serve(*config),
        Err(error) => complain(&error.report(), error.exit_code()),
    }
}

fn serve(config: Config) -> ExitCode {
    if let Err(error) = kvd_telemetry::logs::install(&config.log) {
        return complain(&format!("{error}\n"), 1);
    }
    kvd::process::raise_descriptors();
    kvd::process::abort_on_panic();
    for warning in &config.warnings {
        tracing::warn!(subject = warning.subject, "{}", warning.message);
    }
    if config.lock_memory
        && let Err(error) = kvd::process::lock_memory()
    {
        return complain(&format!("kvd: cannot lock memory: {error}\n"), 1);
    }
    let shutdown = Shutdown::new();
    let served = kvd::process::stop_on_signals(shutdown.clone())
        .map_err(Into::into)
        .and_then(|()| kvd::run(config, shutdown));
    match served {
        // As in etcd, a removed member exits with code 0, because a restart would be useless.
        Ok(Ending::Stopped | Ending::Removed) => ExitCode::SUCCESS,
        Ok(Ending::Rebuild) => {
            let error = kvd::process::start_again();
            complain(&format!("kvd: the process could not start itself again: {error}\n"), 1)
        }
        // It may hold names that other members have sent.
        Err(error) => {
            complain(&(kvd_telemetry::logs::printable(&format!("kvd: {error:#}")) + "\n"), 1)
        }
    }
}

#[expect(clippy::print_stdout, reason = "what was asked for is the program's output")]
fn say(text: &str, code: ExitCode) -> ExitCode {
    print!("{text}");
    code
}

#[expect(clippy::print_stderr, reason = "the one line that says why the program ends")]
fn complain(text: &str, code: u8) -> ExitCode {
    eprint!("{text}");
    ExitCode::from(code)
}
