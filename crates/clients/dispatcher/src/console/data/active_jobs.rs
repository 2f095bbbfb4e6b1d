//! Summarizes the jobs that have not ended: how many run, and what the others wait for.

use std::collections::BTreeMap;
use std::sync::Arc;

use kv_client::Stored;
use records::audience::Audience;
use records::jobs::{JobView, jobs_among};
use records::record::{Job, JobState};
use records::{JobId, Rejection};

use crate::state::job_cache::JobSnapshot;

/// The active jobs. An application counts once, as the job of its JobManager.
#[derive(Default)]
pub(in crate::console) struct ActiveJobs {
    /// The admission time of each.
    pub admitted_at_ms: Vec<u64>,
    pub running: usize,
    /// The waiting jobs that the user may read, by reason.
    pub waits: BTreeMap<String, Wait>,
}

/// The jobs that wait for the same reason.
pub(in crate::console) struct Wait {
    pub oldest: JobView,
    pub count: usize,
}

/// The oldest of some jobs, and their number.
struct Alike<'a> {
    id: &'a JobId,
    job: &'a Arc<Stored<Job>>,
    count: usize,
}

impl ActiveJobs {
    pub(in crate::console) fn of(
        live: &JobSnapshot,
        audience: &Audience,
        now_ms: u64,
    ) -> Result<Self, Rejection> {
        let (mut active, hosted) = (Self::default(), live.hosted()?);
        // Of the queued jobs with one stored reason, only the oldest is joined with its other records.
        let (mut queued, mut others) = (BTreeMap::<&str, Alike<'_>>::new(), Vec::new());
        for (id, job) in live.iter().filter(|(_, job)| !job.state.is_terminal() && !job.kind.is_auxiliary()) {
            active.admitted_at_ms.push(job.admitted_at_ms);
            let is_queued = job.state != JobState::Running && !hosted.contains_key(id);
            match job.waiting.as_deref().filter(|_| is_queued) {
                Some(reason) if audience.shows(&job.value) => {
                    let alike = queued.entry(reason).or_insert(Alike { id, job, count: 0 });
                    alike.count += 1;
                    if job.create_revision < alike.job.create_revision {
                        (alike.id, alike.job) = (id, job);
                    }
                }
                Some(_) => {}
                None => others.push(Alike { id, job, count: 1 }),
            }
        }
        others.extend(queued.into_values());
        let counts: BTreeMap<&JobId, usize> = others.iter().map(|alike| (alike.id, alike.count)).collect();
        for job in jobs_among(live.view(), others.iter().map(|alike| (alike.id.clone(), alike.job.clone())))?
        {
            active.running += usize::from(job.state() == JobState::Running);
            if audience.shows(&job.job.value)
                && let Some(reason) = job.waits_for(live.view(), now_ms)
            {
                let count = counts.get(&job.id).copied().unwrap_or(1);
                active.waits.entry(reason).or_insert(Wait { oldest: job, count: 0 }).count += count;
            }
        }
        Ok(active)
    }
}
