//! Takes one job through every Flink REST route that nodes use, and collects the responses.
//!
//! Against a real Flink, `METASTORE_RECORD_FLINK` saves the responses as the recording of that version. Against the
//! fake, the test checks that the responses contain only fields that every recording has.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{env, fs};

use flink_api::cluster::{Cluster, ClusterError, Progress, SavepointRequest, Statistics};
use flink_api::responses::JobStatus;
use serde_json::{Value, json};

use super::Target;
use crate::flink::deployment::{settings, until, until_is};

const RECORDINGS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../domain/flink-api/testdata/responses");

/// The job under test, and the responses collected so far.
struct Recorder {
    flink: Cluster,
    job: String,
    dir: PathBuf,
    responses: BTreeMap<&'static str, Value>,
}

/// What the job does after a savepoint.
#[derive(PartialEq)]
enum AfterSavepoint {
    KeepRunning,
    Stop,
}

fn random_id() -> String {
    format!("{:032x}", rand::random::<u128>())
}

/// Polls an asynchronous operation until it ends, and returns its result.
async fn result_of(read: impl AsyncFn() -> Result<Progress, ClusterError>) -> Result<String, String> {
    until("the operation", async || match read().await.unwrap() {
        Progress::Ended(result) => Ok(result),
        other => Err(format!("{other:?}")),
    })
    .await
}

impl Recorder {
    /// Gets `path` until the response is not an empty list, and stores that response under `name`.
    /// A path without a leading slash is relative to the job's URL.
    async fn record(&mut self, name: &'static str, path: &str) {
        let path = if path.starts_with('/') { path.to_owned() } else { format!("/jobs/{}/{path}", self.job) };
        let read = async || self.flink.get(path.trim_end_matches('/')).await.unwrap();
        let response = until_is(name, read, |response| *response != json!([])).await;
        self.responses.insert(name, response);
    }

    async fn until_statistics(&self, is_wanted: impl Fn(&Statistics) -> bool) -> Statistics {
        until_is("the statistics", async || self.flink.statistics(&self.job).await.unwrap(), is_wanted).await
    }

    async fn submit(&self, savepoint: Option<&str>) -> Result<(), ClusterError> {
        let request = json!({
            "jobId": self.job, "entryClass": "Contract", "programArgsList": [self.dir.join("control")],
            "parallelism": 2, "savepointPath": savepoint, "flinkConfiguration": settings(&self.dir),
        });
        self.flink.run_jar(&self.dir.join("app.jar"), &request).await
    }

    /// Submits a second job, whose savepoint does not exist, and records its failure.
    async fn fail_to_restore(&mut self) {
        self.job = random_id();
        // The submission itself fails only if the job fails before Flink responds, so its result is ignored.
        let _ = self.submit(Some("file:/absent")).await;
        let read = async || self.flink.failure_in_result(&self.job).await.unwrap();
        let (class, cause) = until_is("the failure", read, Option::is_some).await.unwrap();
        assert!(cause.contains("Cannot find checkpoint or savepoint"), "{cause}");
        assert_eq!(class, "java.io.FileNotFoundException");
        self.record("failed-result", "execution-result").await;
    }

    async fn start_and_fail_once(&mut self) {
        let (flink, job, control) = (&self.flink, &self.job, self.dir.join("control"));
        assert_eq!(flink.job_status(job).await, Ok(None));
        self.submit(None).await.unwrap();
        self.until_statistics(|found| found.checkpoint.is_some()).await;
        // The job's tasks throw while its control file contains "fail".
        fs::write(&control, "fail").unwrap();
        until_is("a restart", async || flink.restarts(job).await.unwrap(), |count| *count > Some(0)).await;
        fs::write(&control, "").unwrap();
        // Wait until the job has restored a checkpoint, and has then completed one whose id is at least two higher.
        self.until_statistics(|found| match (&found.restored, &found.checkpoint) {
            (Some(restored), Some(latest)) => restored.id + 1 < latest.id,
            _ => false,
        })
        .await;
        let (exception_class, _) = flink.failure(job).await.unwrap();
        assert_eq!(exception_class, "java.lang.IllegalStateException");
        self.record("exceptions", "exceptions?maxExceptions=1").await;
    }

    async fn read_running_job(&mut self) {
        let read = async || self.flink.job_details(&self.job).await.unwrap();
        let details = until_is("metrics", read, |details| {
            details.is_fully_running()
                && details.vertices.iter().all(|vertex| vertex.metrics.read_records_complete)
        });
        let source = format!("vertices/{}", details.await.vertices[0].id);
        let checkpoint =
            self.until_statistics(|found| found.checkpoint.is_some()).await.checkpoint.unwrap().id;
        for (name, path) in [
            ("checkpoint-details", &*format!("checkpoints/details/{checkpoint}")),
            ("checkpoint-config", "checkpoints/config"),
            ("config", "/config"),
            ("settings", "/jobmanager/config"),
            ("overview", "/overview"),
            ("taskmanagers", "/taskmanagers"),
            ("taskmanager-metrics", "/taskmanagers/metrics?agg=max&get=Status.JVM.Threads.Count"),
            ("jobs", "/jobs"),
            ("jobs-overview", "/jobs/overview"),
            ("status", "status"),
            ("details", ""),
            ("job-config", "config"),
            ("job-metrics", "metrics?get=numRestarts"),
            ("requirements", "resource-requirements"),
            ("vertex", &source),
            (
                "vertex-metrics",
                &format!("{source}/subtasks/metrics?agg=sum,min&get=Source__orders.pendingRecords"),
            ),
        ] {
            self.record(name, path).await;
        }
    }

    /// Takes a savepoint in `dir`, and records the result under `name`. It repeats a successful request with the same
    /// trigger id, as a node that takes over the job may do.
    async fn savepoint(
        &mut self,
        name: &'static str,
        dir: &str,
        then: AfterSavepoint,
    ) -> Result<String, String> {
        let (flink, job, trigger) = (&self.flink, &self.job, &random_id());
        assert_eq!(flink.savepoint_progress(job, trigger).await, Ok(Progress::Unknown));
        let request = SavepointRequest {
            trigger,
            dir: Some(dir),
            stops: then == AfterSavepoint::Stop,
            is_native: false,
        };
        flink.request_savepoint(job, request).await.unwrap();
        let result = result_of(async || flink.savepoint_progress(job, trigger).await).await;
        if result.is_ok() {
            flink.request_savepoint(job, request).await.unwrap();
        }
        self.record(name, &format!("savepoints/{trigger}")).await;
        result
    }

    /// Triggers a checkpoint, and records its result under `name`.
    async fn checkpoint(&mut self, name: &'static str) -> Result<String, String> {
        let trigger = self.flink.trigger_checkpoint(&self.job).await.unwrap();
        let result = result_of(async || self.flink.checkpoint_progress(&self.job, &trigger).await).await;
        self.record(name, &format!("checkpoints/{trigger}")).await;
        result
    }

    /// Deletes the savepoint at `path`, and records the result under `name`.
    async fn dispose(&mut self, name: &'static str, path: &str) -> Result<String, String> {
        let trigger = self.flink.trigger_disposal(path).await.unwrap();
        let result = result_of(async || self.flink.disposal_progress(&trigger).await).await;
        self.record(name, &format!("/savepoint-disposal/{trigger}")).await;
        result
    }

    async fn take_snapshots_and_stop(&mut self) {
        let dir = format!("file://{}/savepoints", self.dir.display());
        self.savepoint("failed-savepoint", "nowhere://x", AfterSavepoint::KeepRunning).await.unwrap_err();
        self.checkpoint("checkpoint").await.unwrap();
        let savepoint = self.savepoint("savepoint", &dir, AfterSavepoint::KeepRunning).await.unwrap();
        let stop = self.savepoint("stop", &dir, AfterSavepoint::Stop).await.unwrap();
        let found =
            self.until_statistics(|found| found.savepoints.last().is_some_and(|last| last.stops)).await;
        assert_eq!(found.savepoints.last().unwrap().path, Some(stop));
        // The repeated requests must not have taken further savepoints.
        assert_eq!(self.dir.join("savepoints").read_dir().unwrap().count(), 2);
        self.record("checkpoints", "checkpoints").await;
        let status = async || self.flink.job_status(&self.job).await.unwrap();
        until_is("the end", status, |status| *status == Some(JobStatus::Finished)).await;
        // A checkpoint of a finished job fails, and so does the second disposal of a savepoint.
        self.checkpoint("failed-checkpoint").await.unwrap_err();
        self.dispose("disposal", &savepoint).await.unwrap();
        let cause = self.dispose("failed-disposal", &savepoint).await.unwrap_err();
        assert!(cause.contains("FileNotFoundException"), "{cause}");
    }
}

/// Removes stack frames and serialized exceptions, which would be most of a recording.
fn shorten(value: &mut Value) {
    match value {
        Value::Object(all) => {
            all.remove("serialized-throwable");
            all.values_mut().for_each(shorten);
        }
        Value::Array(all) => all.iter_mut().for_each(shorten),
        Value::String(text) => {
            *text = text.split_inclusive('\n').filter(|line| !line.starts_with("\tat ")).collect()
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// The path of a whole JSON document.
const ROOT: &str = "";

/// Returns the path and the type of each value, as in `.jobs.*.id: string`. `*` replaces every id and array index.
fn fields(value: &Value, path: &str) -> BTreeSet<String> {
    let key = |key: &str| {
        if flink_api::job_id::parse(key).is_some() { format!("{path}.*") } else { format!("{path}.{key}") }
    };
    match value {
        Value::Object(all) => all.iter().flat_map(|(name, value)| fields(value, &key(name))).collect(),
        Value::Array(all) => all.iter().flat_map(|value| fields(value, &key("*"))).collect(),
        Value::Null => BTreeSet::new(),
        Value::Bool(_) => [format!("{path}: boolean")].into(),
        Value::Number(_) => [format!("{path}: number")].into(),
        Value::String(_) => [format!("{path}: string")].into(),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_passes_through_every_route() {
    let (target, dir) = (Target::start().await, tempfile::tempdir().unwrap());
    fs::write(dir.path().join("app.jar"), &target.jar).unwrap();
    let mut recorder = Recorder {
        flink: target.client,
        job: random_id(),
        dir: dir.path().into(),
        responses: BTreeMap::new(),
    };
    recorder.start_and_fail_once().await;
    recorder.read_running_job().await;
    // The real cluster is configured to restart jobs with a fixed delay. The fake has Flink's exponential default.
    assert_eq!(recorder.flink.has_exponential_restarts(&recorder.job).await, Ok(!target.is_real));
    recorder.take_snapshots_and_stop().await;
    recorder.fail_to_restore().await;
    if !target.is_real {
        for file in fs::read_dir(RECORDINGS).unwrap().map(|entry| entry.unwrap().path()) {
            let recorded = fields(&serde_json::from_slice(&fs::read(&file).unwrap()).unwrap(), ROOT);
            let only_in_fake = &fields(&json!(recorder.responses), ROOT) - &recorded;
            assert_eq!(only_in_fake, BTreeSet::new(), "{}", file.display());
        }
    } else if env::var_os("METASTORE_RECORD_FLINK").is_some() {
        // Drop the other settings, which contain paths of the recording machine.
        let settings = recorder.responses.get_mut("settings").unwrap().as_array_mut().unwrap();
        settings.retain(|setting| setting["key"] == "jobmanager.scheduler");
        recorder.responses.values_mut().for_each(shorten);
        let lines: Vec<_> =
            recorder.responses.iter().map(|(name, response)| format!("{name:?}: {response}")).collect();
        let file =
            Path::new(RECORDINGS).join(format!("{}.json", recorder.flink.about().await.unwrap().version));
        fs::write(file, format!("{{\n{}\n}}\n", lines.join(",\n"))).unwrap();
    }
}
