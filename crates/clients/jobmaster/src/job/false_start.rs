//! Finds out whether an attempt has failed because the node cannot start Java or Flink.
//!
//! Such an attempt does not count, and the job is repeated elsewhere. That needs both a failed self-test and evidence from
//! the attempt itself that main() has not started: Java may have broken while main() ran.

use client_runtime::blocking::blocking;
use job_guard::spec::{AttemptDir, ExitRecord};
use records::record::Job;

use crate::config::limits::MAX_FALSE_STARTS;
use crate::engine::flink::application::log::was_killed;
use crate::job::owner::Owner;
use crate::job::stop_reason::StopReason;

/// What is known of an attempt that has exited before its job was created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Main {
    /// It has no main(), or is known not to have called it.
    NotStarted,
    /// Only a comparison of its end with that of the failed test can show that main() has not started.
    MayHaveStarted,
}

/// Tests the node, and returns the release of a job whose attempt was a false start. The node then takes no such job until
/// its test passes, so only a job with its own Java, which may return here, needs a limit on such starts.
pub(super) async fn release_if_node_is_broken(
    owner: &Owner,
    job: &Job,
    (dir, exit): (&AttemptDir, &ExitRecord),
    main: Main,
) -> Option<StopReason> {
    if job.has_own_java() && job.false_starts() + 1 >= MAX_FALSE_STARTS {
        return None;
    }
    let test = owner.node.self_tests.of(job).filter(|_| !was_killed(exit))?;
    let failure = owner.stop.run_until_cancelled(test.failure_now()).await??;
    let reason = format!("node {} {}", owner.node.options.name, failure.text);
    let dir = dir.clone();
    let is_false_start = main == Main::NotStarted || blocking(move || failure.explains(&dir)).await;
    is_false_start.then_some(StopReason::Released(reason))
}
