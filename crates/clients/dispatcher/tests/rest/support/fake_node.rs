//! A fake node. It stores packages and claims jobs with the same transactions as a real node, but only simulates the
//! jobs. A job's entry class selects the simulated behaviour: see the constants below.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::extract::{Multipart, Path, Query, State};
use axum::routing::{get, post, put};
use axum::{Json, Router};
use client_runtime::node_api::{LOG_OFFSET, LOG_SIZE};
use futures_util::StreamExt;
use http::StatusCode;
use kv_client::mem::MemKv;
use kv_client::{Kv, TypedKey, WatchRequest};
use kv_types::{KeyRange, LeaseId};
use parking_lot::Mutex;
use records::jobs::{Ending, MainFailed, created, ended, main_failed, start_attempt};
use records::keys::{CopyKey, JobCancelKey, JobKey, JobOwnerKey, ManifestKey, PackageKey};
use records::nodes::{Register, register};
use records::packages::{BeginUse, begin_use};
use records::record::{
    Copy, CopyState, Exit, Job, JobState, Manifest, ManifestFile, Node, NodeRef, Package, PackageOrigin,
    PackageState, Policy, Role, Usage,
};
use records::testing::{claim, claimable};
use records::{JobId, PackageId, Scope, TxnBuilder, commit};
use serde_json::{Value, json};
use server_runtime::Shutdown;

/// main() creates the job, which finishes at once. Any class that the node does not know behaves like this.
pub(crate) const FINISHES: &str = "Finish";
/// main() creates the job, which completes the run. The job runs until it is cancelled.
pub(crate) const RUNS_FOREVER: &str = "Forever";
/// main() creates the job, which completes the run. The job then fails with "a task failed".
pub(crate) const FAILS_IN_TASK: &str = "FailTask";
/// main() fails with "boom: main threw" before it creates a job.
pub(crate) const THROWS_IN_MAIN: &str = "Throw";
/// main() blocks before it creates a job, so the run stays in progress until it is cancelled.
pub(crate) const BLOCKS_IN_MAIN: &str = "Block";
/// Like [`BLOCKS_IN_MAIN`], but the process cannot be killed.
pub(crate) const IGNORES_CANCEL: &str = "Stuck";

/// Returns the body of a `POST /jars/{id}/run` with this entry class.
pub(crate) fn run_body(entry_class: &str) -> String {
    json!({ "entryClass": entry_class }).to_string()
}

/// What the next PUT of a package does instead of succeeding.
enum PutFault {
    Reject { status: u16, text: String },
    Hang,
}

/// The stage that the end of an attempt reports. After a cancellation it is always `InMain`.
#[derive(PartialEq)]
enum Stage {
    InMain,
    JobCreated,
}

/// A handle to a fake node. Clones refer to the same node.
#[derive(Clone)]
pub(crate) struct FakeNode(Arc<Inner>);

struct Inner {
    kv: MemKv,
    me: NodeRef,
    lease: LeaseId,
    /// How often main() was started, by job.
    starts: Mutex<BTreeMap<JobId, usize>>,
    puts: AtomicUsize,
    next_put_fault: Mutex<Option<PutFault>>,
}

impl FakeNode {
    /// Starts a node that claims the jobs that are placed on it.
    pub(crate) async fn start(kv: MemKv, name: &str, slots: u32, shutdown: Shutdown) -> Self {
        let node = Self::start_non_claiming(kv, name, slots, shutdown.clone()).await;
        let claiming = node.clone();
        let end = shutdown.token();
        tokio::spawn(async move {
            tokio::select! { () = end.cancelled() => (), () = claiming.claim_jobs() => () }
        });
        node
    }

    /// Starts a node that accepts packages but never claims a job.
    pub(crate) async fn start_non_claiming(kv: MemKv, name: &str, slots: u32, shutdown: Shutdown) -> Self {
        let listener = tokio::net::TcpListener::bind(testkit::own_port()).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let lease = kv.grant(Duration::from_secs(15)).id;
        let mut node = Node {
            roles: vec![Role::Jobmaster],
            rest_address: None,
            node_address: Some(address),
            slots,
            version: "test".into(),
            java: None,
            single_enable: None,
            boot: format!("boot of {name} under {lease}"),
            started_at_ms: 0,
            work_dir: Some(format!("directory of {name}")),
            flink: None,
            flink_home: None,
            stopping: false,
            ..Default::default()
        };
        node.advertise(records::record::Capability::SYSTEM_PROPERTIES);
        let request = Register { name: name.into(), node, lease };
        let me = commit(&kv, &Scope::registration(), |view| register(view, &request)).await.unwrap().result;
        let inner = Inner {
            kv,
            me,
            lease,
            starts: Mutex::default(),
            puts: AtomicUsize::new(0),
            next_put_fault: Mutex::default(),
        };
        let node = Self(Arc::new(inner));
        let app = Router::new()
            .route("/livez", get(|| async { "ok" }))
            .route("/packages/{name}/{version}", put(put_package))
            .route("/packages/{name}/{version}/register", post(register_package))
            .route("/packages/{name}/{version}/verify", post(verify_package))
            .route("/blobs/{digest}", get(|| async { super::hello_jar() }))
            .route("/packages", get(|| async { Json(json!([])) }))
            .route("/jobs/{job}/attempts/{attempt}/{stream}", get(output))
            .layer(axum::extract::DefaultBodyLimit::disable())
            .with_state(node.clone());
        let end = shutdown.clone();
        tokio::spawn(async move {
            let _ = axum::serve(listener, app).with_graceful_shutdown(async move { end.begun().await }).await;
        });
        node
    }

    pub(crate) fn me(&self) -> NodeRef {
        self.0.me.clone()
    }

    /// Returns how often this node has started main(), over all jobs.
    pub(crate) fn starts(&self) -> usize {
        self.0.starts.lock().values().sum()
    }

    /// Returns how many PUTs of packages this node has received.
    pub(crate) fn puts(&self) -> usize {
        self.0.puts.load(Ordering::SeqCst)
    }

    /// Makes the next PUT of a package fail with this status and error text.
    pub(crate) fn reject_next_put(&self, status: u16, text: &str) {
        *self.0.next_put_fault.lock() = Some(PutFault::Reject { status, text: text.to_owned() });
    }

    /// Makes the next PUT of a package hang.
    pub(crate) fn hang_next_put(&self) {
        *self.0.next_put_fault.lock() = Some(PutFault::Hang);
    }

    /// Simulates the loss of the node by revoking its lease.
    pub(crate) fn die(&self) {
        self.0.kv.revoke(self.0.lease);
    }

    async fn claim_jobs(&self) {
        let kv = &self.0.kv;
        loop {
            // The range covers `/job/` and every `/job-*` prefix.
            let range = KeyRange::between("/job", "/job0");
            let request = WatchRequest { range, ..WatchRequest::default() };
            let mut watcher = kv.watch(request).await.unwrap();
            let view = records::View::load(kv, Scope::jobs()).await.unwrap();
            for (job, _) in claimable(&view, &self.0.me).unwrap() {
                let (me, lease) = (&self.0.me, self.0.lease);
                let claimed = commit(kv, &Scope::jobs(), |view| claim(view, &job, me, lease)).await;
                let Ok(claimed) = claimed else { continue };
                let node = self.clone();
                tokio::spawn(async move { node.run(job, claimed.result).await });
            }
            let _ = tokio::time::timeout(Duration::from_millis(500), watcher.batches.next()).await;
        }
    }

    /// Simulates one attempt of a claimed job. `epoch` is the fencing token of the claim.
    async fn run(&self, id: JobId, epoch: i64) {
        let kv = &self.0.kv;
        let view = records::View::load(kv, Scope::default().and_job(&id)).await.unwrap();
        let job = view.get(&JobKey::new(&id)).unwrap().unwrap().value;
        self.begin_uses(&id, &job, epoch).await;
        let packages: Vec<_> = job.packages().cloned().collect();
        let scope = Scope::start(&id, &packages, &self.0.me.node);
        let (started_at_ms, created_at_ms) = (1, 2);
        if commit(kv, &scope, |view| start_attempt(view, &id, epoch, started_at_ms)).await.is_err() {
            self.end(&id, epoch, JobState::Canceled, Stage::InMain, "cancelled before it was started").await;
            return;
        }
        *self.0.starts.lock().entry(id.clone()).or_default() += 1;
        // The class names that are literals here occur in the requests that were recorded from Flink.
        match job.spec.entry_class.as_deref() {
            Some(THROWS_IN_MAIN | "ThrowJob") => {
                self.end(&id, epoch, JobState::Failed, Stage::InMain, "boom: main threw").await;
            }
            Some("java.lang.String") => {
                let text = "Error: Main method not found in class java.lang.String";
                self.end(&id, epoch, JobState::Failed, Stage::InMain, text).await;
            }
            Some("NoJob") => {
                let text = "No jobs included in application.";
                self.end(&id, epoch, JobState::Failed, Stage::InMain, text).await;
            }
            Some(BLOCKS_IN_MAIN) => self.until_cancelled(&id, epoch).await,
            Some(IGNORES_CANCEL) => {}
            class => {
                let scope = Scope::default().and_job(&id);
                if commit(kv, &scope, |view| created(view, &id, epoch, created_at_ms)).await.is_err() {
                    self.end(&id, epoch, JobState::Canceled, Stage::InMain, "").await;
                } else if matches!(class, Some(RUNS_FOREVER | "ForeverJob")) {
                    self.until_cancelled(&id, epoch).await;
                } else if class == Some(FAILS_IN_TASK) {
                    self.end(&id, epoch, JobState::Failed, Stage::JobCreated, "a task failed").await;
                } else {
                    self.end(&id, epoch, JobState::Finished, Stage::JobCreated, "").await;
                }
            }
        }
    }

    /// Records that the job uses each of its packages on this node, as a real node does before it starts main().
    async fn begin_uses(&self, id: &JobId, job: &Job, epoch: i64) {
        for package in job.packages() {
            let request = BeginUse {
                package: package.id.clone(),
                op: package.op.clone(),
                me: self.0.me.clone(),
                lease: self.0.lease,
                holder: id.to_string(),
                job: Some(id.clone()),
                epoch: Some(epoch),
                attempt: 1,
                now_ms: 0,
            };
            self.ensure_copy(&package.id, &package.op).await;
            let scope = Scope::package(&package.id).and_key(&JobOwnerKey::new(id));
            commit(&self.0.kv, &scope, |view| begin_use(view, &request)).await.unwrap();
        }
    }

    /// Records a local copy of the package, as if the node had fetched it from a peer.
    async fn ensure_copy(&self, package: &PackageId, op: &str) {
        let key = CopyKey::new(package, &self.0.me.node);
        let copy = self.copy(op);
        let scope = Scope::default().and_key(&key);
        commit(&self.0.kv, &scope, |view| match view.get(&key)? {
            // A dispatcher may have asked this node to fetch a further copy.
            Some(found) if found.state != CopyState::Fetching => Ok(records::Plan::already(())),
            _ => Ok(TxnBuilder::new().if_unchanged_since(view, &key).put(&key, &copy).returning(())),
        })
        .await
        .unwrap();
    }

    fn copy(&self, op: &str) -> Copy {
        Copy {
            op: op.into(),
            state: CopyState::Present,
            incarnation: self.0.me.incarnation,
            bytes_done: 0,
            digest: None,
            uses: 0,
            error: None,
            disk_full: false,
            extra: Default::default(),
        }
    }

    async fn until_cancelled(&self, id: &JobId, epoch: i64) {
        let range = KeyRange::one(JobCancelKey::new(id).encode());
        // Watch from the first revision, because the cancel request may already exist.
        let request = WatchRequest { range, start_revision: 1, prev_kv: false };
        let mut watcher = self.0.kv.watch(request).await.unwrap();
        while let Some(Ok(batch)) = watcher.batches.next().await {
            if !batch.events.is_empty() {
                return self.end(id, epoch, JobState::Canceled, Stage::InMain, "killed").await;
            }
        }
    }

    async fn end(&self, id: &JobId, epoch: i64, state: JobState, stage: Stage, text: &str) {
        let exit =
            Exit { code: Some(1), signal: None, class: None, text: text.into(), extra: Default::default() };
        let ending = Ending { state, exit, created: stage == Stage::JobCreated, retention: 0, now_ms: 3 };
        let scope = Scope::default().and_job(id);
        if state == JobState::Failed {
            let failure = MainFailed { ending, ran_ms: 0, dice: 0 };
            let _ =
                commit(&self.0.kv, &scope, |view| main_failed(view, id, epoch, &failure, Usage::default()))
                    .await;
            return;
        }
        let _ = commit(&self.0.kv, &scope, |view| ended(view, id, epoch, &ending, Usage::default())).await;
    }
}

async fn put_package(
    State(node): State<FakeNode>,
    Path((name, version)): Path<(String, String)>,
    Query(query): Query<BTreeMap<String, String>>,
    mut parts: Multipart,
) -> (StatusCode, Json<Value>) {
    let mut files = Vec::new();
    while let Some(part) = parts.next_field().await.unwrap() {
        let path = part.file_name().unwrap_or_default().to_owned();
        let content = part.bytes().await.unwrap();
        let hash = blake3::hash(&content).to_hex().to_string();
        files.push(ManifestFile {
            path,
            size: content.len() as u64,
            hash,
            executable: false,
            extra: Default::default(),
        });
    }
    node.0.puts.fetch_add(1, Ordering::SeqCst);
    let fault = node.0.next_put_fault.lock().take();
    match fault {
        Some(PutFault::Hang) => return std::future::pending().await,
        Some(PutFault::Reject { status, text }) => {
            return (StatusCode::from_u16(status).unwrap(), Json(json!({ "errors": [text] })));
        }
        None => {}
    }
    let package = PackageId::new(&name, &version).unwrap();
    // Only a JAR gets a manifest, because no test reads the file list of another package.
    let is_jar = query["origin"] == "jar";
    let op = format!("{:032x}", rand::random::<u128>());
    let record = Package {
        op: op.clone(),
        state: PackageState::Ready,
        origin: match query["origin"].as_str() {
            "jar" => PackageOrigin::Jar,
            "private" => PackageOrigin::Private,
            _ => PackageOrigin::Icp,
        },
        coordinator: node.me(),
        epoch: 1,
        manifest: is_jar.then(|| op.clone()),
        uploading: false,
        bytes: files.iter().map(|file| file.size).sum(),
        files: files.len() as u64,
        policy: Policy::Copies(1),
        targets: vec![node.me().node],
        error: None,
        aborted: false,
        request: None,
        created_at_ms: 0,
        from: None,
        ownership: Default::default(),
        records_modes: false,
        is_reused: false,
        is_for_all_nodes: false,
        keeps_files: false,
        extra: Default::default(),
    };
    let (key, copy_key) = (PackageKey::new(&package), CopyKey::new(&package, &node.me().node));
    let copy = node.copy(&op);
    let manifest = Manifest { files, holders: vec![package.to_string()], ..Default::default() };
    let manifest_key = ManifestKey { digest: op };
    let done = commit(&node.0.kv, &Scope::package(&package), |_| {
        let txn = TxnBuilder::new().if_absent(&key).put(&key, &record).put(&copy_key, &copy);
        Ok(if is_jar { txn.put(&manifest_key, &manifest) } else { txn }.returning(()))
    })
    .await;
    done.unwrap();
    (StatusCode::OK, Json(json!({ "name": name, "version": version, "status": "READY" })))
}

/// Reports an intact copy.
async fn verify_package(Query(query): Query<BTreeMap<String, String>>) -> Json<Value> {
    Json(json!({ "op": query["op"], "files": 1, "rows": [], "left_off": 0 }))
}

/// Fails with 409, as if the nodes' files differed, and echoes the request's parameters.
async fn register_package(
    Path((name, version)): Path<(String, String)>,
    Query(query): Query<BTreeMap<String, String>>,
) -> (StatusCode, Json<Value>) {
    let row = json!({ "node": "n1", "file": format!("{name}@{version}"), "state": "DIFFERENT" });
    let body = json!({ "errors": ["they differ"], "reason": "NOT_EQUAL", "rows": [row], "asked": query });
    (StatusCode::CONFLICT, Json(body))
}

/// The maximum number of output bytes in one response.
const CHUNK_BYTES: usize = 10;
/// The byte range of standard error that the node pretends to have dropped.
const DROPPED: std::ops::Range<usize> = 25..35;

/// Serves one line of a job's output in chunks.
async fn output(
    Path((job, attempt, stream)): Path<(String, u32, String)>,
    Query(query): Query<BTreeMap<String, i64>>,
) -> ([(&'static str, String); 2], String) {
    let line = format!("{stream} of attempt {attempt} of {job}\n");
    let parameter = |name: &str| query.get(name).copied();
    let mut from = match parameter("offset").unwrap_or(0) {
        offset if offset < 0 => line.len().saturating_sub(offset.unsigned_abs() as usize),
        offset => (offset as usize).min(line.len()),
    };
    let limit = parameter("limit").map_or(CHUNK_BYTES, |limit| CHUNK_BYTES.min(limit as usize));
    let mut end = line.len().min(from + limit);
    if stream == "stderr" && DROPPED.contains(&from) {
        from = DROPPED.end;
        end = line.len().min(from + limit);
    } else if stream == "stderr" && from < DROPPED.start {
        end = end.min(DROPPED.start);
    }
    let headers = [(LOG_OFFSET, from.to_string()), (LOG_SIZE, line.len().to_string())];
    (headers, line[from..end].to_owned())
}
