//! Kills replicas of a real cluster until the store is unavailable (an *outage*) while a job runs. An operator
//! must still be able to read the job's last known status, marked as stale, and to kill the job.

use raft_tests::process_faults::processes_of;
use raft_tests::{JobCluster, RECOVERY, job_of, job_reaches, run_request};
use serde_json::{Value, json};
use testkit::eventually;

const EXIT_UNAVAILABLE: i32 = 3;
const EXIT_CONFLICT: i32 = 4;

/// Starts one dispatcher, one node and an endless job, whose run is named `forever`. During an outage, a node keeps a
/// job running only while the dispatchers promise not to move it. So this waits until the key that names the job's node
/// also lists those dispatchers (the *witnesses*).
async fn running_job(replicas: usize) -> (JobCluster, String) {
    let world = JobCluster::start(replicas, 1, 1, |options| options.set("node.lease", "15s"));
    let request = run_request(&world.upload().await, "forever", "OnceForever", &[&world.starts_file()]);
    let (rest, ctl) = (world.cluster.rest(0), world.cluster.ctl());
    assert_eq!(rest.post("/run-async", &request).await.unwrap().0, 200);
    let job = job_of(&rest, "forever").await;
    job_reaches(&rest, &job, "RUNNING").await;
    eventually(RECOVERY, "the owner key lists the witnesses", || {
        let owner = ctl.ok(&["get", &format!("/job-owner/{job}")]);
        if owner.contains("witnesses") { Ok(()) } else { Err(owner) }
    });
    (world, job)
}

/// Runs `metactl` as the admin, and returns its exit code, stdout and stderr.
fn metactl(world: &JobCluster, args: &[&str]) -> (Option<i32>, String, String) {
    let mut command = std::process::Command::new(testkit::binaries::path("metactl"));
    // `metactl` gets the dispatchers' addresses from a surviving replica, so with one replica it needs the flag.
    if world.cluster.endpoints.len() == 1 {
        command.args(["--dispatcher", &world.cluster.dispatchers[0]]);
    }
    let output = command.arg("--context").arg(world.cluster.context()).args(args).output().unwrap();
    let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    (output.status.code(), stdout, stderr)
}

fn wait_for_stale_output(world: &JobCluster, args: &[&str], expected: &str) {
    eventually(RECOVERY, &format!("{args:?} shows {expected}"), || {
        let (code, stdout, stderr) = metactl(world, args);
        // The warning says that the records "are at least N old", and counts the processes that "still run".
        let is_marked_stale = code == Some(EXIT_UNAVAILABLE)
            && stderr.contains("are at least")
            && stderr.contains("still run: 1;");
        if is_marked_stale && stdout.contains(expected) {
            Ok(())
        } else {
            Err(format!("{code:?}\n{stdout}\n{stderr}"))
        }
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_quorum_the_last_known_status_is_served_and_other_requests_fail() {
    let (world, job) = running_job(3).await;
    let ctl = world.cluster.ctl();
    let [valid, revoked] = ["valid", "revoked"].map(|name| {
        world.cluster.rest_with_token(0, Some(ctl.ok(&["token", "create", name, "--role", "admin"]).trim()))
    });
    ctl.ok(&["token", "revoke", "revoked"]);
    // A linearizable read makes replica-3, which will survive, apply both tokens and the revocation.
    world.cluster.ctl_at(&world.cluster.endpoints[2]).ok(&["get", "any"]);
    world.cluster.kill("replica-1");
    world.cluster.kill("replica-2");
    wait_for_stale_output(&world, &["run", "list"], "forever");
    wait_for_stale_output(&world, &["run", "describe", "forever"], &job);
    let status: Value =
        serde_json::from_str(&metactl(&world, &["-o", "json", "cluster", "status"]).1).unwrap();
    let running = &status["outage"]["nodes"][0]["jobs"][0];
    assert_eq!((&status["verdict"], &running["job"]), (&json!("no quorum"), &json!(job)), "{status}");
    // The job may run for what remains of `node.outage-timeout`, which is 30 minutes.
    assert!((1_500_000..1_800_000).contains(&running["limit-in-ms"].as_u64().unwrap()));

    for page in ["/ui/runs", "/ui/runs/forever", "/ui/outage"] {
        let html = valid.text(page).await;
        assert!(html.contains("forever") && html.contains("The store has no quorum"), "{page}: {html}");
    }
    // A revoked token stays invalid, and a valid token can neither read the job's output nor kill the job: that needs
    // the admin's certificate. `injects` declares the errors that the servers are expected to log.
    world.cluster.faults().injects("the token is invalid or was revoked");
    world.cluster.faults().injects("cannot verify the token");
    assert_eq!(revoked.get("/outage").await.unwrap().0, 401);
    assert_eq!(valid.get(&format!("/ui/jobs/{job}/output")).await.unwrap().0, 503);
    assert_eq!(valid.post(&format!("/outage/jobs/{job}/kill"), &json!({})).await.unwrap().0, 503);
    assert_eq!(valid.get("/run-async/forever").await.unwrap().0, 503, "stale data needs an opt-in header");
}

#[tokio::test(flavor = "multi_thread")]
async fn without_any_replica_an_admin_reads_and_kills_a_job_which_then_stays_cancelled() {
    let (mut world, job) = running_job(1).await;
    assert_eq!(metactl(&world, &["job", "kill", &job]).0, Some(EXIT_CONFLICT), "rejected: no outage yet");
    world.cluster.kill("replica-1");
    wait_for_stale_output(&world, &["job", "list"], &job);
    wait_for_stale_output(&world, &["job", "logs", &job[..8]], "OnceForever job=");

    // Without a store, the restarted dispatcher learns of the node only when the node asks it not to move the job.
    world.cluster.kill("dispatcher-1");
    world.cluster.restart("dispatcher-1");
    eventually(RECOVERY, "cluster status lists the job", || {
        let (_, stdout, stderr) = metactl(&world, &["cluster", "status"]);
        if stdout.contains(&job) { Ok(()) } else { Err(stderr) }
    });
    let (code, stdout, stderr) = metactl(&world, &["job", "kill", "forever"]);
    assert_eq!((code, stdout), (Some(0), format!("killed main of job {job} on jobmaster-1\n")), "{stderr}");
    assert!(processes_of(&job).is_empty());

    // After these restarts, only the node's disk has a record of the kill.
    world.cluster.kill("dispatcher-1");
    world.cluster.kill("jobmaster-1");
    world.cluster.restart_all(&["replica-1", "dispatcher-1", "jobmaster-1"]);
    job_reaches(&world.cluster.rest(0), &job, "CANCELED").await;
    assert_eq!(world.starts_of(&job).len(), 1);
}
