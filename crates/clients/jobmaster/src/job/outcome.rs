//! Defines the result of supervising a job, from which its final record is written.

use std::time::Duration;

use records::record::{ExitClass, JobState, QUICK_FAILURE_MS, Usage};
use rustix::process::Signal;

use crate::job::stop_reason::StopReason;

/// How far this epoch's attempt has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// The job had to stop before main() was started.
    NotStarted,
    /// This node could not start it, for example because a package could not be fetched.
    CannotStart,
    /// main() was started, or may have been.
    Started,
    /// The attempt keeps running for another JobMaster, so there is nothing to write.
    HandedOver,
}

pub(super) struct Outcome {
    pub reason: StopReason,
    pub stage: Stage,
    /// What the attempt has used.
    pub usage: Usage,
}

impl Outcome {
    pub(crate) fn new(reason: StopReason, stage: Stage) -> Self {
        Self { reason, stage, usage: Usage::default() }
    }

    pub(crate) fn started(reason: StopReason, usage: Usage) -> Self {
        Self { reason, stage: Stage::Started, usage }
    }

    /// True for a failure within a short time of the claim, unless the process was killed.
    pub(crate) fn casts_doubt_on_node(&self, since_claim: Duration) -> bool {
        let has_failed = match &self.reason {
            StopReason::MainFailed { exit, .. } | StopReason::Over { state: JobState::Failed, exit, .. } => {
                exit.signal != Some(Signal::KILL.as_raw()) && exit.known_class() != Some(ExitClass::Killed)
            }
            StopReason::Released(_) => self.stage == Stage::CannotStart,
            StopReason::Fenced(_) | StopReason::Cancelled(_) | StopReason::Over { .. } => false,
        };
        has_failed && since_claim < Duration::from_millis(QUICK_FAILURE_MS)
    }
}
