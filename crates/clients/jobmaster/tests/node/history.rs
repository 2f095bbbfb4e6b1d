//! Tests that a node stores the end of a failed attempt's output.

use records::JobId;
use records::history::{output_scope, stored_output};
use records::record::{JobState, OutputTail, RestartStrategy};

use crate::common::{Cluster, deploy, fake_main, spec};

/// Waits until the job has ended in `state`. Returns the output that the store has of its first attempt.
async fn first_output(cluster: &Cluster, job: &JobId, state: JobState) -> Option<OutputTail> {
    let (ended_as, exit, record) = cluster.until_ended(job).await;
    assert_eq!(ended_as, state, "{exit:?}");
    let attempt = &record.attempts[0];
    stored_output(&cluster.view(output_scope(job, attempt)).await, job, attempt).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_failed_attempt_stores_its_last_output() {
    let cluster = Cluster::new().await;
    let node = cluster.node("a").await;
    let program = deploy(&cluster, &node, "app").await;

    let job = cluster.admit(spec(&program, fake_main::SUCCEEDS, &[])).await;
    assert_eq!(first_output(&cluster, &job, JobState::Finished).await, None);

    // The program prints its arguments to stdout, and a stack trace that ends with "at line 49" to stderr. The store
    // keeps the size of stdout, and its last 4096 bytes.
    let job = cluster.admit(spec(&program, fake_main::THROWS, &[&"x".repeat(5000)])).await;
    let output = first_output(&cluster, &job, JobState::Failed).await.unwrap();
    let (_, stdout) = node.get(&format!("/jobs/{job}/attempts/1/stdout")).await;
    assert_eq!(output.stdout.size(), stdout.len() as u64);
    assert_eq!(output.stdout.bytes(), stdout.as_bytes()[stdout.len() - 4096..]);
    assert!(output.stderr.bytes().ends_with(b"at line 49\n"));

    // The output of a failed attempt is also stored if the job restarts. This program signals that its job is created
    // before it exits with 4; an earlier failure would not be restarted.
    let mut fails_twice = spec(&program, fake_main::SIGNALS_CREATED_AND_EXITS, &["4"]);
    fails_twice.configuration.insert("engine.process.created".into(), "signal".into());
    fails_twice.restart = RestartStrategy::fixed_delay(1, 1);
    let job = cluster.admit(fails_twice).await;
    assert!(first_output(&cluster, &job, JobState::Failed).await.is_some());
    assert_eq!(cluster.job(&job).await.attempt, 2);
    node.stop().await;
}
