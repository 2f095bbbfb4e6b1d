//! Tests the verdicts of `endpoint health` and `cluster status` as replicas fail.

use std::time::Duration;

use testkit::{Cluster, ClusterOptions, eventually};

const EXIT_OK: i32 = 0;
const EXIT_UNAVAILABLE: i32 = 3;
const EXIT_DEGRADED: i32 = 6;

#[test]
fn a_degraded_cluster_and_one_without_a_quorum_get_different_verdicts() {
    let (replicas, dispatchers, nodes) = (3, 0, 0);
    let cluster = Cluster::start(&ClusterOptions::new(replicas, dispatchers, nodes));
    let await_verdict = |command: &str, code: i32, verdict: &str| {
        let args: Vec<&str> = ["--command-timeout", "2s"].into_iter().chain(command.split(' ')).collect();
        // An election may be in progress at first.
        eventually(Duration::from_secs(15), verdict, || {
            let output = cluster.ctl().run(&args);
            let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
            if output.status.code() == Some(code) && text.contains(verdict) { Ok(()) } else { Err(text) }
        });
    };
    // `endpoint health` fails if any replica is down. While there is a quorum, `cluster status` fails only with `--check`.
    cluster.kill("replica-3");
    await_verdict("endpoint health", EXIT_UNAVAILABLE, "degraded: 2 of 3");
    await_verdict("cluster status", EXIT_OK, "verdict: degraded\nreason: 2 of 3");
    await_verdict("cluster status --check", EXIT_DEGRADED, " is down: cannot reach ");
    cluster.kill("replica-2");
    await_verdict("endpoint health --cluster", EXIT_UNAVAILABLE, "no quorum: 1 of 3");
    await_verdict("cluster status", EXIT_UNAVAILABLE, "verdict: no quorum\nreason: 1 of 3");
}
