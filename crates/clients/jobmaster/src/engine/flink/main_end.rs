//! Classifies how main() ended, given that the Flink cluster has its job.

use flink_api::cluster::ClusterError;
use job_guard::logs;
use job_guard::spec::{AttemptDir, ExitRecord};
use records::record::Exit;

use super::submission::{could_not_reach, judge, rejection_exit};
use crate::engine::process::lost_its_container;

/// What Flink's CLI prints when an `execute()` has succeeded.
const SUBMITTED: &str = "Job has been submitted with JobID";
/// How much of the start of stdout is searched for that, in addition to its end.
const SEARCHED_BYTES: usize = 1 << 20;
/// Signs that Flink rejected a job because the run's job id is taken.
const DUPLICATE: [&str; 2] = ["DuplicateJobSubmission", "DuplicateApplicationSubmission"];
/// Sign that Flink limits the jobs of one main(): "Cannot have more than 1 streaming jobs in a single environment."
pub(crate) const JOB_LIMIT: &str = "in a single environment";
/// Signs that a request of Flink's client failed: the cluster is unreachable, or its new leader lacks the job.
const CLIENT_ERRORS: [&str; 2] = ["FutureUtils$RetryException", "rest.util.RestClientException"];

const SECOND_JOB: &str = "main() tried to submit a second job, but a run submits one job. Combine the INSERT \
                          statements in a StatementSet, or use one run for each job. The first job was not cancelled.";
const AFTER_JOB: &str = "main() failed after it submitted the job. The job was not cancelled.";

/// How main() ended.
#[derive(Debug)]
pub(crate) enum MainEnd {
    Returned,
    /// It tried to submit another job.
    SecondJob(Exit),
    /// It threw an exception or exited with an error.
    Failed(Exit),
    /// It lost its node or its connection to the cluster, which is no fault of the program.
    Interrupted,
}

impl MainEnd {
    /// Classifies the end of `flink run`. Reads its output from the disk.
    pub(crate) fn of_program(dir: &AttemptDir, exit: Option<&ExitRecord>) -> Self {
        let Some(exit) = exit.filter(|exit| !lost_its_container(Some(exit))) else {
            return Self::Interrupted;
        };
        if exit.is_success() {
            return Self::Returned;
        }
        let reason = judge(dir, exit);
        let tail =
            ["stdout", "stderr"].map(|stream| logs::last_lines(dir.path(), stream, usize::MAX)).concat();
        let head = logs::read(dir.path(), "stdout", 0, SEARCHED_BYTES);
        let has_submitted = tail.contains(SUBMITTED)
            || head.is_ok_and(|head| String::from_utf8_lossy(&head.bytes).contains(SUBMITTED));
        let has_client_error = CLIENT_ERRORS.iter().any(|sign| tail.contains(sign));
        match (has_submitted, is_duplicate(&tail)) {
            _ if reason.text.contains(JOB_LIMIT) => Self::SecondJob(explained(SECOND_JOB, reason)),
            (true, true) => Self::SecondJob(explained(SECOND_JOB, reason)),
            // The response to the first submission was lost, and the client's retry was rejected or failed.
            (false, true) => Self::Interrupted,
            (false, false) if could_not_reach(&reason) => Self::Interrupted,
            // The cluster went away while main() waited for the job's result.
            _ if has_client_error && !tail.contains("Failed to submit") => Self::Interrupted,
            _ => Self::Failed(explained(AFTER_JOB, reason)),
        }
    }

    /// Classifies the response of a JobManager that ran main(). In a retry, a duplicate can be the job of an earlier
    /// attempt's main().
    pub(crate) fn of_response(response: Result<(), ClusterError>, is_retry: bool) -> Self {
        match response {
            Ok(()) => Self::Returned,
            Err(ClusterError::Rejected { text, .. }) => match is_duplicate(&text) {
                true if is_retry => Self::Interrupted,
                false if !text.contains(JOB_LIMIT) => {
                    Self::Failed(explained(AFTER_JOB, rejection_exit(text)))
                }
                _ => Self::SecondJob(explained(SECOND_JOB, rejection_exit(text))),
            },
            Err(_) => Self::Interrupted,
        }
    }
}

fn is_duplicate(cause: &str) -> bool {
    DUPLICATE.iter().any(|sign| cause.contains(sign))
}

fn explained(summary: &str, exit: Exit) -> Exit {
    Exit { text: format!("{summary}\n{}", exit.text), ..exit }
}

#[cfg(test)]
mod tests {
    use http::StatusCode;

    use super::*;

    #[test]
    fn a_duplicate_is_ambiguous_in_a_retry_but_the_job_limit_is_not() {
        let end = |text: &str, is_retry| {
            let error = ClusterError::Rejected { status: StatusCode::BAD_REQUEST, text: text.into() };
            MainEnd::of_response(Err(error), is_retry)
        };
        let limit = "Cannot have more than 1 streaming jobs in a single environment.";
        assert!(matches!(end(limit, true), MainEnd::SecondJob(_)));
        assert!(matches!(end("DuplicateApplicationSubmissionException", false), MainEnd::SecondJob(_)));
        assert!(matches!(end("DuplicateApplicationSubmissionException", true), MainEnd::Interrupted));
    }
}
