//! Reads how a test or an attempt has ended, compares the two, and quotes a test's output.

use std::collections::BTreeSet;

use flink_api::mask::HIDDEN;
use job_guard::logs;
use job_guard::spec::AttemptDir;

use crate::engine::flink::application::log::JVM_FAILED;

/// The lines of each stream that are read, and those that a fault quotes.
const READ_LINES: usize = 500;
const QUOTED_LINES: usize = 2;
const QUOTED_CHARS: usize = 300;
/// The starts of the lines that a JVM prints about its options, whether or not it starts.
const NOTICES: [&str; 3] = ["Picked up ", "NOTE: Picked up ", "WARNING: "];
/// Ends the part of the launcher's messages that does not depend on the program.
const MAIN_CLASS: &str = " main class ";
/// A JVM needs more CPU time than this to reach a main().
const CPU_TOLERANCE_MS: u64 = 15;

/// How a program has ended.
#[derive(Debug, Clone)]
pub(super) struct End {
    status: (Option<i32>, Option<i32>),
    cpu_ms: Option<u64>,
    /// Those of stderr and then of stdout, without the JVM's notices.
    lines: Vec<String>,
}

impl End {
    /// Returns `None` if there is no exit record.
    pub(crate) fn read(dir: &AttemptDir) -> Option<Self> {
        let (exit, usage) = dir.read_end().ok()??;
        let streams = ["stderr", "stdout"].map(|stream| logs::last_lines(dir.path(), stream, READ_LINES));
        let is_message =
            |line: &&str| !line.trim().is_empty() && !NOTICES.iter().any(|it| line.starts_with(it));
        let lines =
            streams.iter().flat_map(|stream| stream.lines()).filter(is_message).map(Into::into).collect();
        Some(Self { status: (exit.code, exit.signal), cpu_ms: usage.cpu_time_ms, lines })
    }

    /// True if `attempt` has ended exactly like this failed test, so that its main() has not started.
    ///
    /// * It has the same exit status, and has printed only what the test has.
    /// * It has printed something. Whatever broke Java may also have killed a silent main().
    /// * It has used about as little CPU time. A main() that starts another JVM may pass on that one's failure.
    pub(crate) fn explains(&self, attempt: &Self) -> bool {
        let is_as_short = |(test, attempt)| attempt <= test + test / 2 + CPU_TOLERANCE_MS;
        self.status == attempt.status
            && !attempt.lines.is_empty()
            && attempt.comparable_lines().is_subset(&self.comparable_lines())
            && self.cpu_ms.zip(attempt.cpu_ms).is_some_and(is_as_short)
    }

    fn comparable_lines(&self) -> BTreeSet<String> {
        let without_class = |line: &String| match line.split_once(MAIN_CLASS) {
            Some((message, _)) if line.starts_with("Error: ") => without_numbers(message),
            _ => without_numbers(line),
        };
        self.lines.iter().map(without_class).collect()
    }

    /// Says how the program has ended, with its first messages. Every viewer reads a fault, and a JVM quotes the options
    /// that it rejects, so the values of all `options` are masked.
    pub(crate) fn describe(&self, options: &[String]) -> String {
        let status = match self.status {
            (Some(code), _) => format!("exits with code {code}"),
            (None, signal) => format!("is killed by signal {}", signal.unwrap_or_default()),
        };
        let messages = self.lines.iter().filter(|line| !line.starts_with(char::is_whitespace));
        let (generic, specific): (Vec<_>, Vec<_>) =
            messages.partition(|line| JVM_FAILED.iter().any(|it| line.starts_with(it)));
        let quoted = if specific.is_empty() { generic } else { specific };
        // A value with a space becomes a word of its own, which the JVM takes for the main class.
        let words = options.iter().flat_map(|option| option.split_whitespace()).map(unquoted);
        let values = BTreeSet::from_iter(words.filter(|word| !word.starts_with('-')));
        let mask_word = |word: &str| match word.split_once('=') {
            _ if values.contains(unquoted(word)) => HIDDEN.to_owned(),
            Some((name, _)) => format!("{name}={HIDDEN}"),
            None => word.to_owned(),
        };
        let mask = |line: &&String| {
            Vec::from_iter(line.split(' ').map(mask_word)).join(" ").trim_end_matches('.').to_owned()
        };
        let quoted = Vec::from_iter(quoted.iter().take(QUOTED_LINES).map(mask)).join("; ");
        let quoted: String = quoted.chars().filter(|it| !it.is_control()).take(QUOTED_CHARS).collect();
        if quoted.is_empty() { status } else { format!("{status}: {quoted}") }
    }
}

fn unquoted(word: &str) -> &str {
    word.trim_matches(['"', '\'', '`', '.', ':'])
}

/// Replaces each run of digits, such as a time or a process id, by `0`.
pub(crate) fn without_numbers(text: &str) -> String {
    let mut plain: Vec<char> = text.chars().map(|it| if it.is_ascii_digit() { '0' } else { it }).collect();
    plain.dedup_by(|next, last| *next == '0' && *last == '0');
    plain.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NO_VM: &str = "Error occurred during initialization of VM";

    fn end(code: i32, cpu_ms: u64, lines: &[&str]) -> End {
        End {
            status: (Some(code), None),
            cpu_ms: Some(cpu_ms),
            lines: lines.iter().map(|&line| line.into()).collect(),
        }
    }

    #[test]
    fn only_an_attempt_that_ends_exactly_like_the_test_has_not_started() {
        let test =
            end(1, 20, &["[0.003s][warning] Failed to start thread", NO_VM, "Error: no main class SelfTest"]);
        assert!(test.explains(&end(
            1,
            40,
            &["[0.12s][warning] Failed to start thread", "Error: no main class a.B"]
        )));
        for started in [
            end(2, 20, &[NO_VM]),
            end(1, 20, &["step 1", NO_VM]),
            end(1, 20, &["17", NO_VM]),
            end(1, 20, &[]),
            end(1, 70, &[NO_VM]),
        ] {
            assert!(!test.explains(&started), "{started:?}");
        }
    }

    #[test]
    fn a_fault_quotes_the_cause_and_no_value_of_an_option() {
        let lines = [NO_VM, "Unrecognized option: -Xdb=x", "\tat a.B", "No \u{1b}class 'hunter2'.", "b", "c"];
        let options = ["-Xmx1g -Ddb= hunter2".to_owned()];
        let expected = format!("exits with code 1: Unrecognized option: -Xdb={HIDDEN}; No class {HIDDEN}");
        assert_eq!(end(1, 0, &lines).describe(&options), expected);
        assert_eq!(end(1, 0, &[NO_VM]).describe(&[]), format!("exits with code 1: {NO_VM}"));
    }
}
