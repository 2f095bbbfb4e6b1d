//! Serves Flink's REST API for tests.
//!
//! The state of each job is a file, which the script that stands in for Flink's client writes too. A job of the class
//! `Contract` also has an [`Execution`], with checkpoints, savepoints, vertices and metrics.

mod execution;
pub(crate) mod processes;
mod responses;
mod routes;

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use axum::extract::{Multipart, Path as UrlPath, State};
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Json, Response};
use axum::routing::{delete, get, post};
use http::StatusCode;
use parking_lot::{Mutex, MutexGuard};
use records::JobId;
use serde_json::{Value, json};

pub(crate) use self::execution::{Execution, Submission, local};
use super::flink_main;
use crate::common::TIMEOUT;

/// How long the responses with a job's details, checkpoint statistics and exceptions are cached.
const CACHE_MS: u64 = 1000;

/// What a JobManager has in memory, and the faults that a test has turned on.
#[derive(Default)]
pub(crate) struct Memory {
    pub executions: BTreeMap<JobId, Execution>,
    /// The slots of each registered TaskManager.
    pub task_managers: BTreeMap<String, u32>,
    /// The result of each asynchronous operation, such as a savepoint, by its trigger id.
    pub operations: BTreeMap<String, Value>,
    /// Operations on a hanging job are reported as in progress until this time.
    hangs_until_ms: u64,
    /// The cached responses by request, each with the time at which it was cached.
    cache: BTreeMap<String, (u64, Value)>,
    /// No request gets a response.
    pub is_hung: bool,
    /// Operations take effect, but are reported as in progress.
    pub withholds_results: bool,
    /// Jobs start empty, as if their program overrode the savepoint.
    pub ignores_savepoints: bool,
    /// A field that is removed from all responses about jobs and slots.
    pub omitted_field: Option<&'static str>,
    /// Flink's description of a restart strategy that the program sets.
    pub restart_strategy: Option<&'static str>,
    /// True if main() has thrown an `Error`. As in Flink 1.20, a placeholder job is then listed, which has no details.
    pub lists_placeholder_job: bool,
    /// True after `DELETE /cluster`.
    pub is_shut_down: bool,
}

/// A fake JobManager, which keeps the states of its jobs in the files of a directory.
pub(crate) struct FakeFlink {
    dir: tempfile::TempDir,
    /// While true, `GET /jobs` fails as during a leader election.
    pub has_no_leader: AtomicBool,
    /// The number of JobManager starts. A test increments it to simulate a restart.
    pub starts: AtomicUsize,
    /// Whether `GET /jobs` omits all jobs.
    pub omits_jobs: AtomicBool,
    /// Whether every job restarts between two requests for the overview.
    pub is_looping: AtomicBool,
    /// The number of restarts that `is_looping` has caused.
    restarts: AtomicUsize,
    memory: Mutex<Memory>,
}

type Shared = State<Arc<FakeFlink>>;

impl FakeFlink {
    /// Starts the server, and returns it with its address.
    pub(crate) async fn start() -> (Arc<Self>, String) {
        let flink = Arc::new(Self {
            dir: tempfile::tempdir().unwrap(),
            has_no_leader: AtomicBool::new(false),
            starts: AtomicUsize::new(1),
            omits_jobs: AtomicBool::new(false),
            is_looping: AtomicBool::new(false),
            restarts: AtomicUsize::new(0),
            memory: Mutex::default(),
        });
        let app = axum::Router::new()
            .route(
                "/config",
                get(|| async { Json(json!({ "flink-version": "1.20.5", "refresh-interval": CACHE_MS })) }),
            )
            .route("/jobmanager/config", get(settings))
            .route("/jobs", get(jobs))
            .route("/jobs/overview", get(overview))
            .route("/jobs/{id}/status", get(status))
            .route("/jobs/{id}", axum::routing::patch(cancel))
            .route("/jobs/{id}/exceptions", get(exceptions))
            .route("/jars/upload", post(upload))
            .route("/jars/{id}", delete(remove))
            .route("/jars/{id}/run", post(run))
            .layer(from_fn_with_state(flink.clone(), routes::serve))
            .with_state(flink.clone());
        // Serve the same routes below a path prefix too, as a reverse proxy does.
        let app = app.clone().nest("/prefix", app);
        let listener = tokio::net::TcpListener::bind(testkit::own_port()).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move { axum::serve(listener, app).await });
        (flink, address)
    }

    /// Advances the running jobs to the present, and returns the locked state.
    pub(crate) fn memory(&self) -> MutexGuard<'_, Memory> {
        let mut memory = self.memory.lock();
        let Memory { executions, task_managers, .. } = &mut *memory;
        for execution in executions.values_mut().filter(|execution| self.is_running(&execution.id)) {
            execution.advance(task_managers);
        }
        memory
    }

    pub(crate) fn is_running(&self, job: &JobId) -> bool {
        self.state(job).as_deref() == Some("RUNNING")
    }

    /// Starts a job of the class `Contract`. The job fails if its savepoint is missing.
    pub(crate) fn submit(&self, id: &JobId, mut submission: Submission) {
        let mut memory = self.memory();
        if memory.ignores_savepoints {
            submission.savepoint = None;
        }
        let execution = Execution::new(id, submission);
        self.set(id, if execution.restore_failure.is_some() { "FAILED" } else { "RUNNING" });
        memory.executions.insert(id.clone(), execution);
    }

    /// Loses a job as a JobManager without high availability does when it dies, just after a checkpoint.
    pub(crate) fn lose(&self, job: &JobId) {
        let mut memory = self.memory();
        memory.executions.remove(job).unwrap().checkpoint();
        fs::remove_file(self.state_file(job)).unwrap();
    }

    pub(crate) fn path(&self) -> &Path {
        self.dir.path()
    }

    fn state_file(&self, job: &JobId) -> PathBuf {
        self.path().join(format!("job.{job}"))
    }

    /// Sets the job's state, and creates the job if necessary.
    pub(crate) fn set(&self, job: &JobId, state: &str) {
        // A request must not see an empty file.
        let file = tempfile::NamedTempFile::new_in(self.path()).unwrap();
        fs::write(&file, state).unwrap();
        file.persist(self.state_file(job)).unwrap();
    }

    pub(crate) fn state(&self, job: &JobId) -> Option<String> {
        fs::read_to_string(self.state_file(job)).ok().map(|state| state.trim().to_owned())
    }

    fn ids(&self) -> Vec<JobId> {
        let files = fs::read_dir(self.path()).unwrap().map(|file| file.unwrap().file_name());
        let ids = files.filter_map(|name| name.to_str()?.strip_prefix("job.")?.parse().ok());
        ids.collect()
    }

    fn jar(&self, id: &str) -> PathBuf {
        self.path().join(format!("jar.{id}"))
    }

    /// Counts the JARs that were uploaded and not deleted.
    pub(crate) fn jars(&self) -> usize {
        let files = fs::read_dir(self.path()).unwrap();
        files.filter(|file| file.as_ref().unwrap().file_name().to_str().unwrap().starts_with("jar.")).count()
    }

    /// Returns how often main() was started.
    pub(crate) fn main_starts(&self) -> usize {
        fs::read_to_string(self.path().join("starts")).unwrap_or_default().lines().count()
    }
}

/// `GET /jobmanager/config`: `web.tmpdir` changes with each start, which is how a node detects a restart.
async fn settings(State(flink): Shared) -> Json<Value> {
    let directory = format!("/tmp/flink-web-{}", flink.starts.load(Ordering::SeqCst));
    Json(json!([{ "key": "web.tmpdir", "value": directory }]))
}

async fn jobs(State(flink): Shared) -> Response {
    if flink.has_no_leader.load(Ordering::SeqCst) {
        let why = json!({ "errors": ["Service temporarily unavailable due to an ongoing leader election."] });
        return (StatusCode::SERVICE_UNAVAILABLE, Json(why)).into_response();
    }
    let ids = if flink.omits_jobs.load(Ordering::SeqCst) { Vec::new() } else { flink.ids() };
    let jobs: Vec<Value> =
        ids.iter().filter_map(|id| Some(json!({ "id": id.as_str(), "status": flink.state(id)? }))).collect();
    Json(json!({ "jobs": jobs })).into_response()
}

async fn overview(State(flink): Shared) -> Json<Value> {
    // A job without an execution reports the count of restarts as its modification time, so each restart changes it.
    let new_restarts = if flink.is_looping.load(Ordering::SeqCst) { 1 } else { 0 };
    let restarts = flink.restarts.fetch_add(new_restarts, Ordering::SeqCst);
    let memory = flink.memory();
    let row = |id: &JobId| {
        let modified =
            memory.executions.get(id).map_or(restarts as u64, |execution| execution.running_since_ms);
        let tasks = json!({
            "total": 2, "running": 2, "created": 0, "scheduled": 0, "deploying": 0, "initializing": 0, "finished": 0,
        });
        let name = memory.executions.contains_key(id).then_some("contract");
        let name = if memory.lists_placeholder_job { Some("(application driver)") } else { name };
        json!({ "jid": id.as_str(), "name": name, "state": flink.state(id), "last-modification": modified, "tasks": tasks })
    };
    Json(json!({ "jobs": flink.ids().iter().map(row).collect::<Value>() }))
}

async fn status(State(flink): Shared, UrlPath(id): UrlPath<String>) -> (StatusCode, Json<Value>) {
    let unknown = "<Exception on server side:\na.FlinkJobNotFoundException: Could not find Flink job\n\tat x";
    match flink.state(&id.parse().unwrap()) {
        Some(state) => (StatusCode::OK, Json(json!({ "status": state }))),
        None => (
            StatusCode::INTERNAL_SERVER_ERROR,
            Json(json!({ "errors": ["Internal server error.", unknown] })),
        ),
    }
}

async fn cancel(State(flink): Shared, UrlPath(id): UrlPath<String>) -> (StatusCode, Json<Value>) {
    flink.set(&id.parse().unwrap(), "CANCELED");
    (StatusCode::ACCEPTED, Json(json!({})))
}

/// `GET /jobs/:id/exceptions`: the exception's class is read from the file `class.<id>`, and defaults to `a.B`.
async fn exceptions(State(flink): Shared, UrlPath(id): UrlPath<String>) -> Json<Value> {
    let class_file = fs::read_to_string(flink.path().join(format!("class.{id}")));
    let class = class_file.as_deref().unwrap_or("a.B").trim();
    let trace = format!("{class}: a task failed\n\tat x\nCaused by: c.D: boom\n\tat y");
    Json(json!({ "exceptionHistory": { "entries": [{ "exceptionName": class, "stacktrace": trace }] } }))
}

/// `POST /jars/upload`: stores the JAR under an id that ends in the file's name.
async fn upload(State(flink): Shared, mut form: Multipart) -> Json<Value> {
    let part = form.next_field().await.unwrap().unwrap();
    let id = format!("{:x}_{}", rand::random::<u64>(), part.file_name().unwrap());
    fs::write(flink.jar(&id), part.bytes().await.unwrap()).unwrap();
    Json(json!({ "filename": format!("/tmp/flink-web-upload/{id}"), "status": "success" }))
}

async fn remove(State(flink): Shared, UrlPath(id): UrlPath<String>) -> Json<Value> {
    fs::remove_file(flink.jar(&id)).unwrap();
    Json(json!({}))
}

/// `POST /jars/:id/run`: runs main(), which continues even if the client disconnects. The entry class, a constant of
/// `flink_main`, selects what it does.
async fn run(
    State(flink): Shared,
    UrlPath(id): UrlPath<String>,
    Json(request): Json<Value>,
) -> (StatusCode, Json<Value>) {
    assert!(flink.jar(&id).exists(), "{id} was not uploaded");
    tokio::spawn(run_main(flink, request)).await.unwrap()
}

async fn run_main(flink: Arc<FakeFlink>, request: Value) -> (StatusCode, Json<Value>) {
    let class = request["entryClass"].as_str().unwrap();
    let mut starts = OpenOptions::new().create(true).append(true).open(flink.path().join("starts")).unwrap();
    writeln!(starts, "{class}").unwrap();
    fs::write(flink.path().join("request"), request.to_string()).unwrap();
    let until_resumed = async || {
        // The first argument is the cluster's directory, and the second is the file to wait for.
        let file = PathBuf::from(request["programArgsList"][1].as_str().unwrap());
        testkit::eventually_async(TIMEOUT, "main() is resumed", || async {
            if file.exists() { Ok(()) } else { Err(String::new()) }
        })
        .await;
    };
    let error_response = |cause: &str| {
        let trace = format!("a.B: Could not execute application.\n\tat x\nCaused by: {cause}\n\tat y");
        (StatusCode::BAD_REQUEST, Json(json!({ "errors": [trace] })))
    };
    match class {
        // The response of a proxy after main() has killed the JobManager.
        flink_main::KILLS_JOB_MANAGER => {
            return (StatusCode::BAD_GATEWAY, Json(json!({ "errors": ["gone"] })));
        }
        flink_main::THROWS => return error_response("java.lang.IllegalStateException: boom"),
        flink_main::SUBMITS_WHEN_FILE_EXISTS => until_resumed().await,
        _ => {}
    }
    let job = request["jobId"].as_str().unwrap();
    if flink.state(&job.parse().unwrap()).is_some() {
        return error_response("org.apache.flink.runtime.client.DuplicateJobSubmissionException");
    }
    if class == "Contract" {
        flink.submit(&job.parse().unwrap(), Submission::of_request(&request));
    } else {
        flink.set(&job.parse().unwrap(), "RUNNING");
    }
    if class == flink_main::SUBMITS_THEN_THROWS_WHEN_FILE_EXISTS {
        until_resumed().await;
    }
    match class {
        flink_main::SUBMITS_TWO_JOBS => {
            error_response("org.apache.flink.runtime.client.DuplicateApplicationSubmissionException")
        }
        flink_main::SUBMITS_THEN_THROWS | flink_main::SUBMITS_THEN_THROWS_WHEN_FILE_EXISTS => {
            error_response("java.lang.IllegalStateException: boom")
        }
        _ => (StatusCode::OK, Json(json!({ "jobid": job }))),
    }
}
