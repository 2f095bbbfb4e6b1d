//! Checks a run request against Linux's limits on program arguments, so that a run that could never start is rejected
//! at submission.

use crate::run_request::RunRequest;

/// The maximum length of a program argument, without its terminating NUL (`MAX_ARG_STRLEN`).
pub const MAX_ARGUMENT_BYTES: usize = 128 * 1024 - 1;
/// The maximum length of a savepoint path. It is passed in an environment variable, whose name counts toward the limit.
pub(crate) const MAX_SAVEPOINT_PATH_BYTES: usize = MAX_ARGUMENT_BYTES - "JOB_SAVEPOINT_PATH=".len();

/// Fails if the request could never start. The error names the field.
pub fn check(request: &RunRequest) -> Result<(), String> {
    let text = |text: &Option<String>, name: &str, limit| match text {
        Some(text) => check_text(text, limit).map_err(|reason| format!("{name}: the value {reason}")),
        None => Ok(()),
    };
    text(&request.entry_class, "entryClass", MAX_ARGUMENT_BYTES)?;
    if let Some(class) = &request.entry_class {
        check_class_name(class).map_err(|reason| format!("entryClass: {reason}"))?;
    }
    text(&request.savepoint_path, "savepointPath", MAX_SAVEPOINT_PATH_BYTES)?;
    for (at, argument) in request.program_args.iter().flatten().enumerate() {
        check_text(argument, MAX_ARGUMENT_BYTES)
            .map_err(|reason| format!("programArgs, programArgsList: argument {} {reason}", at + 1))?;
    }
    Ok(())
}

/// Rejects a class name that `java` or Flink's CLI would parse as an option or as the name of an argument file.
pub fn check_class_name(class: &str) -> Result<(), String> {
    match class.chars().next() {
        Some(first @ ('-' | '@')) => Err(format!(
            "a class name cannot start with '{first}'; give a fully qualified name such as com.example.Main"
        )),
        _ => Ok(()),
    }
}

fn check_text(text: &str, limit: usize) -> Result<(), String> {
    if text.contains('\0') {
        return Err("contains a NUL character, which cannot be passed to a program".to_owned());
    }
    if text.len() > limit {
        return Err(format!(
            "has {} bytes, which exceeds Linux's limit of {limit}; put it into a file or a package",
            text.len()
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_no_program_can_be_given_is_named() {
        let default = RunRequest::default;
        let of = |text: &str| Some(text.to_owned());
        let args = |last: String| RunRequest { program_args: Some(vec!["x".to_owned(), last]), ..default() };
        let path = |bytes| RunRequest { savepoint_path: Some("s".repeat(bytes)), ..default() };
        for (request, says) in [
            (RunRequest { entry_class: of("A\0"), ..default() }, "entryClass: the value contains a NUL"),
            (
                RunRequest { entry_class: of("-version"), ..default() },
                "entryClass: a class name cannot start",
            ),
            (RunRequest { entry_class: of("@args"), ..default() }, "cannot start with '@'"),
            (RunRequest { savepoint_path: of("\0"), ..default() }, "savepointPath: the value contains a NUL"),
            (args("a\0b".to_owned()), "programArgs, programArgsList: argument 2 contains a NUL"),
            (args("x".repeat(131_072)), "argument 2 has 131072 bytes, which exceeds Linux's limit of 131071"),
            (path(MAX_SAVEPOINT_PATH_BYTES + 1), "savepointPath: the value has 131053 bytes"),
        ] {
            let why = check(&request).unwrap_err();
            assert!(why.contains(says), "{why}");
        }
        for request in [default(), args("x".repeat(131_071)), path(MAX_SAVEPOINT_PATH_BYTES)] {
            assert_eq!(check(&request), Ok(()));
        }
    }

    /// The limit is the kernel's: it is asked.
    #[test]
    fn linux_gives_a_program_so_much_and_no_more() {
        let start = |argument: usize, path: usize| {
            let mut command = std::process::Command::new("true");
            command.arg("x".repeat(argument)).env("JOB_SAVEPOINT_PATH", "s".repeat(path));
            command.status().is_ok_and(|status| status.success())
        };
        assert!(start(MAX_ARGUMENT_BYTES, MAX_SAVEPOINT_PATH_BYTES));
        assert!(!start(MAX_ARGUMENT_BYTES + 1, 0));
        assert!(!start(0, MAX_SAVEPOINT_PATH_BYTES + 1));
    }
}
