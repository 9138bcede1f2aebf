//! The contract between a command and the program.
//!
//! A command is a file with a type that derives [`Args`] and implements [`Run`]. One [`Entry`] in the table of its
//! [`Family`] gives it a name. The parser, `--help`, the completion of shells and `server/docs/kvctl.md` follow from
//! these tables. The name of a command that destroys something also belongs into `compat::abbreviations`.

pub(crate) mod number;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use bytes::Bytes;
use clap::{ArgMatches, Args};
use futures_util::future::LocalBoxFuture;

use crate::compat::name::Name;
use crate::failure::Failure;
use crate::global::{Global, GlobalArgs};
use crate::output::{Format, Outcome};

/// A command. The constants have no default, so a command that leaves a question open does not compile.
pub(crate) trait Run: Args + 'static {
    /// How much the command depends on the endpoints.
    const NEEDS: Needs;
    /// The behaviour with `--dry-run`, which replaces [`Run::run`].
    const DRY_RUN: DryRun<Self>;

    /// How much it depends on the endpoints with these arguments. Only a command that may work on files changes it.
    fn needs(&self, _called: Name) -> Needs {
        Self::NEEDS
    }

    /// Runs the command.
    async fn run(self, global: &Global) -> Result<Outcome, Failure>;
}

/// A command about kvctl itself, which runs before the global flags are resolved. It has no dry run.
pub(crate) trait RunLocally: Args {
    /// Runs the command.
    fn run(self, invocation: Invocation) -> Result<Outcome, Failure>;
}

/// How much a command depends on the endpoints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Needs {
    /// It works on files or backups. No setting for the connection is read, so none can make it ask or fail.
    Files,
    /// It can do without them, or reports by itself why they do not answer.
    Nothing,
    /// It is a single request, and ends at once if no endpoint will ever answer.
    Answer,
    /// It reports each endpoint, or prepares something that it must clean up, so it ends by itself.
    Endpoints,
}

/// The dry run of a command. It changes nothing.
pub(crate) enum DryRun<C> {
    /// There is none: the command only reads, or its changes cannot be foreseen.
    Refused,
    /// Completes the sentence "This would …". The function only reads, and shares no code with the command's writes.
    Would(for<'a> fn(&'a C, &'a Global) -> Pending<'a, String>),
    /// Has an output of its own.
    Own(fn(C, &Global) -> Pending<'_, Outcome>),
}

/// A part of a command that has not finished yet.
type Pending<'a, T> = LocalBoxFuture<'a, Result<T, Failure>>;

/// How the program was called, apart from the command's own arguments.
pub(crate) struct Invocation {
    pub(crate) called: Name,
    /// The global flags as they were typed.
    pub(crate) flags: GlobalArgs,
    /// Builds the parser of all commands.
    pub(crate) syntax: fn(Name) -> clap::Command,
}

/// The commands under one heading of `--help` and of the reference.
pub(crate) struct Family {
    /// Completes the heading "Commands for …".
    pub(crate) subject: &'static str,
    pub(crate) commands: &'static [Entry],
}

/// A command in the table of its family.
pub(crate) struct Entry {
    pub(crate) name: &'static str,
    /// Adds the command's flags and help texts.
    pub(crate) syntax: fn(clap::Command) -> clap::Command,
    /// Runs the command with its parsed arguments.
    pub(crate) start: fn(&ArgMatches, Invocation) -> Result<Outcome, Failure>,
}

impl Entry {
    pub(crate) const fn new<C: Run>(name: &'static str) -> Self {
        // Unit tests only parse command lines. Without this reference, their program has no code of the commands.
        let start =
            if cfg!(test) { |_: &_, _| unreachable!("tests start kvctl") } else { start::<C> };
        Self { name, syntax: C::augment_args, start }
    }

    pub(crate) const fn local<C: RunLocally>(name: &'static str) -> Self {
        Self { name, syntax: C::augment_args, start: start_locally::<C> }
    }
}

fn start<C: Run>(matches: &ArgMatches, invocation: Invocation) -> Result<Outcome, Failure> {
    let command = C::from_arg_matches(matches).map_err(|error| Failure::from_syntax(&error))?;
    let needs = command.needs(invocation.called);
    drive(
        invocation,
        needs,
        Box::new(|global| match global.dry_run {
            true => Box::pin(dry_run(command, global)),
            false => Box::pin(command.run(global)),
        }),
    )
}

async fn dry_run<C: Run>(command: C, global: &Global) -> Result<Outcome, Failure> {
    match C::DRY_RUN {
        DryRun::Refused => global.printer.allow(&[Format::Simple]).and(Err(no_dry_run())),
        DryRun::Would(change) => {
            global.printer.allow(&[Format::Simple])?;
            let change = change(&command, global).await?;
            Ok(Outcome::printed(format!("This would {change}\nNothing was changed (--dry-run).\n")))
        }
        DryRun::Own(run) => run(command, global).await,
    }
}

fn start_locally<C: RunLocally>(
    matches: &ArgMatches,
    invocation: Invocation,
) -> Result<Outcome, Failure> {
    if invocation.flags.dry_run {
        return Err(no_dry_run());
    }
    C::from_arg_matches(matches).map_err(|error| Failure::from_syntax(&error))?.run(invocation)
}

/// A command of any type, so that [`drive`] is compiled only once.
type Ready = Box<dyn FnOnce(&Global) -> Pending<'_, Outcome>>;

/// Resolves the global flags and runs the command. Meanwhile, explains why endpoints do not answer.
fn drive(invocation: Invocation, needs: Needs, command: Ready) -> Result<Outcome, Failure> {
    let Invocation { called, flags, .. } = invocation;
    let global = match needs {
        Needs::Files => Global::for_files(flags, called, variable)?,
        Needs::Nothing | Needs::Answer | Needs::Endpoints => {
            let context = flags.chosen_context(called, variable)?;
            Global::resolve(flags, called, variable, &context)?
        }
    };
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let global = if needs == Needs::Files { global } else { global.discovered().await? };
        let outcome = command(&global);
        match needs {
            Needs::Files | Needs::Nothing => outcome.await,
            Needs::Answer => global.explained(outcome).await,
            Needs::Endpoints => global.annotated(outcome).await,
        }
    })
}

/// The error for a command that has no dry run.
pub(crate) fn no_dry_run() -> Failure {
    Failure::bad_args(
        "this command has no --dry-run: it only reads, or it changes more than the cluster's data. Nothing was done",
    )
}

/// The value of an environment variable.
pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// The argument as bytes, because keys and values need not be valid text.
pub(crate) fn bytes_of(argument: &OsString) -> Bytes {
    argument.clone().into_vec().into()
}
