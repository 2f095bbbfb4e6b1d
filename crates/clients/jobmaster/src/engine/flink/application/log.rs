//! Reads from the output of a JobManager or a TaskManager why it has exited, or why main() has failed.

use flink_api::cluster::summarize_trace;
use job_guard::logs;
use job_guard::spec::{AttemptDir, ExitRecord};
use records::record::{Exit, ExitClass};
use rustix::process::Signal;
use serde_json::Value;

use crate::engine::flink::main_end::JOB_LIMIT;
use crate::engine::flink::submission::rejection_exit;

/// How many of the last lines of output are searched.
const SEARCHED_LINES: usize = 5000;
/// The messages that Flink logs before the stack trace of a failure of main().
const MAIN_FAILED: [&str; 2] = ["Application failed unexpectedly", "Application FAILED"];
const NO_ENTRYPOINT: &str = "Could not start cluster entrypoint";
/// The messages before the stack trace of any other fatal error.
const FATAL: [&str; 10] = [
    "Could not create application program",
    "Could not apply application configuration",
    NO_ENTRYPOINT,
    "Fatal error occurred in the cluster entrypoint",
    "Could not load the configuration",
    "Fatal error occurred while executing the TaskManager",
    "Terminating TaskManagerRunner with exit code",
    "Encountered fatal error",
    "produced an uncaught exception. Stopping the process",
    "Exception in thread \"main\"",
];
/// What the JVM prints before the error with `-XX:+ExitOnOutOfMemoryError`, and with `-XX:+CrashOnOutOfMemoryError`.
const JVM_GAVE_UP: [&str; 2] = ["Terminating due to ", "Aborting due to "];
/// The messages before the stack trace of a failed checkpoint, and that of a completed one.
const CHECKPOINT_FAILED: [&str; 1] = ["Failed to trigger or complete checkpoint"];
const CHECKPOINT_COMPLETED: &str = "Completed checkpoint ";
/// The signs of an exception that names a setting.
const BAD_SETTING: [&str; 2] = ["IllegalConfigurationException", "Could not parse value"];
/// The last line that Flink's script prints before it starts the JVM.
const SCRIPT_STARTED: &str = " as a console application on host ";
/// The lines with which a JVM says only that it has failed to start.
pub(in crate::engine) const JVM_FAILED: [&str; 3] = [
    "Error occurred during initialization of",
    "Error: Could not create the Java Virtual Machine",
    "Error: A fatal exception has occurred",
];
/// The lines with which the script ends before the JVM, and the JVM before Flink's code.
const NO_JVM: [&str; 3] = [
    "[ERROR] Could not get JVM parameters",
    "Please specify JAVA_HOME",
    "Error: Could not find or load main class org.apache.flink.",
];
/// Starts the JVM's remarks on Flink's default options, which cause no exit.
const JVM_WARNING: &str = "WARNING: ";
/// `DeploymentState.STOP_SETTLED` of the plugin.
const STOP_SETTLED: &str = "the JobManager has recorded the result of an interrupted stop";

const DUPLICATE_JOB: &str = "DuplicateJobSubmissionException";
const ONE_JOB: &str = "an application's main() can submit only one job: submit a run for each job, or use a SQL \
                       script, whose statements run in order";

/// What differs between the explanations of the two kinds of process.
struct Process {
    name: &'static str,
    /// The setting of its memory.
    memory: &'static str,
    main_failed: &'static [&'static str],
}

const JOB_MANAGER: Process =
    Process { name: "JobManager", memory: "jobmanager.memory.process.size", main_failed: &MAIN_FAILED };
const TASK_MANAGER: Process = Process { name: "TaskManager", memory: "the run's memory", main_failed: &[] };

/// Returns the failure of main(), if the JobManager has logged one.
pub(crate) fn main_failure(dir: &AttemptDir) -> Option<Exit> {
    let cause = cause_after(&MAIN_FAILED, &logs::last_lines(dir.path(), "stdout", SEARCHED_LINES))?;
    let is_second_job = cause.contains(DUPLICATE_JOB) || cause.contains(JOB_LIMIT);
    Some(rejection_exit(if is_second_job { format!("{cause}\n{ONE_JOB}") } else { cause }))
}

/// Returns why the last checkpoint has failed, unless one has completed since.
pub(crate) fn checkpoint_failure(dir: &AttemptDir) -> Option<String> {
    let output = logs::last_lines(dir.path(), "stdout", SEARCHED_LINES);
    cause_after(&CHECKPOINT_FAILED, output.rsplit(CHECKPOINT_COMPLETED).next()?)
}

/// True if the JobManager has exited because it has recorded the result of an interrupted stop.
pub(crate) fn has_settled_stop(dir: &AttemptDir) -> bool {
    logs::last_lines(dir.path(), "stdout", SEARCHED_LINES).contains(STOP_SETTLED)
}

/// True if Flink's script has given up, or the JVM or the JobManager's services have failed to start. main() comes after these.
pub(crate) fn has_failed_before_main(dir: &AttemptDir) -> bool {
    let [stdout, stderr] =
        ["stdout", "stderr"].map(|stream| logs::last_lines(dir.path(), stream, SEARCHED_LINES));
    let is_sign = |line: &str| NO_JVM.iter().any(|sign| line.starts_with(sign));
    jvm_failure(&stdout, &stderr).is_some()
        || stdout.contains(NO_ENTRYPOINT)
        || stdout.lines().chain(stderr.lines()).any(is_sign)
}

/// Explains the exit of a JobManager.
pub(crate) fn judge(dir: &AttemptDir, exit: &ExitRecord) -> Exit {
    explain(&JOB_MANAGER, dir, exit)
}

/// Explains the exit of a TaskManager.
pub(crate) fn judge_task_manager(dir: &AttemptDir, exit: &ExitRecord) -> Exit {
    let explained = explain(&TASK_MANAGER, dir, exit);
    match was_killed(exit) && !dir.exceeded_memory() {
        true => Exit {
            class: Some(ExitClass::Killed.to_string()),
            text: "the TaskManager was killed".into(),
            ..explained
        },
        false => explained,
    }
}

/// True if SIGKILL or SIGTERM has ended a JVM.
pub(crate) fn was_killed(exit: &ExitRecord) -> bool {
    exit.signal == Some(Signal::KILL.as_raw()) || exit.code == Some(128 + Signal::TERM.as_raw())
}

fn explain(process: &Process, dir: &AttemptDir, exit: &ExitRecord) -> Exit {
    let [stdout, stderr] =
        ["stdout", "stderr"].map(|stream| logs::last_lines(dir.path(), stream, SEARCHED_LINES));
    let (name, memory) = (process.name, process.memory);
    let explained = if dir.exceeded_memory() {
        rejection_exit(format!("the {name} exceeded its memory: raise {memory}"))
    } else if let Some(error) = jvm_out_of_memory(&stdout) {
        rejection_exit(format!("the {name} has run out of memory ({error}): raise {memory}"))
    } else if exit.signal.is_some() {
        rejection_exit(format!("the {name} has crashed or was killed"))
    } else {
        explain_output(process, &stdout, &stderr)
    };
    Exit { code: exit.code, signal: exit.signal, ..explained }
}

fn jvm_out_of_memory(stdout: &str) -> Option<&str> {
    let errors = stdout.lines().flat_map(|line| JVM_GAVE_UP.map(|start| line.strip_prefix(start)));
    errors.flatten().rfind(|error| error.starts_with("java.lang.OutOfMemoryError"))
}

fn explain_output(process: &Process, stdout: &str, stderr: &str) -> Exit {
    let logged = |output| cause_after(process.main_failed, output).or_else(|| fatal_cause(output));
    if let Some(cause) = logged(stdout).or_else(|| logged(stderr)) {
        let mut exit = with_indented_details(cause);
        if exit.text.contains("memory configuration failed") {
            exit.text += &format!("\n  raise {}, or change Flink's memory settings", process.memory);
        }
        return exit;
    }
    if let Some(cause) = jvm_failure(stdout, stderr) {
        return rejection_exit(format!("the JVM of the {} failed to start: {cause}", process.name));
    }
    // A start script reports its errors there.
    rejection_exit(
        format!("the {} has exited\n{}", process.name, last_messages(stderr)).trim_end().to_owned(),
    )
}

/// Returns the last lines that a process has written to its error output.
pub(crate) fn last_errors(dir: &AttemptDir) -> String {
    last_messages(&logs::last_lines(dir.path(), "stderr", SEARCHED_LINES))
}

/// Leaves out the frames of stack traces.
fn last_messages(stderr: &str) -> String {
    let is_message =
        |line: &&str| ![JVM_WARNING, "\tat ", "\t... "].iter().any(|start| line.starts_with(start));
    let messages = Vec::from_iter(stderr.lines().filter(is_message));
    messages[messages.len().saturating_sub(3)..].join("\n")
}

/// Returns why the JVM has rejected its options. It reports that in either stream, depending on the option.
fn jvm_failure(stdout: &str, stderr: &str) -> Option<String> {
    let own = stdout.lines().rev().take_while(|line| !line.contains(SCRIPT_STARTED)).count();
    let lines = || stderr.lines().chain(stdout.lines().skip(stdout.lines().count() - own));
    let is_generic = |line: &str| JVM_FAILED.iter().any(|message| line.starts_with(message));
    let details = lines().filter(|line| {
        line.starts_with(|first: char| !first.is_whitespace())
            && !is_generic(line)
            && !line.starts_with(JVM_WARNING)
    });
    lines().any(is_generic).then(|| Vec::from_iter(details.take(3)).join("; "))
}

/// The summary of an exit is its last line that is not indented, which must not be the remedy.
fn with_indented_details(cause: String) -> Exit {
    let (lines, exit) = (cause.lines().count(), rejection_exit(cause));
    let indented = exit.text.lines().enumerate().map(|(at, line)| match at < lines {
        true => line.to_owned(),
        false => format!("  {line}"),
    });
    Exit { text: indented.collect::<Vec<_>>().join("\n"), ..exit }
}

/// Summarizes the stack trace that follows the last of the messages.
fn cause_after(messages: &[&str], output: &str) -> Option<String> {
    summary(&trace_after(messages, &without_json(output))?)
}

/// Summarizes the last fatal error. The exception that names a bad setting says more than its own causes.
fn fatal_cause(output: &str) -> Option<String> {
    let output = without_json(output);
    let mut trace = trace_after(&FATAL, &output)?;
    let setting = trace.iter().rposition(|line| BAD_SETTING.iter().any(|sign| line.contains(sign)));
    trace.truncate(setting.map_or(usize::MAX, |at| at + 1));
    summary(&trace)
}

/// Rewrites each line of a JSON layout as Flink's default layout has it: a line that starts with a digit, and then the stack trace.
fn without_json(output: &str) -> String {
    let mut plain = String::new();
    for line in output.lines() {
        match serde_json::from_str(line) {
            Ok(event @ Value::Object(_)) => {
                let (traces, fields): (Vec<_>, Vec<_>) =
                    texts_in(&event).into_iter().partition(|text| text.contains("\n\tat "));
                plain += &format!("0 {}\n{}", fields.join(" ").replace(['\n', '"'], " "), traces.concat());
            }
            _ => plain += line,
        }
        plain.push('\n');
    }
    plain
}

fn texts_in(value: &Value) -> Vec<&str> {
    match value {
        Value::Object(fields) => fields.values().flat_map(texts_in).collect(),
        other => Vec::from_iter(other.as_str()),
    }
}

fn trace_after<'a>(messages: &[&str], output: &'a str) -> Option<Vec<&'a str>> {
    let at = messages.iter().filter_map(|message| output.rfind(message)).max()?;
    let mut lines = output[at..].lines();
    let first = lines.next()?;
    // A line of the log starts with its date.
    let trace = lines.take_while(|line| !line.starts_with(|first: char| first.is_ascii_digit()));
    Some(first.split_once("\" ").map(|(_, exception)| exception).into_iter().chain(trace).collect())
}

fn summary(trace: &[&str]) -> Option<String> {
    Some(summarize_trace(&trace.join("\n"))).filter(|cause| !cause.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remedy_is_indented_below_the_cause() {
        let text = with_indented_details("a.B: Cannot find checkpoint or savepoint".into()).text;
        assert!(text.starts_with("a.B: Cannot find checkpoint or savepoint\n  savepointPath must"), "{text}");
    }

    #[test]
    fn the_cause_ends_where_the_next_log_line_starts() {
        let log = "2026-01-01 ERROR E - Could not create application program.\na.B: no program\n\tat a.b\n\
                   Caused by: c.D: no class\n2026-01-01 INFO E - Stopping\nCaused by: e.F";
        assert_eq!(cause_after(&FATAL, log).unwrap(), "a.B: no program\nCaused by: c.D: no class");
        assert_eq!(
            cause_after(&FATAL, "Exception in thread \"main\" a.B: too small\n\tat a.b").unwrap(),
            "a.B: too small"
        );
        assert_eq!(cause_after(&MAIN_FAILED, log), None);
    }

    #[test]
    fn too_little_memory_is_explained_with_its_remedy() {
        let stdout = "INFO  [] - Loading\nException in thread \"main\" a.IllegalConfigurationException: TaskManager memory \
                      configuration failed: Sum\n\tat a.b\nCaused by: a.IllegalConfigurationException: Sum";
        let text = explain_output(&TASK_MANAGER, stdout, "[ERROR] The execution result is empty.").text;
        assert!(text.starts_with("a.IllegalConfigurationException: TaskManager memory"), "{text}");
        assert!(text.ends_with("\n  raise the run's memory, or change Flink's memory settings"), "{text}");
    }

    #[test]
    fn an_exit_for_lack_of_memory_says_so() {
        let error = "java.lang.OutOfMemoryError: Java heap space";
        for message in [
            "Encountered fatal error java.lang.OutOfMemoryError - terminating the JVM",
            "FATAL: Thread 'pool-1' produced an uncaught exception. Stopping the process...",
        ] {
            let stdout = format!("2026 ERROR Task - {message}\n{error}\n\tat a.b");
            assert!(explain_output(&TASK_MANAGER, &stdout, "").text.starts_with(error), "{message}");
        }
        assert_eq!(jvm_out_of_memory(&format!("2026 INFO\nTerminating due to {error}\n")), Some(error));
        assert_eq!(jvm_out_of_memory("Aborting due to invalid input"), None);
    }

    #[test]
    fn a_bad_setting_is_named_instead_of_its_parse_error() {
        let stdout = "2026 ERROR T - Terminating TaskManagerRunner with exit code 1.\na.B: Failed to start\n\
                      Caused by: c.D: Could not parse value 'x' for key 'k'.\nCaused by: e.F: not a number";
        let text = explain_output(&TASK_MANAGER, stdout, "").text;
        assert_eq!(text, "a.B: Failed to start\nCaused by: c.D: Could not parse value 'x' for key 'k'.");
    }

    #[test]
    fn a_bad_jvm_option_is_found_in_either_stream() {
        let generic =
            "Error: Could not create the Java Virtual Machine.\nError: A fatal exception has occurred.";
        for (stdout, stderr, cause) in [
            ("\nThe stack size is too small", generic, "The stack size is too small"),
            ("", &format!("Unrecognized option: --a\n{generic}"), "Unrecognized option: --a"),
            (
                "Error occurred during initialization of VM\nno agent",
                "WARNING: a\nno JAR",
                "no JAR; no agent",
            ),
        ] {
            let stdout =
                format!("INFO\nStarting standalonejob as a console application on host a.\n{stdout}");
            let text = explain_output(&JOB_MANAGER, &stdout, stderr).text;
            assert_eq!(text, format!("the JVM of the JobManager failed to start: {cause}"));
        }
    }

    #[test]
    fn the_cause_is_found_in_a_json_layout() {
        let failure = r#"{"message":"Application FAILED","error":{"stack":"java.io.IOException: boom\n\tat a.B.c(B.java:1)"}}"#;
        let output = format!("{failure}\n{{\"message\":\"Shutting down\"}}");
        assert_eq!(cause_after(&MAIN_FAILED, &output).unwrap().trim(), "java.io.IOException: boom");
    }
}
