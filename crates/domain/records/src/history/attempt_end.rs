//! Determines from a job's fields whether and how an attempt has ended.

use super::AttemptOutcome;
use crate::record::jobs::log::AttemptEnd;
use crate::record::{Attempt, Exit, ExitClass, Job, JobKind, JobState, Placed, error_line};

/// The maximum length of a stored reason or cause, in bytes.
const MAX_TEXT_BYTES: usize = 300;

impl AttemptEnd {
    pub(crate) fn bare(outcome: AttemptOutcome) -> Self {
        Self {
            outcome: outcome.into(),
            code: None,
            signal: None,
            text: String::new(),
            extra: Default::default(),
        }
    }

    pub(crate) fn of_exit(outcome: AttemptOutcome, exit: &Exit) -> Self {
        Self { code: exit.code, signal: exit.signal, text: one_line(&key_line(exit)), ..Self::bare(outcome) }
    }

    /// Returns how `attempt` ended, or `None` if the record does not show that it has.
    pub(crate) fn of(job: &Job, attempt: &Attempt) -> Option<Self> {
        if job.released_epoch == Some(attempt.epoch) {
            return Some(Self::of_release(job, attempt));
        }
        if job.released_epoch > Some(attempt.epoch) {
            // A later release has overwritten the evidence.
            return Some(Self::bare(AttemptOutcome::Unknown));
        }
        // Only a job without an owner is placed again, or made to wait for a node.
        let has_moved = attempt.number < job.attempt
            || job.placed.as_ref().map_or(job.waiting.is_some(), |placed| !led_to(job, placed, attempt));
        let exit = job.exit.as_ref();
        if has_moved || exit.is_some_and(|exit| exit.known_class() == Some(ExitClass::OwnerLost)) {
            return Some(Self::bare(AttemptOutcome::Lost));
        }
        let outcome = match job.state {
            JobState::Finished => AttemptOutcome::Finished,
            JobState::Failed => AttemptOutcome::Failed,
            JobState::Canceled => AttemptOutcome::Canceled,
            JobState::Initializing | JobState::Running | JobState::Restarting | JobState::Cancelling => {
                return None;
            }
        };
        Some(exit.map_or_else(|| Self::bare(outcome), |exit| Self::of_exit(outcome, exit)))
    }

    /// Infers why the attempt's owner released the job. The record keeps only its latest failure (`last_failure`) and its latest
    /// reason to wait (`waiting`), so each counts only if it can be attributed to this attempt.
    fn of_release(job: &Job, attempt: &Attempt) -> Self {
        // No later attempt or placement has overwritten `waiting` or `pause_ms`.
        let is_latest_write = attempt.number == job.attempt && job.placed.is_none();
        // Every attempt so far has failed, or the job is in the backoff that only a failure starts.
        let has_failed = job.failures == attempt.number || (is_latest_write && job.pause_ms.is_some());
        // Only an attempt that ran main() can have an exit status.
        let ran_main = job.kind != JobKind::SessionJob && !attempt.not_started;
        match (&job.last_failure, &job.waiting) {
            (Some(exit), _) if has_failed && ran_main => Self::of_exit(AttemptOutcome::Failed, exit),
            // The owner stopped the attempt, such as for a drain, and stored the reason.
            (_, Some(reason)) if is_latest_write => {
                Self { text: one_line(reason), ..Self::bare(AttemptOutcome::Stopped) }
            }
            // Some attempt has failed, but the record no longer shows which.
            (Some(_), _) if ran_main => Self::bare(AttemptOutcome::Unknown),
            // The attempt did not fail, and the reason for its stop has been overwritten.
            _ => Self::bare(AttemptOutcome::Stopped),
        }
    }

    /// Describes the exit status and the text, such as `exit code 3: no such file`. Empty if there is neither.
    pub(crate) fn describe(&self) -> String {
        let Some(status) = exit_status(self.code, self.signal) else { return self.text.clone() };
        if self.text.is_empty() { status } else { format!("{status}: {}", self.text) }
    }
}

/// Describes how a process ended, if that is known.
pub(crate) fn exit_status(code: Option<i32>, signal: Option<i32>) -> Option<String> {
    let killed = || signal.map(|signal| format!("killed by signal {signal}"));
    code.map(|code| format!("exit code {code}")).or_else(killed)
}

/// True if `placed` is the placement under which `attempt` started.
pub(super) fn led_to(job: &Job, placed: &Placed, attempt: &Attempt) -> bool {
    placed.node == attempt.owner.node
        && placed.incarnation == attempt.owner.incarnation
        && job.released_epoch < Some(attempt.epoch)
}

/// Summarizes an exit's text. After an exit code it is the end of stderr; otherwise its first line is the message.
fn key_line(exit: &Exit) -> String {
    let first = || exit.text.lines().find(|line| !line.trim().is_empty()).unwrap_or_default().to_owned();
    exit.code.and_then(|_| error_line(&exit.text)).unwrap_or_else(first)
}

/// Replaces control characters with spaces, and cuts the text at [`MAX_TEXT_BYTES`].
pub(super) fn one_line(text: &str) -> String {
    const CUT: &str = "...";
    let line = text.trim().replace(char::is_control, " ");
    if line.len() <= MAX_TEXT_BYTES {
        return line;
    }
    let end = (0..=MAX_TEXT_BYTES - CUT.len()).rfind(|at| line.is_char_boundary(*at)).unwrap_or(0);
    format!("{}{CUT}", &line[..end])
}
