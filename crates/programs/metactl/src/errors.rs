//! Prints errors to stderr: as a line of text or, under `--output json`, as a line of JSON.
//!
//! They never go to stdout, where a program would take them for a result.

use std::{
    ffi::OsString,
    io::{self, Write as _},
};

use clap::error::ErrorKind;
use ctl_client::{exit::Failure, show};
use serde_json::json;

/// Prints a command's error.
pub(crate) fn print(failure: &Failure, is_json: bool) {
    let line = match is_json {
        true => json!({ "error": failure.to_string(), "exitCode": failure.code }).to_string(),
        false => format!("metactl: {}", show::plain(&failure.to_string())),
    };
    // A closed stderr must not change the exit code.
    let _ = writeln!(io::stderr().lock(), "{}{line}", server_runtime::service::error_priority());
}

/// After an unknown outcome, appends the command that is safe to repeat: `args`, with the request's idempotency key.
pub(crate) fn with_repeat_command(failure: Failure, args: &[OsString]) -> Failure {
    let Some(flags) = failure.repeat_flags() else { return failure };
    let mut words: Vec<String> = args.iter().map(|word| word.to_string_lossy().into_owned()).collect();
    let may_have_secret = words.iter().skip(1).any(|word| may_be_secret(word));
    let mut note = "the same command is safe to repeat".to_owned();
    for (flag, value) in flags {
        let position = |wanted: &str, from| (from..words.len()).find(|at| words[*at] == wanted);
        let at = if *flag == "--trigger-id" {
            // The words after the JAR are the program's.
            position("run", 0).and_then(|run| position("submit", run)).map(|submit| submit + 1)
        } else if words.iter().any(|word| word.split('=').next() == Some(*flag)) {
            continue;
        } else {
            position("--", 0)
        };
        note += &format!(" with {flag}={value}");
        words.insert(at.unwrap_or(words.len()), format!("{flag}={value}"));
    }
    if !may_have_secret {
        let command: Vec<String> = words.iter().map(|word| syntax::shell::quote(word)).collect();
        note = format!("this command is safe to repeat: {}", command.join(" "));
    }
    failure.with_note(&note)
}

/// True for a word that may be or announce a credential, which must not reach a log.
pub(crate) fn may_be_secret(word: &str) -> bool {
    let word = word.to_lowercase();
    let names_a_file =
        ["--password-file", "--token-file", "--key"].contains(&word.split('=').next().unwrap_or_default());
    let signs =
        ["pass", "pwd", "secret", "token", "credential", "key", "auth", "jaas", "--user", "--env", "@"];
    let is_path = word.starts_with(['/', '.']) && !word.contains('=');
    !names_a_file && !is_path && signs.iter().any(|sign| word.contains(sign))
}

/// Converts an error in the command line to one line, without the usage summary.
pub(crate) fn of_usage(error: &clap::Error) -> Failure {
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
pub(crate) fn asks_for_json(args: &[OsString], variable: Option<OsString>) -> bool {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_repeated_command_has_its_key_and_no_secret() {
        let note = |line: &str, flag| {
            let failure = Failure::unknown("lost").safe_to_repeat().repeated_with(flag, "k1");
            let failure = with_repeat_command(failure, &Vec::from_iter(line.split(' ').map(OsString::from)));
            failure.to_string().rsplit("; ").next().unwrap().replace("this command is safe to repeat: ", "")
        };
        let (trigger, request) = ("--trigger-id", "--request-id");
        assert_eq!(
            note("m --team submit run submit a.jar $x", trigger),
            "m --team submit run submit --trigger-id=k1 a.jar '$x'"
        );
        assert_eq!(
            note("m --key /a.key schedule trigger a", request),
            "m --key /a.key schedule trigger a --request-id=k1"
        );
        assert_eq!(
            note("m schedule trigger a --request-id k1", request),
            "m schedule trigger a --request-id k1"
        );
        for line in [
            "m run submit a.jar --user scott:tiger",
            "m run submit --env A=b a.jar",
            "m run submit a.jar --password b",
        ] {
            assert_eq!(note(line, trigger), "the same command is safe to repeat with --trigger-id=k1");
        }
    }
}
