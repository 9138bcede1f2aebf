//! The `kvd` program: reads the command line, and runs one member until told to stop, or one of the tools.
//!
//! It is a package of its own, so that the services and the tools compile side by side.

use std::ffi::OsString;
use std::io::{IsTerminal as _, stderr};
use std::process::ExitCode;

use kvd::Ending;
use kvd_config::{Config, Invocation};
use kvd_net::shutdown::{Shutdown, stop_on_signals};

#[global_allocator]
static ALLOCATOR: kvd_allocator::Allocator = kvd_allocator::Allocator;

fn main() -> ExitCode {
    // Arguments that are not UTF-8 match no flag, and the error message shows them.
    let text = |given: OsString| given.to_string_lossy().into_owned();
    let mut words = std::env::args_os().map(text);
    let program = words.next().unwrap_or_default();
    let args: Vec<String> = words.collect();
    if let Some(code) = kvd_tools::run(&args) {
        kvd_telemetry::logs::flush();
        return code;
    }
    let environment = std::env::vars_os().map(|(name, value)| (text(name), text(value)));
    match kvd_config::parse(&program, &args, environment, |path| std::fs::read(path)) {
        Ok(Invocation::Print(text)) => say(&text, ExitCode::SUCCESS),
        Ok(Invocation::Serve(config)) => serve(*config),
        Err(error) if stderr().is_terminal() => complain(&error.report(), error.exit_code()),
        Err(error) => fail(error.report().trim_end(), error.exit_code()),
    }
}

fn serve(mut config: Config) -> ExitCode {
    let is_recovering = kvd::process::resume_recovery(&mut config);
    if let Err(error) = kvd_telemetry::logs::install(&config.log) {
        return fail(&error.to_string(), 1);
    }
    kvd_net::listen::raise_descriptors();
    kvd::process::abort_on_panic();
    for warning in &config.warnings {
        tracing::warn!(subject = warning.subject, "{}", warning.message);
    }
    if config.lock_memory
        && let Err(error) = kvd::process::lock_memory()
    {
        return fail(&format!("cannot lock memory: {error}"), 1);
    }
    let shutdown = Shutdown::new();
    let told_to_stop = shutdown.clone();
    let served = stop_on_signals(shutdown.clone())
        .map_err(Into::into)
        .and_then(|()| kvd::run(config, shutdown));
    let ending = match served {
        Ok(ending) => ending,
        // The quorum may have returned meanwhile, and the member must then go on as before.
        Err(error) if is_recovering && !told_to_stop.is_begun() => {
            tracing::warn!(error = format!("{error:#}"), "the member restarts with its own flags");
            Ending::Rebuild
        }
        Err(error) => return fail(&format!("{error:#}"), 1),
    };
    kvd_telemetry::logs::flush();
    match ending {
        // As in etcd, a removed member exits with code 0, because a restart would be useless.
        Ending::Stopped | Ending::Removed => ExitCode::SUCCESS,
        Ending::Rebuild | Ending::Recover(_) => {
            let error = kvd::process::start_again(ending);
            fail(&format!("the process could not start itself again: {error}"), 1)
        }
    }
}

/// Ends the log with the reason.
#[track_caller]
fn fail(reason: &str, code: u8) -> ExitCode {
    kvd_telemetry::logs::fatal(reason);
    ExitCode::from(code)
}

#[expect(clippy::print_stdout, reason = "what was asked for is the program's output")]
fn say(text: &str, code: ExitCode) -> ExitCode {
    print!("{text}");
    code
}

#[expect(clippy::print_stderr, reason = "a person who mistyped a flag reads plain text")]
fn complain(text: &str, code: u8) -> ExitCode {
    eprint!("{text}");
    ExitCode::from(code)
}
