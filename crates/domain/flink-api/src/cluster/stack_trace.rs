//! Reduces the stack traces that Flink reports to the lines that a user needs.

/// The prefix of each cause in a Java stack trace.
const CAUSE: &str = "Caused by: ";
/// Exceptions that say only that something else has failed.
const WRAPPERS: [&str; 5] = [
    "java.util.concurrent.CompletionException",
    "java.util.concurrent.ExecutionException",
    "org.apache.flink.client.deployment.application.ApplicationExecutionException",
    "org.apache.flink.runtime.JobException",
    "org.apache.flink.runtime.client.JobInitializationException",
];
/// The prefix with which a JobManager reports one of its own exceptions.
const ON_SERVER_SIDE: &str = "<Exception on server side:";

/// Reduces a Java stack trace to its first line and the first line of its last cause. If that cause wraps a server-side
/// exception, the wrapped exception is used. A cause in between is kept if it shows that a network error is Flink's own.
///
/// If the first line is only a wrapper, such as `CompletionException`, the last cause comes first, and the lines that add
/// to it follow indented.
pub fn summarize_trace(trace: &str) -> String {
    let lines: Vec<&str> = trace.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let first = lines.first().copied().unwrap_or_default();
    let last = lines.iter().rposition(|line| line.starts_with(CAUSE)).map(|at| match lines.get(at + 1) {
        Some(remote) if lines[at].ends_with(ON_SERVER_SIDE) => remote,
        _ => &lines[at][CAUSE.len()..],
    });
    let is_network_error =
        last.is_some_and(|last| last.starts_with("java.net.") || last.contains("ConnectException"));
    let mut causes = lines.iter().filter_map(|line| line.strip_prefix(CAUSE));
    let submission = causes.rfind(|cause| is_network_error && is_failed_submission(cause));
    if WRAPPERS.contains(&class_of(first).as_str()) {
        let outer = without_future_wrappers(first);
        let root = without_future_wrappers(last.unwrap_or(outer));
        let context = submission.into_iter().chain([outer]).filter(|line| !line.ends_with(root));
        return context.fold(root.to_owned(), |text, line| format!("{text}\n  reported as {line}"));
    }
    let mut text = first.to_owned();
    for cause in submission.into_iter().chain(last) {
        if !text.contains(cause) {
            text = format!("{text}\n{CAUSE}{cause}");
        }
    }
    text
}

/// Removes the names of the exceptions in which Java's futures wrap a failure.
fn without_future_wrappers(line: &str) -> &str {
    match line.split_once(": ") {
        Some((class, rest)) if class.starts_with("java.") && WRAPPERS.contains(&class) => {
            without_future_wrappers(rest)
        }
        _ => line,
    }
}

/// True if the text has an error with which Flink's client, or a JobManager, fails to hand a job to the leader.
pub fn is_failed_submission(text: &str) -> bool {
    [
        "JobSubmissionException",
        "FutureUtils$RetryException",
        "Could not upload job files",
        "connect to BlobServer",
    ]
    .iter()
    .any(|sign| text.contains(sign))
}

/// Extracts the stack trace from `<Exception on server side: ... End of exception on server side>`.
pub(super) fn without_envelope(text: &str) -> &str {
    text.strip_prefix(ON_SERVER_SIDE).unwrap_or(text)
}

pub(super) fn class_of(cause: &str) -> String {
    cause.split([':', '\n']).next().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trace_is_told_by_its_first_line_and_its_last_cause() {
        let trace =
            "\norg.a.B: it failed\n\tat x\nCaused by: c.D: inner\n\tat y\nCaused by: e.F: boom\n\tat z";
        assert_eq!(summarize_trace(trace), "org.a.B: it failed\nCaused by: e.F: boom");
        assert_eq!(class_of(&summarize_trace(trace)), "org.a.B");
        let remote = "a.B: it failed\nCaused by: c.D: [Internal server error., <Exception on server side:\nx.Y: away\n\tat z\n\
                      End of exception on server side>]\n\tat w";
        assert_eq!(summarize_trace(remote), "a.B: it failed\nCaused by: x.Y: away");
        assert_eq!(summarize_trace(""), "");
    }

    #[test]
    fn the_root_cause_precedes_a_wrapper() {
        let wrapped =
            |rest: &str| summarize_trace(&format!("java.util.concurrent.CompletionException: {rest}"));
        assert_eq!(
            wrapped("a.B: no job\n\tat x\nCaused by: a.B: no job\nCaused by: c.D: boom"),
            "c.D: boom\n  reported as a.B: no job"
        );
        assert_eq!(wrapped("a.B: c.D: boom\nCaused by: a.B: c.D: boom\nCaused by: c.D: boom"), "c.D: boom");
        assert_eq!(wrapped("c.D: boom\n\tat x"), "c.D: boom");
    }
}
