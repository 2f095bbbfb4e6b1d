//! Gives a type to the wait reasons and the exits that planners decide on.
//!
//! A job's record has only their text, which nodes and dispatchers of every release write and read. So these texts are
//! part of the stored format, and only this module knows them.

use crate::record::{Exit, ExitClass, Job};

const RESTORE: &str = "the job's tasks are initializing and restoring their state";
const FLINK_RESTART: &str = "Flink is restarting the job";
const FLINK_OUTAGE: &str = "waiting for the Flink cluster; the job's state there is unknown";

/// Flink's messages for a snapshot that does not exist. The plugin uses the first too, with a colon and its cause.
const NO_SNAPSHOT: &str = "Cannot find checkpoint or savepoint";
const NO_METADATA: &str = "Cannot find meta data file";

/// What a job waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitCause {
    /// Its tasks take long to start.
    Restore,
    /// Flink is restarting it.
    FlinkRestart,
    /// Its JobManager does not respond.
    FlinkOutage,
    /// Something that no decision depends on.
    Other,
}

impl WaitCause {
    /// Returns the wait reason to store. `detail` is a failure or an error, and may be empty.
    pub fn describe(self, detail: &str) -> String {
        match self {
            // Released dispatchers recognize only the exact text.
            Self::Restore => RESTORE.to_owned(),
            Self::FlinkRestart if detail.is_empty() => FLINK_RESTART.to_owned(),
            Self::FlinkRestart => format!("{FLINK_RESTART}; last failure: {detail}"),
            Self::FlinkOutage => format!("{FLINK_OUTAGE}: {detail}"),
            Self::Other => detail.to_owned(),
        }
    }

    fn of(reason: &str) -> Self {
        match reason {
            RESTORE => Self::Restore,
            _ if reason.starts_with(FLINK_RESTART) => Self::FlinkRestart,
            _ if reason.starts_with(FLINK_OUTAGE) => Self::FlinkOutage,
            _ => Self::Other,
        }
    }
}

impl Job {
    /// Returns the kind of its wait reason, or `None` if it does not wait.
    pub fn wait_cause(&self) -> Option<WaitCause> {
        self.waiting.as_deref().map(WaitCause::of)
    }
}

/// Where a job has not found the state that it was to start from, with the message.
pub(crate) enum MissingSnapshot<'a> {
    AtPath(&'a str),
    /// The plugin has searched for the newest state of the deployment.
    InStateDirectory(&'a str),
}

impl Exit {
    /// True if Flink or the store has lost the job, which says little about its program.
    pub(crate) fn is_loss_of_job(&self) -> bool {
        matches!(
            self.known_class(),
            Some(
                ExitClass::OutcomeUnknown
                    | ExitClass::EngineForgot
                    | ExitClass::Restored
                    | ExitClass::RecoveryRejected
            )
        )
    }

    pub(crate) fn missing_snapshot(&self) -> Option<MissingSnapshot<'_>> {
        let text = &self.text;
        let line =
            [NO_SNAPSHOT, NO_METADATA].iter().find_map(|sign| text[text.find(sign)?..].lines().next())?;
        let of_plugin = line.strip_prefix(NO_SNAPSHOT).and_then(|rest| rest.strip_prefix(": "));
        Some(of_plugin.map_or(MissingSnapshot::AtPath(line), MissingSnapshot::InStateDirectory))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_reasons_have_the_texts_of_released_nodes() {
        for (cause, text) in [
            (WaitCause::Restore, "the job's tasks are initializing and restoring their state"),
            (WaitCause::FlinkRestart, "Flink is restarting the job; last failure: boom"),
            (WaitCause::FlinkOutage, "waiting for the Flink cluster; the job's state there is unknown: boom"),
            (WaitCause::Other, "boom"),
        ] {
            assert_eq!(cause.describe("boom"), text);
            assert_eq!(WaitCause::of(text), cause);
        }
    }
}
