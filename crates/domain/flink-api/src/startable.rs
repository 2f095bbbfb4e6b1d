//! Defines Linux's limits on the arguments of a run, and the class names that a launcher would misread.

/// The maximum length of a program argument, without its terminating NUL (`MAX_ARG_STRLEN`).
pub const MAX_ARGUMENT_BYTES: usize = 128 * 1024 - 1;
/// The maximum length of a savepoint path. It is passed in an environment variable, whose name counts toward the limit.
pub const MAX_SAVEPOINT_PATH_BYTES: usize = MAX_ARGUMENT_BYTES - "JOB_SAVEPOINT_PATH=".len();

/// Rejects a class name that `java` or Flink's CLI would parse as an option or as the name of an argument file.
pub fn check_class_name(class: &str) -> Result<(), String> {
    match class.chars().next() {
        Some(first @ ('-' | '@')) => Err(format!(
            "a class name cannot start with '{first}'; give a fully qualified name such as com.example.Main"
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
