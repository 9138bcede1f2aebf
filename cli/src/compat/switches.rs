//! Boolean flags as in Go programs: `--prefix`, but also `--prefix=true` and `--prefix=false`.

use clap::builder::BoolishValueParser;
use clap::{Arg, ArgAction, Command};

/// Lets every boolean flag of a command and its subcommands take a value.
pub(crate) fn take_values(command: Command) -> Command {
    command.mut_args(take_value).mut_subcommands(take_values)
}

fn take_value(argument: Arg) -> Arg {
    // Such a flag has a default of its own.
    if argument.is_require_equals_set() {
        return argument.value_parser(BoolishValueParser::new()).hide_possible_values(true);
    }
    if !matches!(argument.get_action(), ArgAction::SetTrue) {
        return argument;
    }
    argument
        .action(ArgAction::Set)
        .num_args(0..=1)
        .require_equals(true)
        .value_name("BOOL")
        .value_parser(BoolishValueParser::new())
        .default_value("false")
        .default_missing_value("true")
        .hide_default_value(true)
        .hide_possible_values(true)
}
