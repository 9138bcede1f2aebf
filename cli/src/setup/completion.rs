//! `completion`: scripts with which shells complete commands and flags.

use std::ffi::OsString;

use clap::{Args, Command};
use clap_complete::{Shell, generate};

use crate::command::{Invocation, RunLocally};
use crate::failure::Failure;
use crate::output::Outcome;

/// Print a script with which a shell completes commands and flags
///
/// The script is for the name by which the program was called: kvctl, etcdctl or etcdutl.
#[derive(Args)]
#[command(after_help = "\
Examples:
  source <(kvctl completion bash)
  mkdir -p ~/.config/fish/completions
  kvctl completion fish > ~/.config/fish/completions/kvctl.fish")]
pub(crate) struct Completion {
    /// bash, zsh, fish or powershell
    #[arg(value_name = "SHELL")]
    arguments: Vec<OsString>,
    /// Leave out the descriptions of commands and flags
    #[arg(long)]
    no_descriptions: bool,
}

impl RunLocally for Completion {
    fn run(self, Invocation { called, syntax, .. }: Invocation) -> Result<Outcome, Failure> {
        let name = called.text();
        let [shell] = self.arguments.as_slice() else {
            let count = self.arguments.len();
            return Err(Failure::error(format!("accepts 1 arg(s), received {count}")));
        };
        let shell = match shell.to_str() {
            Some("bash") => Shell::Bash,
            Some("zsh") => Shell::Zsh,
            Some("fish") => Shell::Fish,
            Some("powershell") => Shell::PowerShell,
            _ => {
                let text = format!("invalid argument {shell:?} for \"{name} completion\"");
                return Err(Failure::error(text));
            }
        };
        let mut script = Vec::new();
        let mut syntax = syntax(called);
        if self.no_descriptions {
            syntax = undescribed(syntax);
        }
        generate(shell, &mut syntax, name, &mut script);
        Ok(Outcome::printed(script))
    }
}

fn undescribed(command: Command) -> Command {
    command.about("").mut_args(|flag| flag.help("")).mut_subcommands(undescribed)
}
