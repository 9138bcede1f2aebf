//! `options`: the flags that every command has.

use std::ffi::OsString;

use clap::{Args, Command};

use crate::command::{Invocation, RunLocally};
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::output::Outcome;

/// Show the options that every command has
#[derive(Args)]
#[command(after_help = "\
Examples:
  kvctl options")]
pub(crate) struct Options {
    #[arg(hide = true)]
    ignored: Vec<OsString>,
}

impl RunLocally for Options {
    fn run(self, _: Invocation) -> Result<Outcome, Failure> {
        let syntax = GlobalArgs::augment_args(Command::new("options")).disable_help_flag(true);
        let mut syntax = syntax.help_template("{all-args}\n");
        Ok(Outcome::printed(syntax.render_help().to_string()))
    }
}
