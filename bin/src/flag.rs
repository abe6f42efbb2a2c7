//! The options of the command line that take no value.

use clap::{Arg, ArgAction};

/// Defines `--name`, which is off unless it is given.
pub(crate) fn flag(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}
