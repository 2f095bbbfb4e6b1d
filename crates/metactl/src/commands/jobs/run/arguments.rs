//! Tells the flags of `run submit` from the arguments of the program, and warns where a user may have confused them.

use std::ffi::OsString;

use clap::{Args as _, Parser as _};

use super::{Run, submit::Submit};
use crate::commands::{Cli, Command};

/// The global flags that select a cluster. Programs often have the others, such as `--output`.
const CLUSTER_FLAGS: [&str; 3] = ["--context", "--dispatcher", "--endpoints"];

/// The long flags of `run submit` that the first release did not have.
const LATER_FLAGS: [&str; 14] = [
    "--env",
    "--label",
    "--follow",
    "--memory",
    "--cpus",
    "--time-limit",
    "--require",
    "--priority",
    "--secret-env",
    "--secret-file",
    "--mode",
    "--flink-version",
    "--standby",
    "--file",
];

/// Inserts `--` before a `-D` or one of [`LATER_FLAGS`] that follows the JAR of `run submit`. They are common arguments
/// of programs, and scripts written for earlier releases pass them to main() that way.
pub fn separate_program_arguments(mut args: Vec<OsString>) -> Vec<OsString> {
    let is_setting = |word: &OsString| {
        let word = word.to_string_lossy();
        word.starts_with("-D") || word.split('=').next().is_some_and(|name| LATER_FLAGS.contains(&name))
    };
    let follows_the_jar = |before: &[OsString]| program_arguments(before) == Some(0);
    let flags = args.iter().take_while(|word| *word != "--");
    let found = flags.enumerate().position(|(at, word)| is_setting(word) && follows_the_jar(&args[..at]));
    if let Some(at) = found {
        let word = args[at].to_string_lossy();
        let flag = if word.starts_with("-D") { "-D" } else { word.split('=').next().unwrap_or_default() };
        eprintln!(
            "note: {flag} after the JAR is an argument of the program, as is everything after it; to apply it to the \
             run, put it before the JAR"
        );
        args.insert(at, "--".into());
    } else if let Some(flag) = misplaced_flag(&args) {
        eprintln!(
            "warning: {flag} follows an argument of the program, so it goes to main() and does not apply to the run; \
             put it before the JAR, or put -- before the program's first argument to silence this warning"
        );
    }
    args
}

/// Returns the number of the program's arguments, which end the command line, if the command is `run submit`.
fn program_arguments(args: &[OsString]) -> Option<usize> {
    if !args.iter().any(|word| word == "submit") {
        return None;
    }
    match Cli::try_parse_from(args).ok()?.command {
        Command::Run(Run::Submit(submit)) => Some(submit.program_arguments().len()),
        _ => None,
    }
}

/// Returns the first argument of the program that is also a flag of `run submit`, unless a `--` precedes it.
fn misplaced_flag(args: &[OsString]) -> Option<String> {
    let first = args.len().checked_sub(program_arguments(args)?)?;
    let command = Submit::augment_args(clap::Command::new("submit"));
    let names = command.get_arguments().flat_map(|flag| {
        [flag.get_long().map(|long| format!("--{long}")), flag.get_short().map(|short| format!("-{short}"))]
    });
    let names: Vec<String> = names.flatten().chain(CLUSTER_FLAGS.map(String::from)).collect();
    args.iter().take_while(|word| *word != "--").skip(first).find_map(|word| {
        let word = word.to_string_lossy();
        let name = if word.starts_with("-D") { "-D" } else { word.split('=').next()? };
        names.iter().find(|known| *known == name).cloned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_among_the_programs_arguments_is_found() {
        for (line, flag) in [
            ("job.jar 1 10 --trigger-id nightly", Some("--trigger-id")),
            ("job.jar --date today --wait", Some("--wait")),
            ("job.jar 1 --savepoint=/s", Some("--savepoint")),
            ("job.jar 1 -s /s", Some("-s")),
            ("job.jar 1 -Da=b", Some("-D")),
            ("job.jar 1 --endpoints a:1", Some("--endpoints")),
            ("job.jar -- 1 10 --trigger-id nightly", None),
            ("-- job.jar 1 --wait", None),
            ("--wait job.jar --trigger-id nightly 1 --output x --waiting", None),
        ] {
            let args: Vec<OsString> =
                format!("metactl run submit {line}").split(' ').map(Into::into).collect();
            assert_eq!(misplaced_flag(&args).as_deref(), flag, "{line}");
        }
    }
}
