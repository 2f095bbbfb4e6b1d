//! Tests what happens after Flink has accepted a job: a main() that keeps running or fails, and the job's status in
//! Flink.
//!
//! A node runs main() with one of two *drivers*: Flink's CLI, or an upload of the JAR to the JobManager. A *run* is one
//! request to execute main(), and covers all Flink jobs that main() submits.

use std::fs;
use std::sync::atomic::Ordering;
use std::time::Duration;

use records::JobId;
use records::record::{Job, JobState, PackageRef};

use super::{Fixture, flink_main};
use crate::common::{TestNode, deploy};

#[derive(PartialEq)]
enum Driver {
    Cli,
    JarUpload,
}

impl Fixture {
    /// Starts a node that has one *submission permit*, so it runs one main() at a time. Its grace period for main() is
    /// zero, so it releases the permit as soon as Flink lists the job. It also gives up after 1 ms on a job that Flink no
    /// longer has.
    async fn without_grace(driver: Driver) -> (Self, TestNode, PackageRef) {
        let fixture = Self::new().await;
        let mut options = fixture.options("a");
        options.config.flink_submissions = 1;
        options.config.flink_main_grace = Duration::ZERO;
        options.config.flink_forgotten_after = Duration::from_millis(1);
        if driver == Driver::JarUpload {
            options.config.flink_home.clear();
        }
        let node = fixture.cluster.node_with(options).await;
        let program = deploy(&fixture.cluster, &node, "app").await;
        (fixture, node, program)
    }

    /// Returns the path of a file in the fake cluster's directory.
    fn file(&self, name: &str) -> String {
        self.flink.path().join(name).display().to_string()
    }

    /// Waits until the job's wait reason contains `text`.
    async fn until_waiting(&self, job: &JobId, text: &str) -> Job {
        let has_reason = |job: &Job| job.waiting.as_ref().is_some_and(|why| why.contains(text));
        self.cluster.until_job(job, text, has_reason).await
    }

    /// Makes the fake cluster forget a job, by deleting the file that holds the job's state.
    fn forget(&self, job: &JobId) {
        fs::remove_file(self.file(&format!("job.{job}"))).unwrap();
    }

    /// Waits until main() has failed while its job still runs, and returns the failure's text.
    async fn until_main_failure(&self, job: &JobId) -> String {
        let has_failed = |job: &Job| job.main_failure().is_some() && job.state == JobState::Running;
        let record = self.cluster.until_job(job, "main() fails", has_failed).await;
        record.main_failure().unwrap().text.clone()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_main_that_fails_after_submitting_its_job_is_reported_by_both_drivers() {
    for (fixture, node, program) in [Fixture::with_a_node().await, Fixture::with_a_node_without_cli().await] {
        // Flink rejects the second job of a main(). The error then suggests a `StatementSet`, which makes one job of both.
        let two_jobs = fixture.admit(&program, flink_main::SUBMITS_TWO_JOBS, &[]).await;
        let throws = fixture.admit(&program, flink_main::SUBMITS_THEN_THROWS, &[]).await;
        let cause = fixture.until_main_failure(&two_jobs).await;
        assert!(cause.contains("a run submits one job") && cause.contains("StatementSet"), "{cause}");
        let cause = fixture.until_main_failure(&throws).await;
        assert!(cause.contains("boom") && !cause.contains("StatementSet"), "{cause}");
        assert_eq!(
            fixture.flink.state(&two_jobs).as_deref(),
            Some("RUNNING"),
            "the first job must keep running"
        );
        // Although the Flink job finishes, the run fails, because its main() has failed.
        fixture.flink.set(&two_jobs, "FINISHED");
        let (state, exit, _) = fixture.cluster.until_ended(&two_jobs).await;
        assert_eq!((state, exit.class.as_deref()), (JobState::Failed, Some("MAIN_FAILED")));
        node.stop().await;
    }
}

/// In both cases the CLI exits with an error although the job has finished. The run must end as FINISHED.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_response_or_connection_is_not_a_failure_of_main() {
    let (fixture, node, program) = Fixture::with_a_node().await;
    let jobs = [
        fixture.admit(&program, flink_main::LOSES_SUBMISSION_RESPONSE, &[]).await,
        fixture.admit(&program, flink_main::LOSES_CONNECTION, &[]).await,
    ];
    for job in &jobs {
        fixture.until_state(job, "FINISHED").await;
        let (state, exit, _) = fixture.cluster.until_ended(job).await;
        assert_eq!(
            (state, exit.class.as_deref()),
            (JobState::Finished, Some("MAIN_INTERRUPTED")),
            "{exit:?}"
        );
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_main_that_awaits_its_job_releases_its_permit_and_can_still_fail() {
    let check_with = async |driver| {
        let (fixture, node, program) = Fixture::without_grace(driver).await;
        let resume = fixture.file("resume");
        let job = fixture.admit(&program, flink_main::SUBMITS_THEN_THROWS_WHEN_FILE_EXISTS, &[&resume]).await;
        fixture.cluster.until_running(&job).await;
        fixture.flink.set(&job, "FINISHED");
        // Another job can start while the first main() still runs, so the only permit has been released.
        fixture.cluster.until_running(&fixture.admit(&program, flink_main::SUBMITS_JOB, &[]).await).await;
        fixture.until_waiting(&job, "waiting for main() to return").await;
        fs::write(resume, "").unwrap();
        let (state, exit, _) = fixture.cluster.until_ended(&job).await;
        assert!(state == JobState::Failed && exit.text.contains("boom"), "{exit:?}");
        node.stop().await;
    };
    tokio::join!(check_with(Driver::Cli), check_with(Driver::JarUpload));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_that_waits_for_a_submission_permit_reports_the_limit() {
    let (fixture, node, program) = Fixture::without_grace(Driver::Cli).await;
    let resume = fixture.file("resume");
    // This main() holds the only permit until the file `resume` exists.
    fixture.admit(&program, flink_main::SUBMITS_WHEN_FILE_EXISTS, &[&resume]).await;
    fixture.until_main_starts(1).await;
    let job = fixture.admit(&program, flink_main::SUBMITS_JOB, &[]).await;
    fixture.until_waiting(&job, "engine.flink.submissions = 1").await;
    fs::write(resume, "").unwrap();
    assert_eq!(fixture.cluster.until_running(&job).await.waiting, None);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarting_job_shows_its_last_failure() {
    let (fixture, node, program) = Fixture::with_a_node().await;
    let job = fixture.admit(&program, flink_main::SUBMITS_JOB, &[]).await;
    fixture.cluster.until_running(&job).await;
    // The fake Flink reports `c.D: boom` as the root cause of every failure.
    fixture.flink.set(&job, "RESTARTING");
    assert_eq!(fixture.until_waiting(&job, "last failure: c.D: boom").await.state, JobState::Restarting);
    fixture.flink.set(&job, "RUNNING");
    assert_eq!(fixture.cluster.until_running(&job).await.waiting, None);
    // From now on the job restarts between every two polls, although each poll sees it RUNNING.
    fixture.flink.is_looping.store(true, Ordering::SeqCst);
    assert_eq!(fixture.until_waiting(&job, "restarting").await.state, JobState::Restarting);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_missing_from_flinks_job_list_is_still_monitored_and_cancelled() {
    let (fixture, node, program) = Fixture::without_grace(Driver::Cli).await;
    let (live, lost) = (
        fixture.admit(&program, flink_main::SUBMITS_JOB, &[]).await,
        fixture.admit(&program, flink_main::SUBMITS_JOB, &[]).await,
    );
    fixture.cluster.until_running(&live).await;
    fixture.cluster.until_running(&lost).await;
    // The list omits both jobs, but Flink has really lost only one of them.
    fixture.flink.omits_jobs.store(true, Ordering::SeqCst);
    fixture.forget(&lost);
    assert_eq!(fixture.cluster.until_exit(&lost).await.class.as_deref(), Some("ENGINE_FORGOT"));
    fixture.cluster.cancel(&live).await;
    assert_eq!(fixture.cluster.until_final_state(&live).await, JobState::Canceled);
    assert_eq!(fixture.flink.state(&live).as_deref(), Some("CANCELED"));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_has_time_to_recover_a_job_after_an_outage() {
    let (fixture, node, program) = Fixture::without_grace(Driver::Cli).await;
    let job = fixture.admit(&program, flink_main::SUBMITS_JOB, &[]).await;
    fixture.cluster.until_running(&job).await;
    // Flink loses the job during an outage, and comes back without it.
    fixture.flink.has_no_leader.store(true, Ordering::SeqCst);
    fixture.until_waiting(&job, "state there is unknown").await;
    fixture.forget(&job);
    fixture.flink.has_no_leader.store(false, Ordering::SeqCst);
    // The outage was longer than `engine.flink.forgotten-after`, but its time does not count. The node must wait for
    // Flink to recover the job, and not fail the job as forgotten.
    fixture.until_waiting(&job, "recover the job").await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn additional_jobs_with_derived_ids_belong_to_the_same_run() {
    let (fixture, node, program) = Fixture::with_a_node().await;
    let with_additional_job = async || {
        let job = fixture.admit(&program, flink_main::SUBMITS_JOB, &[]).await;
        // The id of an additional job of the same main() is the first job's id, with the same offset added to both
        // halves.
        let offset = 7;
        let id = u128::from_str_radix(job.as_str(), 16).unwrap() + (offset << 64) + offset;
        let additional: JobId = format!("{id:032x}").parse().unwrap();
        fixture.cluster.until_running(&job).await;
        fixture.flink.set(&additional, "RUNNING");
        fixture.flink.set(&job, "FINISHED");
        // The run does not end with its first job. Its wait reason names the additional job.
        fixture.until_waiting(&job, additional.as_str()).await;
        (job, additional)
    };
    let ((failing, additional_of_failing), (cancelled, additional_of_cancelled)) =
        tokio::join!(with_additional_job(), with_additional_job());
    fixture.flink.set(&additional_of_failing, "FAILED");
    fixture.cluster.cancel(&cancelled).await;
    let (state, exit, _) = fixture.cluster.until_ended(&failing).await;
    assert!(state == JobState::Failed && exit.text.contains("boom"), "{exit:?}");
    assert_eq!(fixture.cluster.until_final_state(&cancelled).await, JobState::Canceled);
    assert_eq!(fixture.flink.state(&additional_of_cancelled).as_deref(), Some("CANCELED"));
    node.stop().await;
}
