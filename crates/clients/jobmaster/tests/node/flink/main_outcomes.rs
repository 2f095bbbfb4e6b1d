//! Tests how the end of an application's main() decides the outcome of its job.
//!
//! Metastore's plugin in the JobManager writes a *report* on main() to a file, which the node reads. In these tests the
//! JobManager is a fake, and the test writes the report.

use records::record::{Job, JobState};

use super::applications::start;

/// The plugin's report on a main() that tried to submit a second job.
const SECOND_JOB: &str = "failed\na.B: an application can run only one job";

fn cause(job: &Job) -> &str {
    job.exit.as_ref().map_or("", |exit| &exit.text)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_main_that_ends_its_job_manager_is_not_started_again() {
    // `exited STATE` reports that main() has called `System.exit` while its job was in that state.
    for (report, exit_code, state, expected_cause) in [
        ("exited FINISHED\n", "0", JobState::Finished, ""),
        // main() has not waited for its job. The error names the setting that makes it wait.
        ("exited RUNNING\n", "0", JobState::Failed, "execution.attached"),
        // 239 is Flink's exit code for a fatal error.
        (SECOND_JOB, "239", JobState::Failed, "only one job"),
    ] {
        let (orders, processes) = start().await;
        let id = orders.apply("v1").await;
        processes.exit(&id, report, exit_code);
        let job = orders.until_job(&id, "its end", |job| job.state.is_terminal() || job.attempt > 1).await;
        assert_eq!(job.state, state, "{report}");
        assert_eq!(job.attempt, 1, "{report}");
        assert!(cause(&job).contains(expected_cause), "{report}: {}", cause(&job));
        orders.end().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_has_finished_in_flink_waits_for_main_and_fails_if_main_fails() {
    let (orders, processes) = start().await;
    let id = orders.apply("v1").await;
    processes.report_main(&id, "running");
    processes.flink(&id).await.set(&id, "FINISHED");
    orders
        .until_job(&id, "the wait for main()", |job| job.waiting.is_some() || job.state.is_terminal())
        .await;
    processes.report_main(&id, SECOND_JOB);
    let job = orders.until_job(&id, "its end", |job| job.state.is_terminal()).await;
    assert_eq!(job.state, JobState::Failed);
    assert!(cause(&job).contains("only one job"), "{}", cause(&job));
    orders.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_main_that_fails_on_a_missing_class_does_not_block_the_next_upgrade() {
    let (orders, processes) = start().await;
    *processes.lacks_class.lock() = true;
    orders.request(orders.change_to("v1")).await;
    let record = orders.until("the first job", |record| record.job().is_some()).await;
    let job = orders.until_job(record.job().unwrap(), "its end", |job| job.state.is_terminal()).await;
    // main() has not created a Flink job, so the next upgrade has no state to carry over.
    assert!(!job.is_created());
    *processes.lacks_class.lock() = false;
    orders.apply("v2").await;
    orders.end().await;
}
