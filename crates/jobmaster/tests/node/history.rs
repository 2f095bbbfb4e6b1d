//! Tests that a node stores the end of a failed attempt's output.

use records::JobId;
use records::history::{output_scope, stored_output};
use records::record::{JobState, OutputTail, RestartStrategy};

use crate::common::{Cluster, deploy, spec};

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
    let program = deploy(&cluster, &node, "app", "").await;

    let job = cluster.admit(spec(&program, "finish", &[])).await;
    assert_eq!(first_output(&cluster, &job, JobState::Finished).await, None);

    // The program prints its arguments.
    let job = cluster.admit(spec(&program, "throw", &[&"x".repeat(5000)])).await;
    let output = first_output(&cluster, &job, JobState::Failed).await.unwrap();
    let (_, stdout) = node.get(&format!("/jobs/{job}/attempts/1/stdout")).await;
    assert_eq!(output.stdout.size(), stdout.len() as u64);
    assert_eq!(output.stdout.bytes(), stdout.as_bytes()[stdout.len() - 4096..]);
    assert!(output.stderr.bytes().ends_with(b"at line 49\n"));

    // The job counts as created before it fails, so it restarts.
    let mut twice = spec(&program, "signal", &["4"]);
    twice.configuration.insert("engine.process.created".into(), "signal".into());
    twice.restart = RestartStrategy::FixedDelay { attempts: 1, delay_ms: 1 };
    let job = cluster.admit(twice).await;
    assert!(first_output(&cluster, &job, JobState::Failed).await.is_some());
    assert_eq!(cluster.job(&job).await.attempt, 2);
    node.stop().await;
}
