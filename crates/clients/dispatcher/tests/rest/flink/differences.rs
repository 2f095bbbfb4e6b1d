//! Lists where the dispatcher intentionally differs from Flink, and why. Any other difference fails the replay. An entry
//! that matches no recorded case fails the test in this file. So does a `STATUS` entry that equals Flink's status, and a
//! `FIELDS` entry whose field is not in the recording. docs/reference/flink-compat.md documents the differences for users.

use super::recordings::{Case, VERSIONS, cases};

const NEEDS_FLINK: &str = "only a Flink cluster can do it";
const NO_VERTICES: &str = "a job is a process, not a graph";
const OWN_JOBS: &str = "the test cluster has different jobs";

/// The cases with a different status: the name, the dispatcher's status, and the reason. Their bodies need only be
/// well-formed.
const STATUS: &[(&str, u16, &str)] = &[
    ("get_run-async", 200, "the list of runs, which Flink does not have"),
    // `get_` is the recording of `GET /`.
    ("get_", 404, "Flink's web UI is not served"),
    ("get_index.html", 404, "Flink's web UI is not served"),
    ("jar_plan_get", 501, NEEDS_FLINK),
    ("jar_plan_post_body", 501, NEEDS_FLINK),
    ("jar_plan_main_throws", 501, NEEDS_FLINK),
    ("run_entryClass_without_main", 400, "only the job's JVM inspects the class"),
    ("run_b_flinkConfiguration_bad_value", 400, "rejected before anything is stored"),
    ("run_two_executes_with_jobId", 200, "a run is one process"),
    ("run_b_savepointPath_missing", 200, "only the job can read its savepoint"),
    ("run_q_savepointPath_missing", 200, "only the job can read its savepoint"),
    ("run_restore_incompatible_savepoint", 200, "only the job can read its savepoint"),
    ("job_RUNNING_jobmanager_environment", 501, NEEDS_FLINK),
    ("job_RUNNING_resource-requirements", 501, NEEDS_FLINK),
    ("vertex_taskmanagers", 404, NO_VERTICES),
    ("vertex_subtasktimes", 404, NO_VERTICES),
    ("vertex_backpressure", 404, NO_VERTICES),
    ("vertex_watermarks", 404, NO_VERTICES),
    ("vertex_accumulators", 404, NO_VERTICES),
    ("vertex_metrics", 404, NO_VERTICES),
    ("savepoint_trigger_with_triggerId", 501, NEEDS_FLINK),
    ("savepoint_status_at_once", 501, NEEDS_FLINK),
    ("savepoint_status_completed", 501, NEEDS_FLINK),
    ("savepoint_status_completed_read_again", 501, NEEDS_FLINK),
    ("savepoint_trigger_same_triggerId_different_body", 501, NEEDS_FLINK),
    ("savepoint_status_unknown_trigger", 501, NEEDS_FLINK),
    ("savepoint_status_other_job", 501, NEEDS_FLINK),
    ("savepoint_trigger_bad_triggerId", 501, NEEDS_FLINK),
    ("savepoint_unknown_job", 501, NEEDS_FLINK),
    ("savepoint_finished_job", 501, NEEDS_FLINK),
    ("savepoint_finished_job_status", 501, NEEDS_FLINK),
    ("savepoint_unknown_field", 501, NEEDS_FLINK),
    ("savepoint_cancel-job_status", 501, NEEDS_FLINK),
    ("savepoint_disposal_status", 501, NEEDS_FLINK),
    ("savepoint_disposal_empty", 501, NEEDS_FLINK),
    ("checkpoint_trigger", 501, NEEDS_FLINK),
    ("checkpoint_trigger_status", 501, NEEDS_FLINK),
    ("stop_trigger", 501, NEEDS_FLINK),
    ("stop_trigger_again", 501, NEEDS_FLINK),
    ("stop_finished_job", 501, NEEDS_FLINK),
    ("post_jobs_bad_jobgraph", 501, NEEDS_FLINK),
];

/// The fields that are not compared: the case, the field names (at any depth), and the reason.
const FIELDS: &[(&str, &[&str], &str)] = &[
    ("get_jars_empty", &["files"], "the JARs are uploaded before the replay"),
    // `get_jars_` is the recording of `GET /jars/`.
    ("get_jars_", &["files"], "the JARs are uploaded before the replay"),
    ("get_jobmanager_environment", &["options", "classpath"], "there is no JVM"),
    ("get_jobmanager_logs", &["logs"], "the log is on standard error"),
    ("job_RUNNING_config", &["execution-mode"], "only a job graph has this mode; 2.3 omits it too"),
    ("job_RUNNING_plan", &["nodes"], NO_VERTICES),
    ("job_RUNNING_detail", &["vertices", "nodes"], NO_VERTICES),
    ("job_FAILED_detail", &["vertices", "nodes"], NO_VERTICES),
    ("job_FINISHED_detail", &["vertices", "nodes"], NO_VERTICES),
    ("job_CANCELED_detail", &["vertices", "nodes"], NO_VERTICES),
    (
        "job_FAILED_exceptions",
        &["all-exceptions", "concurrentExceptions", "taskManagerId"],
        "a process has no tasks that fail individually",
    ),
    ("job_FAILED_execution-result", &["serialized-throwable"], "there is no Java object"),
    ("job_restored_checkpoints", &["restored"], "only the job can read its savepoint"),
    ("stop_job_status", &["status"], NEEDS_FLINK),
    ("jobs", &["status"], OWN_JOBS),
    ("jobs_overview", &["state"], OWN_JOBS),
    ("jobs_overview_end", &["state"], OWN_JOBS),
];

/// The cases whose error message differs, and the reason.
const MESSAGES: &[(&str, &str)] = &[("run_not_a_jar", "the missing entry class is named, not the archive")];

/// Returns the status that the dispatcher must return instead of the recorded one, if it differs.
pub(crate) fn status_of(case: &Case) -> Option<u16> {
    STATUS.iter().find(|(name, ..)| *name == case.name).map(|(_, status, _)| *status)
}

/// Returns the fields of this case that are not compared.
pub(crate) fn ignored_fields(case: &Case) -> &'static [&'static str] {
    FIELDS.iter().find(|(name, ..)| *name == case.name).map_or(&[], |(_, fields, _)| *fields)
}

/// Returns whether the error message of this case may differ from Flink's.
pub(crate) fn has_other_message(case: &Case) -> bool {
    MESSAGES.iter().any(|(name, _)| *name == case.name)
}

#[test]
fn every_listed_difference_matches_a_recorded_case() {
    let all: Vec<Case> = VERSIONS.iter().flat_map(|version| cases(version)).collect();
    let cases_named = |name: &str| all.iter().filter(|case| case.name == name).collect::<Vec<_>>();
    for (name, status, why) in STATUS {
        let cases = cases_named(name);
        assert!(!cases.is_empty() && !why.is_empty(), "{name}");
        assert!(cases.iter().any(|case| case.status != *status), "{name}: Flink returns {status} too");
    }
    for (name, fields, why) in FIELDS {
        let is_recorded = |field: &&str| {
            let quoted = format!("\"{field}\":");
            cases_named(name).iter().any(|case| case.response.to_string().contains(&quoted))
        };
        assert!(fields.iter().all(is_recorded) && !why.is_empty(), "{name}: {fields:?}");
    }
    for (name, why) in MESSAGES {
        assert!(!cases_named(name).is_empty() && !why.is_empty(), "{name}");
    }
}
