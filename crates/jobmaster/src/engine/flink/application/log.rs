//! Reads from a JobManager's output why it has exited, or why its main() has failed.

use flink_rest::cluster::root_cause;
use records::record::Exit;

use crate::engine::flink::submission::refused;
use crate::guard::logs;
use crate::guard::spec::{AttemptDir, ExitRecord};

/// How many of the last lines of output are searched.
const SEARCHED_LINES: usize = 5000;
/// The messages that Flink logs before the stack trace of a failure of main().
const MAIN_FAILED: [&str; 2] = ["Application failed unexpectedly", "Application FAILED"];
/// The messages before the stack trace of any other fatal error.
const FATAL: [&str; 5] = [
    "Could not create application program",
    "Could not apply application configuration",
    "Could not start cluster entrypoint",
    "Fatal error occurred in the cluster entrypoint",
    "Exception in thread \"main\"",
];
/// `DeploymentState.STOP_SETTLED` of the plugin.
const STOP_SETTLED: &str = "the JobManager has recorded the result of an interrupted stop";

/// Returns the failure of main(), if the JobManager has logged one.
pub(crate) fn main_failure(dir: &AttemptDir) -> Option<Exit> {
    cause_after(&MAIN_FAILED, &logs::last_lines(dir.path(), "stdout", SEARCHED_LINES)).map(refused)
}

/// True if the JobManager has exited because it has recorded the result of an interrupted stop.
pub(crate) fn has_settled_stop(dir: &AttemptDir) -> bool {
    logs::last_lines(dir.path(), "stdout", SEARCHED_LINES).contains(STOP_SETTLED)
}

/// Explains the exit of a JobManager.
pub(crate) fn judge(dir: &AttemptDir, exit: &ExitRecord) -> Exit {
    let outputs = ["stdout", "stderr"].map(|stream| logs::last_lines(dir.path(), stream, SEARCHED_LINES));
    let logged = outputs
        .iter()
        .find_map(|output| cause_after(&MAIN_FAILED, output).or_else(|| cause_after(&FATAL, output)));
    let text = match logged {
        _ if dir.exceeded_memory() => {
            "the JobManager exceeded its memory: raise jobmanager.memory.process.size".to_owned()
        }
        Some(cause) if exit.signal.is_none() => {
            return Exit { code: exit.code, ..with_indented_details(cause) };
        }
        _ if exit.signal.is_some() => "the JobManager has crashed or was killed".to_owned(),
        // A start script reports its errors there.
        _ => format!("the JobManager has exited\n{}", logs::last_lines(dir.path(), "stderr", 3))
            .trim_end()
            .to_owned(),
    };
    Exit { code: exit.code, signal: exit.signal, ..refused(text) }
}

/// The summary of an exit is its last line that is not indented, which must not be the remedy.
fn with_indented_details(cause: String) -> Exit {
    let (lines, exit) = (cause.lines().count(), refused(cause));
    let indented = exit.text.lines().enumerate().map(|(at, line)| match at < lines {
        true => line.to_owned(),
        false => format!("  {line}"),
    });
    Exit { text: indented.collect::<Vec<_>>().join("\n"), ..exit }
}

/// Summarizes the stack trace that follows the last of the messages.
fn cause_after(messages: &[&str], output: &str) -> Option<String> {
    let at = messages.iter().filter_map(|message| output.rfind(message)).max()?;
    let mut lines = output[at..].lines();
    let first = lines.next()?;
    // A line of the log starts with its date.
    let trace = lines.take_while(|line| !line.starts_with(|first: char| first.is_ascii_digit()));
    let trace: Vec<&str> =
        first.split_once("\" ").map(|(_, exception)| exception).into_iter().chain(trace).collect();
    Some(root_cause(&trace.join("\n"))).filter(|cause| !cause.is_empty())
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
}
