//! Tests the README's three uses on real processes: deploy replicas, submit through any dispatcher, and query any replica.
//!
//! This is the only cluster that a plain `cargo test` starts, so it must pass on any machine. Its timeouts are long,
//! and it repeats every request that a slow store may fail.

use std::time::Duration;

use serde_json::{Value, json};
use testkit::{Cluster, ClusterOptions, Rest, binaries, eventually, eventually_async, sandbox};

const TIMEOUT: Duration = Duration::from_secs(240);
/// Stands in for `java`, and records each start of a job in the file that its last argument names.
const JAVA: &str = r#"#!/bin/sh
[ "$1" = -version ] && { echo 'openjdk version "17.0.0"' >&2; exit 0; }
shift $(($# - 1))
echo "$JOB_ID $JOB_ATTEMPT" >> "$1"
"#;

/// Repeats a request until it gets the status 200, and returns the body.
async fn retry_until_ok(what: &str, request: impl AsyncFn() -> reqwest::Result<(u16, Value)>) -> Value {
    eventually_async(TIMEOUT, what, || async {
        match request().await {
            Ok((200, body)) => Ok(body),
            Ok((status, body)) if status < 500 => panic!("{what} was rejected with {status}: {body}"),
            failure => Err(format!("{failure:?}")),
        }
    })
    .await
}

#[tokio::test]
async fn a_run_submitted_to_two_dispatchers_is_one_finished_job_on_every_replica() {
    let files = sandbox::writable_directory();
    let (replicas, dispatchers, nodes) = (3, 2, 2);
    let options = ClusterOptions::new(replicas, dispatchers, nodes)
        .java(JAVA)
        .share(files.path())
        .set("raft.election.min", "3s")
        .set("raft.election.max", "5s")
        .set("node.lease", "2m");
    let cluster = Cluster::start(&options);
    // Tolerate "store unavailable" errors in the logs, because a machine that stalls has the same effect as an outage.
    cluster.faults().injects_outage();

    // Submit the same trigger id to both dispatchers. The job must run exactly once.
    let starts = files.path().join("starts");
    let jar = std::fs::read(binaries::root().join("examples/hello.jar")).unwrap();
    let request = json!({ "triggerId": "first", "programArgsList": [starts] });
    for dispatcher in [cluster.rest(0), cluster.rest(1)] {
        let response =
            retry_until_ok("the submission", async || dispatcher.submit_jar(&request, &jar).await).await;
        assert_eq!(response, json!({ "request-id": "first" }));
    }

    eventually(TIMEOUT, "the end of the job", || {
        let output = cluster.ctl_at(&cluster.endpoints[1]).run(&["run", "wait", "first", "--timeout", "30s"]);
        if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
    });
    let starts = std::fs::read_to_string(starts).unwrap();
    assert_eq!(starts.lines().count(), 1, "main() ran more than once:\n{starts}");
    let job = starts.split(' ').next().unwrap();

    // Every replica serves the result, even without a dispatcher.
    cluster.kill("dispatcher-1");
    cluster.kill("dispatcher-2");
    for endpoint in &cluster.endpoints {
        // Without a token, the client presents the administrator's certificate.
        let token = None;
        let replica = Rest::secured(&cluster.url(endpoint), cluster.context().parent().unwrap(), token);
        let run = retry_until_ok("the run's status", async || replica.get("/run-async/first").await).await;
        assert_eq!(run["operation"]["jobid"], job, "at {endpoint}: {run}");
        let jobs = retry_until_ok("the list of jobs", async || replica.get("/jobs").await).await;
        assert_eq!(jobs, json!({ "jobs": [{ "id": job, "status": "FINISHED" }] }), "at {endpoint}");
    }
}
