//! Tests Metastore under faults, in a deterministic simulator and with real processes. Start with
//! `raft-tests/README.md`, which maps each property to its checker.
//!
//! This file has the helpers for tests with real processes. A client submits a *run* under a *trigger* id, which is an
//! idempotency key. The run creates one job, and each start of that job is an *attempt*. The jobs are shell scripts
//! that need no JVM (`testkit::fake_java`). A `Once` job records its start, and a `Locked` job records overlaps.

pub mod checkers;
pub mod controls;
pub mod graph;
pub mod history;
pub mod invariants;
pub mod measurements;
pub mod process_faults;
pub mod rounds;
#[cfg(feature = "sim")]
pub mod sim;
pub mod soak;
#[cfg(feature = "sim")]
pub mod workload;

use std::time::Duration;

use kv_client::{EtcdKv, EtcdOptions};
use serde_json::{Value, json};
use testkit::{Cluster, ClusterOptions, Rest, eventually_async};

/// Timeout for recovery from a fault: an election, a lease expiry or a job's failover.
pub const RECOVERY: Duration = Duration::from_secs(60);

/// A cluster whose `java` is the shell script of `testkit::fake_java`.
pub struct JobCluster {
    /// The store's replicas, the dispatchers (REST servers), and the nodes (jobmasters), which run jobs.
    pub cluster: Cluster,
    /// Directory for the files that jobs write.
    pub scratch: tempfile::TempDir,
}

impl JobCluster {
    /// Starts the cluster. `configure` can change its options.
    pub fn start(
        replicas: usize,
        dispatchers: usize,
        jobmasters: usize,
        configure: impl FnOnce(ClusterOptions) -> ClusterOptions,
    ) -> Self {
        let scratch = testkit::sandbox::writable_directory();
        let options = ClusterOptions::new(replicas, dispatchers, jobmasters)
            .java(testkit::fake_java::SCRIPT)
            .share(scratch.path());
        Self { cluster: Cluster::start(&configure(options)), scratch }
    }

    /// Uploads a placeholder JAR, which the script never opens, and returns its id.
    pub async fn upload(&self) -> String {
        self.cluster.rest(0).upload("app.jar", b"PK\x05\x06 stands in for a jar".to_vec()).await
    }

    /// Returns one line, `JOBID ATTEMPT`, for each start of a `Once` or `OnceForever` job.
    pub fn starts(&self) -> Vec<String> {
        let text = std::fs::read_to_string(self.starts_file()).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    /// Returns the lines of [`Self::starts`] that belong to one job.
    pub fn starts_of(&self, job: &str) -> Vec<String> {
        self.starts().into_iter().filter(|line| line.starts_with(job)).collect()
    }

    /// Panics if two attempts of a `Locked` job ran at the same time.
    pub fn assert_no_overlap(&self) {
        let path = self.scratch.path().join("overlaps");
        let overlaps = std::fs::read_to_string(path).unwrap_or_default();
        assert!(overlaps.is_empty(), "two attempts of a job overlapped: {overlaps}");
    }

    /// Returns the path of the file in which jobs record their starts.
    pub fn starts_file(&self) -> String {
        self.scratch.path().join("starts").display().to_string()
    }
}

/// Returns a store client that connects to `endpoints` as the cluster's administrator.
pub fn store_client(cluster: &Cluster, endpoints: &[String], options: EtcdOptions) -> EtcdKv {
    let urls = endpoints.iter().map(|endpoint| cluster.url(endpoint));
    EtcdKv::connect_with(urls, options, cluster.connector()).expect("the endpoints are valid")
}

/// Builds the body of a `POST /run-async`.
pub fn run_request(jar: &str, trigger: &str, class: &str, args: &[&str]) -> Value {
    json!({"jarId": jar, "triggerId": trigger, "entryClass": class, "programArgsList": args, "parallelism": 1})
}

/// Waits until the submission has a result (COMPLETED), and returns the job's id. The job may still be running. Panics
/// if the submission failed.
pub async fn job_of(rest: &Rest, trigger: &str) -> String {
    let path = format!("/run-async/{trigger}");
    eventually_async(RECOVERY, &format!("run {trigger} completes"), || async {
        let (status, body) = rest.get(&path).await.map_err(|e| e.to_string())?;
        if status != 200 || body["status"]["id"] != "COMPLETED" {
            return Err(format!("{status} {body}"));
        }
        match body["operation"]["jobid"].as_str() {
            Some(id) => Ok(id.to_owned()),
            None => panic!("run {trigger} failed: {body}"),
        }
    })
    .await
}

/// Waits until a node has claimed the run's job, and returns the node's name.
pub async fn owner_of(rest: &Rest, trigger: &str) -> String {
    let path = format!("/run-async/{trigger}");
    eventually_async(RECOVERY, "the job has an owner", || async {
        let (_, body) = rest.get(&path).await.map_err(|error| error.to_string())?;
        body["run"]["job-node"].as_str().map(str::to_owned).ok_or_else(|| body.to_string())
    })
    .await
}

/// Waits until the job is in `state`.
pub async fn job_reaches(rest: &Rest, job: &str, state: &str) {
    let path = format!("/jobs/{job}/status");
    eventually_async(RECOVERY, &format!("job {job} is {state}"), || async {
        let (status, body) = rest.get(&path).await.map_err(|e| e.to_string())?;
        if status == 200 && body["status"] == state { Ok(()) } else { Err(format!("{status} {body}")) }
    })
    .await;
}

/// Returns the ids that `GET /jobs` lists.
pub async fn job_ids(rest: &Rest) -> Vec<String> {
    let body = rest.get_ok("/jobs").await;
    let jobs = body["jobs"].as_array().unwrap_or_else(|| panic!("no jobs in {body}"));
    jobs.iter().filter_map(|job| job["id"].as_str()).map(str::to_owned).collect()
}
