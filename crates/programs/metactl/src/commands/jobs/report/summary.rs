//! Defines what `status` and `list` print about a run or a job with `--output json`.

use ctl_client::show::Timestamp;
use records::{
    JobId, TriggerId,
    jobs::JobView,
    ownership::Owned as _,
    record::{Engine, Exit, JobState, OnLostStore, Phase},
    runs::RunState,
};
use serde::Serialize;

/// A run.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RunSummary<'a> {
    trigger: &'a TriggerId,
    status: &'static str,
    job: &'a JobId,
    job_state: Option<&'static str>,
    failure: Option<RunFailure>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_state: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<&'a str>,
    created_by: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    team: Option<&'a str>,
    #[serde(flatten)]
    details: Details<'a>,
}

#[derive(Serialize)]
struct RunFailure {
    class: String,
    text: String,
}

/// The fields that depend on whether the run still has its record.
#[derive(Serialize)]
#[serde(untagged, rename_all_fields = "camelCase")]
enum Details<'a> {
    Retained {
        phase: Phase,
        owner: Option<&'a str>,
        waiting: Option<&'a str>,
        program: String,
        packages: Vec<String>,
        accepted_at: Timestamp,
        completed_at: Option<Timestamp>,
    },
    Gone {
        completed_at: Option<Timestamp>,
        /// The end of the job, which is later than the run's completion.
        ended_at: Option<Timestamp>,
    },
}

impl<'a> RunSummary<'a> {
    pub(crate) fn new(trigger: &'a TriggerId, state: &'a RunState, owner: Option<&'a str>) -> Self {
        let details = match &state.run {
            Some(run) => Details::Retained {
                phase: state.phase(),
                owner,
                waiting: state.waiting.as_deref(),
                program: run.program.id.to_string(),
                packages: run.class_path.iter().map(|package| package.id.to_string()).collect(),
                accepted_at: Timestamp(run.accepted_at_ms),
                completed_at: run.completed_at_ms.map(Timestamp),
            },
            None => {
                let completed = state.token.as_ref().filter(|_| !state.is_deleted());
                Details::Gone {
                    completed_at: completed.map(|token| Timestamp(token.ended_at_ms)),
                    ended_at: state.job.as_ref().and_then(|job| job.job.ended_at_ms).map(Timestamp),
                }
            }
        };
        Self {
            trigger,
            status: state.status(),
            job: &state.job_id,
            job_state: state.job_state(),
            failure: state.failure().map(|cause| RunFailure { class: cause.class, text: cause.stack_trace }),
            last_state: state.job.as_ref().and_then(|job| job.job.last_state()),
            warning: state.job.as_ref().and_then(|job| job.job.warning.as_deref()),
            created_by: state.created_by(),
            team: state.team(),
            details,
        }
    }
}

/// A job.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct JobSummary<'a> {
    job: &'a JobId,
    name: &'a str,
    state: JobState,
    trigger: &'a TriggerId,
    attempt: u32,
    node: Option<&'a str>,
    waiting: Option<String>,
    engine: Engine,
    parallelism: u32,
    on_lost_store: OnLostStore,
    packages: Vec<String>,
    pub exit: Option<&'a Exit>,
    pub main_failure: Option<&'a Exit>,
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<&'a str>,
    created_by: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    team: Option<&'a str>,
    admitted_at: Timestamp,
    ended_at: Option<Timestamp>,
}

impl<'a> JobSummary<'a> {
    pub(crate) fn new(seen: &'a JobView, waiting: Option<String>) -> Self {
        let job = &seen.job.value;
        Self {
            job: &seen.id,
            name: &job.spec.name,
            state: seen.state(),
            trigger: &job.trigger,
            attempt: job.attempt,
            node: seen.owner.as_ref().map(|owner| owner.node.as_str()),
            waiting,
            engine: job.spec.engine,
            parallelism: job.spec.parallelism,
            on_lost_store: job.spec.on_lost_store,
            packages: job.packages().map(|package| package.id.to_string()).collect(),
            exit: job.exit.as_ref(),
            main_failure: job.main_failure(),
            warning: job.warning.as_deref(),
            created_by: job.created_by(),
            team: job.team(),
            admitted_at: Timestamp(job.admitted_at_ms),
            ended_at: job.ended_at_ms.map(Timestamp),
        }
    }
}

#[cfg(test)]
mod tests {
    use kv_client::{Kv as _, MemKv};
    use kv_types::{Op, Txn};
    use records::record::{RunResult, TokenEnd};
    use records::{Scope, View};
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn an_expired_run_ends_when_its_job_does() {
        let (trigger, id): (TriggerId, JobId) = ("t".parse().unwrap(), "a".repeat(32).parse().unwrap());
        let package = json!({ "unit": { "name": "app", "version": "1.0" }, "op": "o" });
        let spec = json!({ "name": "a", "program": package, "jar_file": "a.jar", "parallelism": 1 });
        let job = json!({
            "v": 1, "spec": spec, "trigger": "t", "state": "FINISHED", "admitted_at_ms": 1, "ended_at_ms": 60_000,
        });
        let end = TokenEnd::Completed(RunResult::Jobid(id.clone()));
        let token = json!({
            "v": 1, "stated": {}, "job": id, "end": end, "ended_at_ms": 2000, "accepted_at_ms": 1, "accepted_by": "d1",
        });
        let success =
            vec![Op::put(format!("/job/{id}"), job.to_string()), Op::put("/run-token/t", token.to_string())];
        let kv = MemKv::new();
        kv.txn(Txn { success, ..Txn::default() }).await.unwrap();
        let view = View::load(&kv, Scope::run(&trigger).and_job(&id)).await.unwrap();
        let state = RunState::read(&view, &id, Some(&trigger), 0).unwrap();
        let summary = json!(RunSummary::new(&trigger, &state, None));
        assert_eq!(summary["completedAt"], json!(Timestamp(2000)));
        assert_eq!(summary["endedAt"], json!(Timestamp(60_000)));
    }
}
