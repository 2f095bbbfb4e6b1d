//! Counts jobs and runs without reading the finished ones.

use kv_client::TypedKey as _;
use serde::{Deserialize, Serialize};

use super::status::{JobStatus, is_live_job, is_live_run};
use crate::index::{Facet, is_trusted};
use crate::keys::{JobKey, JobLiveKey, RunKey, RunLiveKey};
use crate::reader::{Reader, count_at, count_of, read, scan, snapshot_and};
use crate::record::JobState;
use crate::view::Scope;

/// The number of stored records, live or finished.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Totals {
    /// All runs, including those of synchronous requests.
    pub runs: u64,
    /// All jobs.
    pub jobs: u64,
}

/// Counts the runs and the jobs, at one revision.
pub async fn totals<R: Reader>(reader: &R) -> Result<Totals, R::Error> {
    let counts = read(reader, vec![count_of(RunKey::PREFIX), count_of(JobKey::PREFIX)]).await?.value;
    Ok(Totals { runs: count_at(&counts, 0), jobs: count_at(&counts, 1) })
}

/// The number of stored runs and jobs, and of the live ones among them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WorkCounts {
    /// All runs and jobs.
    pub totals: Totals,
    /// The runs that have not completed.
    pub runs_in_progress: u64,
    /// The jobs that have not ended.
    pub active_jobs: u64,
}

/// Counts runs and jobs: in one transaction if the index is trusted, and otherwise by a scan of all records.
pub async fn count_work<R: Reader>(reader: &R) -> Result<WorkCounts, R::Error> {
    let requests = [RunKey::PREFIX, JobKey::PREFIX, RunLiveKey::PREFIX, JobLiveKey::PREFIX].map(count_of);
    let (status, replies) = snapshot_and(reader, Scope::index_status().ranges(), requests.into()).await?;
    let [runs, jobs, mut runs_in_progress, mut active_jobs] = [0, 1, 2, 3].map(|at| count_at(&replies, at));
    if !is_trusted(&status.into())? {
        (runs_in_progress, active_jobs) = (0, 0);
        scan(reader, RunKey::PREFIX, |kv| runs_in_progress += u64::from(is_live_run(&kv.value))).await?;
        scan(reader, JobKey::PREFIX, |kv| active_jobs += u64::from(is_live_job(&kv.value))).await?;
    }
    Ok(WorkCounts { totals: Totals { runs, jobs }, runs_in_progress, active_jobs })
}

/// Estimates the number of jobs that have not ended, from the index, which may be incomplete.
pub async fn estimate_active_jobs<R: Reader>(reader: &R) -> Result<u64, R::Error> {
    Ok(count_at(&read(reader, vec![count_of(JobLiveKey::PREFIX)]).await?.value, 0))
}

/// The number of jobs in each state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JobCounts {
    active: u64,
    /// In the order of [`ENDED`], as is the next field.
    ended: [u64; 3],
    ended_on_flink: [u64; 3],
}

const ENDED: [JobState; 3] = [JobState::Finished, JobState::Canceled, JobState::Failed];

fn position(state: JobState) -> Option<usize> {
    ENDED.iter().position(|ended| *ended == state)
}

impl JobCounts {
    /// Returns the number of jobs that have not ended.
    pub fn active(&self) -> u64 {
        self.active
    }

    /// Returns the number of jobs that ended in `state`, with any engine.
    pub fn ended(&self, state: JobState) -> u64 {
        position(state).map_or(0, |at| self.ended[at])
    }

    /// Returns the number of jobs with engine `flink` that ended in `state`.
    pub fn ended_on_flink(&self, state: JobState) -> u64 {
        position(state).map_or(0, |at| self.ended_on_flink[at])
    }
}

/// Counts each job once: in one transaction if the index is trusted, and otherwise by a scan of all jobs.
pub async fn count_jobs<R: Reader>(reader: &R) -> Result<JobCounts, R::Error> {
    let mut requests = vec![count_of(JobLiveKey::PREFIX)];
    requests.extend(ENDED.map(|state| count_of(&Facet::state(state).prefix())));
    requests.extend(ENDED.map(|state| count_of(&Facet::ended_on_flink(state).prefix())));
    let (status, replies) = snapshot_and(reader, Scope::index_status().ranges(), requests).await?;
    if is_trusted(&status.into())? {
        let from = |first: usize| std::array::from_fn(|at| count_at(&replies, first + at));
        let (ended, ended_on_flink) = (from(1), from(1 + ENDED.len()));
        return Ok(JobCounts { active: count_at(&replies, 0), ended, ended_on_flink });
    }
    let mut counts = JobCounts::default();
    scan(reader, JobKey::PREFIX, |kv| {
        let Some(job) = JobStatus::read(&kv.value) else { return };
        match position(job.state) {
            Some(at) => {
                counts.ended[at] += 1;
                counts.ended_on_flink[at] += u64::from(!job.spec.engine.is_process());
            }
            None => counts.active += 1,
        }
    })
    .await?;
    Ok(counts)
}
