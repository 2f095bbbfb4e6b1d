//! Summarizes the end of a failed program's stderr in one line.

/// How Java introduces the cause of an exception.
const CAUSED_BY: &str = "Caused by: ";

/// Returns the last unindented line, which is the error message. For a Java stack trace with causes, returns the
/// thrown exception and its root cause.
pub(crate) fn error_line(stderr: &str) -> Option<String> {
    let mut lines = stderr.lines().rev().filter(|line| line.starts_with(|c: char| !c.is_whitespace()));
    let last = lines.next()?;
    let Some(root) = last.strip_prefix(CAUSED_BY) else { return Some(last.to_owned()) };
    // The thrown exception may be cut off, because only the end of stderr is kept.
    let thrown =
        lines.find(|line| !line.starts_with(CAUSED_BY)).filter(|line| line.starts_with("Exception in "));
    Some(thrown.map_or_else(|| root.to_owned(), |thrown| format!("{thrown}; caused by {root}")))
}
