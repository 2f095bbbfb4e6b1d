//! Checks a run request against Linux's limits on program arguments, so that a run that could never start is rejected
//! at submission.

use flink_api::startable::{MAX_ARGUMENT_BYTES, MAX_SAVEPOINT_PATH_BYTES, check_class_name};
use records::record::StatedRequest;

/// Fails if the request could never start. The error names the field.
pub(super) fn check(request: &StatedRequest) -> Result<(), String> {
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
        let default = StatedRequest::default;
        let of = |text: &str| Some(text.to_owned());
        let args =
            |last: String| StatedRequest { program_args: Some(vec!["x".to_owned(), last]), ..default() };
        let path = |bytes| StatedRequest { savepoint_path: Some("s".repeat(bytes)), ..default() };
        for (request, says) in [
            (StatedRequest { entry_class: of("A\0"), ..default() }, "entryClass: the value contains a NUL"),
            (
                StatedRequest { entry_class: of("-version"), ..default() },
                "entryClass: a class name cannot start",
            ),
            (StatedRequest { entry_class: of("@args"), ..default() }, "cannot start with '@'"),
            (
                StatedRequest { savepoint_path: of("\0"), ..default() },
                "savepointPath: the value contains a NUL",
            ),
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
}
