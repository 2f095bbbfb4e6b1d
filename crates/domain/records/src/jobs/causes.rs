//! Classifies the exits that planners decide on.

use crate::record::{Exit, ExitClass};

/// Flink's messages for a snapshot that does not exist. The plugin uses the first too, with a colon and its cause.
const NO_SNAPSHOT: &str = "Cannot find checkpoint or savepoint";
const NO_METADATA: &str = "Cannot find meta data file";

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
