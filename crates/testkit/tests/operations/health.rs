//! Tests the verdicts of `endpoint health` and `cluster status` as replicas fail.

use std::time::Duration;

use testkit::{Cluster, ClusterOptions, eventually};

#[test]
fn a_degraded_cluster_and_one_without_a_quorum_get_different_verdicts() {
    let cluster = Cluster::start(&ClusterOptions::new(3, 0, 0));
    let await_verdict = |command: &str, code: i32, verdict: &str| {
        let args: Vec<&str> = ["--command-timeout", "2s"].into_iter().chain(command.split(' ')).collect();
        // An election may be in progress at first.
        eventually(Duration::from_secs(15), verdict, || {
            let output = cluster.ctl().run(&args);
            let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
            if output.status.code() == Some(code) && text.contains(verdict) { Ok(()) } else { Err(text) }
        });
    };
    cluster.kill("replica-3");
    await_verdict("endpoint health", 3, "degraded: 2 of 3");
    await_verdict("cluster status", 0, "verdict: degraded\nreason: 2 of 3");
    await_verdict("cluster status --check", 6, " is down: cannot reach ");
    cluster.kill("replica-2");
    await_verdict("endpoint health --cluster", 3, "no quorum: 1 of 3");
    await_verdict("cluster status", 3, "verdict: no quorum\nreason: 1 of 3");
}
