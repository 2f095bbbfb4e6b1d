//! Reads the state of a job or a run without parsing the rest of its record.

use kv_client::{Record as _, TypedKey as _};
use serde::Deserialize;

use crate::keys::RunKey;
use crate::names::{JobId, TriggerId};
use crate::record::{Engine, Job, JobState, Phase, Run};
use crate::view::View;

/// The fields of a [`Job`] that decide how it is counted.
#[derive(Deserialize)]
pub(super) struct JobStatus {
    v: u32,
    pub state: JobState,
    pub spec: Spec,
}

/// The engine of a [`crate::record::JobSpec`].
#[derive(Deserialize)]
pub(super) struct Spec {
    #[serde(default)]
    pub engine: Engine,
}

impl JobStatus {
    /// Returns `None` if the fields are unreadable, or may have another meaning in the record's version.
    pub(crate) fn read(value: &[u8]) -> Option<Self> {
        serde_json::from_slice::<Self>(value).ok().filter(|job| job.v <= Job::VERSION)
    }
}

/// The fields of a [`Run`] that decide what is held for it.
#[derive(Deserialize)]
pub(super) struct RunStatus {
    v: u32,
    pub phase: Phase,
    pub job: JobId,
}

impl RunStatus {
    /// Returns `None` if the fields are unreadable, or may have another meaning in the record's version.
    pub(crate) fn read(value: &[u8]) -> Option<Self> {
        serde_json::from_slice::<Self>(value).ok().filter(|run| run.v <= Run::VERSION)
    }
}

/// Returns the job of a run, if the view has the run's record.
pub fn job_of_run(view: &View, trigger: &TriggerId) -> Option<JobId> {
    let stored = view.snapshot().get(RunKey::new(trigger).encode().as_bytes())?;
    Some(RunStatus::read(&stored.value)?.job)
}

/// True unless the job is known to have ended.
pub(super) fn is_live_job(value: &[u8]) -> bool {
    JobStatus::read(value).is_none_or(|job| !job.state.is_terminal())
}

/// True unless the run is known to have completed.
pub(super) fn is_live_run(value: &[u8]) -> bool {
    RunStatus::read(value).is_none_or(|run| run.phase != Phase::Completed)
}
