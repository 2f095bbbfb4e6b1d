//! Prints errors to stderr: as a line of text or, under `--output json`, as a line of JSON.
//!
//! They never go to stdout, where a program would take them for a result.

use std::{
    ffi::OsString,
    io::{self, Write as _},
};

use clap::error::ErrorKind;
use serde_json::json;

use crate::{exit::Failure, show};

/// Prints a command's error.
pub fn print(failure: &Failure, is_json: bool) {
    let line = match is_json {
        true => json!({ "error": failure.to_string(), "exitCode": failure.code }).to_string(),
        false => format!("metactl: {}", show::plain(&failure.to_string())),
    };
    // A closed stderr must not change the exit code.
    let _ = writeln!(io::stderr().lock(), "{}{line}", process_kit::service::error_priority());
}

/// Converts an error in the command line to one line, without the usage summary.
pub fn of_usage(error: &clap::Error) -> Failure {
    if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        return Failure::usage("a subcommand or an argument is required: see --help");
    }
    let text = error.render().to_string();
    let is_message = |part: &&str| !part.starts_with("Usage:") && !part.starts_with("For more information");
    let parts = text.trim_start_matches("error: ").split("\n\n").take_while(is_message);
    let parts: Vec<_> = parts.map(|part| part.lines().map(str::trim).collect::<Vec<_>>().join(" ")).collect();
    Failure::usage(parts.join("; "))
}

/// Whether a command line that cannot be parsed asks for JSON. clap stops at the first error, which may precede the flag.
pub fn asks_for_json(args: &[OsString], variable: Option<OsString>) -> bool {
    let mut format = variable.map(|value| value.to_string_lossy().into_owned());
    let mut words = args.iter().skip(1).map(|word| word.to_string_lossy()).take_while(|word| word != "--");
    while let Some(word) = words.next() {
        if word == "-o" || word == "--output" {
            format = words.next().map(String::from);
        } else if let Some(value) = ["--output=", "-o=", "-o"].iter().find_map(|flag| word.strip_prefix(flag))
        {
            format = Some(value.to_owned());
        }
    }
    format.is_some_and(|format| format.eq_ignore_ascii_case("json"))
}
