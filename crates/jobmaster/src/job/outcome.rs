//! Defines the result of supervising a job, from which its final record is written.

use records::record::Usage;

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
    pub fn new(reason: StopReason, stage: Stage) -> Self {
        Self { reason, stage, usage: Usage::default() }
    }

    pub fn started(reason: StopReason, usage: Usage) -> Self {
        Self { reason, stage: Stage::Started, usage }
    }
}
