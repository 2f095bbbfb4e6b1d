//! Finds the root cause in the text of a failure: the end of a program's stderr, or the summary of a stack trace.

/// How Java introduces the cause of an exception.
const CAUSED_BY: &str = "Caused by: ";

/// Returns the line of a failure that says most: the last cause of the stack trace that ends the text, or else the last
/// line that is not indented.
pub fn root_cause(failure: &str) -> &str {
    let line = root_line(failure).unwrap_or(failure);
    line.strip_prefix(CAUSED_BY).unwrap_or(line).trim()
}

/// Like [`root_cause`], after the uncaught exception that it has caused. Returns `None` if every line is indented.
pub(crate) fn error_line(stderr: &str) -> Option<String> {
    let line = root_line(stderr)?;
    let Some(root) = line.strip_prefix(CAUSED_BY) else { return Some(line.to_owned()) };
    let before = stderr.lines().rev().skip_while(|other| *other != line);
    // The thrown exception may be cut off, because only the end of stderr is kept.
    let thrown = before.filter(is_unindented).find(|line| !line.starts_with(CAUSED_BY));
    let uncaught = thrown.filter(|line| line.starts_with("Exception in "));
    Some(uncaught.map_or_else(|| root.to_owned(), |uncaught| format!("{uncaught}; caused by {root}")))
}

fn root_line(failure: &str) -> Option<&str> {
    // A message may have several lines. A cause above the preceding stack frame belongs to an earlier exception.
    let from_end = failure.lines().rev().skip_while(|line| !is_unindented(line));
    let mut message = from_end.take_while(|line| !line.starts_with('\t')).peekable();
    let last = message.peek().copied();
    message.find(|line| line.starts_with(CAUSED_BY)).or(last)
}

fn is_unindented(line: &&str) -> bool {
    line.starts_with(|first: char| !first.is_whitespace())
}
