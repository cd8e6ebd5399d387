//! Command-line handling for the tools. One table of commands and flags drives parsing, help and shell completion.
//!
//! The behaviour matches the cobra and pflag packages that the upstream tools use: flags may appear anywhere, commands
//! may be abbreviated to a unique prefix, and the error messages are the same. This crate does not run commands. The
//! table stores a value of the tool's own type `R` for each command.
//!
//! The crate also has helpers that all tools share: splitting input lines ([`text`]), parsing times ([`time`]) and
//! sizes ([`size`]), output formats and tables ([`mod@print`]), password prompts ([`terminal`]), progress bars
//! ([`progress`]) and signal handling ([`signals`]).
//!
//! Environment variables, exit codes and the content of each output format are left to the tools.
//!
//! `clap` is not used, because scripts rely on how cobra parses a command line, and on its messages.
//!
//! **Source**: `spf13/cobra`, `spf13/pflag`.

pub mod complete;
pub mod help;
pub mod mistyped;
pub mod name_service;
pub mod parse;
pub mod password;
pub mod print;
pub mod progress;
pub mod signals;
/// Sizes as people type them.
pub mod size {
    pub use gotext::Size;
}
pub mod spec;
pub mod stderr;
pub mod stdin;
pub mod terminal;
pub mod text;
pub mod time;

pub use parse::{Flags, Invocation, Outcome};
pub use spec::{Arguments, CommandSpec, FlagSpec, Kind};
