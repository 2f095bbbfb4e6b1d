//! Runs a small cluster in one process: an in-memory store, jobmaster nodes, and a stand-in for the dispatcher's
//! scheduler.
//!
//! Jobs are real processes. `tests/fake-java.sh` stands in for `java`, and a job's entry class selects what it does.
//! [`fake_main`] names those classes.

pub(crate) mod fake_main;
pub(crate) mod package_faults;
pub(crate) mod requests;

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use job_guard::spec::AttemptDir;
use jobmaster::{Node, NodeConfig, NodeError, NodeOptions};
use kv_client::testing::faulty::Faulty;
use kv_client::{Kv, MemKv, Stored};
use kv_types::PutRequest;
use package_files::peer;
use records::jobs::{Drive, drive, ownerless};
use records::keys::{JobKey, PackageKey};
use records::nodes::{cancel_drain, drain};
use records::packages::finish;
use records::record::{Exit, Job, JobSpec, JobState, NodeRef, PackageRef, PackageState};
use records::runs::Admission;
use records::testing::{Caller, Roles};
use records::{JobId, PackageId, Scope, View, commit};
use serde_json::Value;
use server_runtime::{ByteSize, Shutdown};
use tokio::time::{Instant, sleep};

// Not every test runs jobs.
#[allow(unused_imports)]
pub(crate) use requests::spec;

pub(crate) use crate::crashes::client::put_form;

/// The time limit of every wait.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(40);
/// The query of a package request that sets no parameter. The request's target nodes are then all live nodes.
pub(crate) const NO_QUERY: &str = "";
/// The pause between two polls of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The store, and a temporary directory for the nodes. The dispatcher has a record in the store, but no process.
pub(crate) struct Cluster {
    pub kv: Arc<MemKv>,
    pub dir: tempfile::TempDir,
    pub dispatcher: NodeRef,
    pub dispatcher_lease: i64,
    scheduler_shutdown: Shutdown,
    /// `None` if the nodes may access every key.
    roles: Option<Roles>,
}

/// A running node.
pub(crate) struct TestNode {
    pub name: String,
    pub node: Node,
    pub shutdown: Shutdown,
    pub work_dir: PathBuf,
}

/// Returns the path of the script that stands in for `java`.
pub(crate) fn fake_java() -> String {
    concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fake-java.sh").to_owned()
}

impl Cluster {
    /// Creates a cluster without nodes, and starts a task that places its jobs.
    pub(crate) async fn new() -> Self {
        let cluster = Self::without_placement().await;
        tokio::spawn(place_jobs(cluster.kv.clone(), cluster.scheduler_shutdown.clone()));
        cluster
    }

    /// Creates a cluster that places no jobs, for a test that runs the scheduler itself.
    pub(crate) async fn without_placement() -> Self {
        let kv = Arc::new(MemKv::new());
        let lease = kv.grant(Duration::from_secs(3600)).id;
        let dispatcher = requests::register_dispatcher(&*kv, lease).await.unwrap();
        let scheduler_shutdown = Shutdown::new();
        let roles = Some(Roles::new((*kv).clone()));
        Self {
            kv,
            dir: tempfile::tempdir().unwrap(),
            dispatcher,
            dispatcher_lease: lease,
            scheduler_shutdown,
            roles,
        }
    }

    /// Creates a cluster whose nodes may access every key. The access rules of `security.node-identity` need index
    /// entries, which some tests leave out.
    pub(crate) async fn without_node_identity() -> Self {
        let mut cluster = Self::new().await;
        cluster.roles = None;
        cluster
    }

    /// Returns the default options of a test node.
    pub(crate) fn options(&self, name: &str) -> NodeOptions {
        NodeOptions {
            name: name.into(),
            slots: 4,
            guard: vec![env!("CARGO_BIN_EXE_jobmaster-guard").into()],
            config: NodeConfig {
                work_dir: self.dir.path().join(name),
                listen_node: Some(testkit::own_port()),
                java: fake_java(),
                min_free: ByteSize(0),
                cancel_grace: Duration::from_millis(500),
                stop_timeout: Duration::from_millis(500),
                ..NodeConfig::default()
            },
            ..NodeOptions::default()
        }
    }

    pub(crate) async fn node(&self, name: &str) -> TestNode {
        self.node_with(self.options(name)).await
    }

    pub(crate) async fn node_with(&self, options: NodeOptions) -> TestNode {
        self.node_with_store(self.kv.clone(), options).await
    }

    /// Returns a client of the store with fault injection, for [`Self::node_with_store`].
    pub(crate) fn faulty_store(&self) -> Arc<Faulty> {
        Arc::new(Faulty::new((*self.kv).clone(), []))
    }

    /// Starts a node that uses `kv` as its store client, and waits until the node has registered.
    pub(crate) async fn node_with_store(&self, kv: Arc<dyn Kv>, options: NodeOptions) -> TestNode {
        let (name, work_dir) = (options.name.clone(), options.config.work_dir.clone());
        let kv = match &self.roles {
            Some(roles) => roles.restrict(Caller::Node(name.clone()), kv),
            None => kv,
        };
        let shutdown = Shutdown::new();
        let deadline = Instant::now() + TIMEOUT;
        let node = loop {
            match Box::pin(Node::start(kv.clone(), options.clone(), shutdown.clone())).await {
                // A child that another test has forked shares a stopped node's lock until it calls exec.
                Err(NodeError::InUse { .. }) if Instant::now() < deadline => {
                    sleep(Duration::from_millis(20)).await;
                }
                started => break started.unwrap(),
            }
        };
        let mut session = node.session();
        let registered = session.wait_for(Option::is_some);
        tokio::time::timeout(TIMEOUT, registered).await.expect("the node registers in time").unwrap();
        TestNode { name, node, shutdown, work_dir }
    }

    pub(crate) async fn view(&self, scope: Scope) -> View {
        View::load(&*self.kv, scope).await.unwrap()
    }

    /// Polls the records in `scope` until `probe` returns a value. On a timeout, the panic lists those records.
    pub(crate) async fn until<T>(
        &self,
        what: &str,
        scope: Scope,
        mut probe: impl FnMut(&View) -> Option<T>,
    ) -> T {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let view = self.view(scope.clone()).await;
            if let Some(found) = probe(&view) {
                return found;
            }
            if Instant::now() > deadline {
                let keys: Vec<String> =
                    view.snapshot().iter().map(|kv| format!("{:?} = {:?}", kv.key, kv.value)).collect();
                panic!("waited {TIMEOUT:?} for {what}; the store holds\n{}", keys.join("\n"));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Like [`Self::until`], for a condition that has no value.
    pub(crate) async fn until_true(
        &self,
        what: &str,
        scope: Scope,
        mut condition: impl FnMut(&View) -> bool,
    ) {
        self.until(what, scope, |view| condition(view).then_some(())).await;
    }

    /// Overwrites a key without validation, as an operator might. Returns the previous value.
    pub(crate) async fn put(&self, key: &str, value: Bytes) -> Bytes {
        let request =
            PutRequest { key: key.to_owned().into(), value, prev_kv: true, ..PutRequest::default() };
        let before = self.kv.put(request).await.unwrap().value.prev_kv;
        before.map(|before| before.value.clone()).unwrap_or_default()
    }

    /// Submits a job, as a dispatcher does.
    pub(crate) async fn admit(&self, spec: JobSpec) -> JobId {
        requests::admit(&*self.kv, &self.dispatcher, self.dispatcher_lease, &spec).await.unwrap()
    }

    pub(crate) async fn admit_with(&self, spec: JobSpec, change: impl FnOnce(&mut Admission)) -> JobId {
        requests::admit_with(&*self.kv, &self.dispatcher, self.dispatcher_lease, &spec, change).await.unwrap()
    }

    pub(crate) async fn job(&self, id: &JobId) -> Stored<Job> {
        self.view(Scope::default().and_job(id)).await.get(&JobKey::new(id)).unwrap().expect("the job exists")
    }

    pub(crate) async fn until_job(
        &self,
        id: &JobId,
        what: &str,
        mut condition: impl FnMut(&Job) -> bool,
    ) -> Job {
        let key = JobKey::new(id);
        let scope = Scope::default().and_job(id);
        let found = self.until(what, scope, |view| view.get(&key).unwrap().filter(|job| condition(job)));
        found.await.value
    }

    /// Waits until the job is in a terminal state. Returns that state, the job's exit and its record.
    pub(crate) async fn until_ended(&self, id: &JobId) -> (JobState, Exit, Job) {
        let job = self.until_job(id, "the job's end", |job| job.state.is_terminal()).await;
        (job.state, job.exit.clone().unwrap(), job)
    }

    /// Like [`Self::until_ended`], but returns only the terminal state.
    pub(crate) async fn until_final_state(&self, id: &JobId) -> JobState {
        let (state, _, _) = self.until_ended(id).await;
        state
    }

    /// Like [`Self::until_ended`], but returns only the job's exit.
    pub(crate) async fn until_exit(&self, id: &JobId) -> Exit {
        let (_, exit, _) = self.until_ended(id).await;
        exit
    }

    pub(crate) async fn until_running(&self, id: &JobId) -> Job {
        self.until_job(id, "RUNNING", |job| job.state == JobState::Running).await
    }

    pub(crate) async fn cancel(&self, id: &JobId) {
        requests::cancel(&*self.kv, id).await.unwrap();
    }

    /// Marks a node as draining, so that no new job is placed on it.
    pub(crate) async fn drain(&self, node: &str) {
        let now_ms = 0;
        commit(&*self.kv, &Scope::nodes(), |view| drain(view, node, now_ms, None)).await.unwrap();
    }

    pub(crate) async fn cancel_drain(&self, node: &str) {
        commit(&*self.kv, &Scope::nodes(), |view| cancel_drain(view, node)).await.unwrap();
    }

    /// Requests the removal of a package. The removal waits for the jobs that use the package.
    pub(crate) async fn remove(&self, package: &PackageId) {
        requests::remove(&*self.kv, package).await.unwrap();
    }

    /// Requests a forced removal of a package, which fails the jobs that use the package.
    pub(crate) async fn force_remove(&self, package: &PackageId) {
        requests::force_remove(&*self.kv, package).await.unwrap();
    }

    /// Makes the nodes read a package whose records were edited by hand, which saves the wait for their periodic read.
    pub(crate) async fn notify(&self, package: &PackageId) {
        let notice =
            serde_json::json!({ "v": 1, "kind": "notice", "unit": package, "op": "", "outcome": "OK" });
        let notice: records::record::Req = serde_json::from_value(notice).unwrap();
        let put =
            records::TxnBuilder::new().put(&records::packages::shared_notice_key(), &notice).returning(());
        self.kv.txn(put.txn().clone()).await.unwrap();
    }

    /// Waits until the package has no record.
    pub(crate) async fn until_absent(&self, package: &PackageId) {
        let key = PackageKey::new(package);
        self.until_true("the package's removal", Scope::package(package), |view| {
            view.get(&key).unwrap().is_none()
        })
        .await;
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.scheduler_shutdown.begin();
    }
}

impl TestNode {
    pub(crate) fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.node.address())
    }

    /// Creates a package by uploading `files` to this node. Returns the response's status and body.
    pub(crate) async fn put(
        &self,
        package: &PackageId,
        query: &str,
        files: &[(&str, &[u8])],
    ) -> (u16, Value) {
        let url = self.url(&format!("/packages/{}/{}?{query}", package.name, package.version));
        put_form(&peer::client(), &url, files, TIMEOUT).await.unwrap()
    }

    pub(crate) async fn get(&self, path: &str) -> (u16, String) {
        let response = peer::client().get(self.url(path)).send().await.unwrap();
        (response.status().as_u16(), response.text().await.unwrap())
    }

    /// Returns the status of the response to a GET request.
    pub(crate) async fn get_status(&self, path: &str) -> u16 {
        let (status, _) = self.get(path).await;
        status
    }

    /// Returns the body of the response to a GET request.
    pub(crate) async fn get_body(&self, path: &str) -> String {
        let (_, body) = self.get(path).await;
        body
    }

    /// Returns the directory in which this node runs the job's first attempt.
    pub(crate) fn first_attempt(&self, job: &JobId) -> AttemptDir {
        AttemptDir::at(self.work_dir.canonicalize().unwrap().join("jobs").join(job.as_str()).join("1"))
    }

    pub(crate) async fn stop(&self) {
        assert_eq!(
            self.shutdown.finish(TIMEOUT).await,
            Vec::<&str>::new(),
            "these tasks did not stop in time"
        );
    }

    /// Returns true if this node's copy of the package contains `file`.
    pub(crate) fn has(&self, package: &PackageId, file: &str) -> bool {
        self.work_dir.join("icp").join(&package.name).join(&package.version).join(file).is_file()
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct FileState {
    inode: u64,
    pub mode: u32,
    /// Seconds and nanoseconds.
    modified: (i64, i64),
    /// Empty unless the path is a regular file.
    pub bytes: Vec<u8>,
}

pub(crate) type FileSnapshot = BTreeMap<PathBuf, FileState>;

/// Records the state of `root` and everything below it, so that a test can check that nothing was modified.
pub(crate) fn snapshot_files(root: &Path) -> FileSnapshot {
    let metadata = root.symlink_metadata().unwrap();
    let mut found = FileSnapshot::new();
    let mut bytes = Vec::new();
    if metadata.is_dir() {
        for entry in std::fs::read_dir(root).unwrap() {
            found.extend(snapshot_files(&entry.unwrap().path()));
        }
    } else if metadata.is_file() {
        bytes = std::fs::read(root).unwrap();
    }
    let modified = (metadata.mtime(), metadata.mtime_nsec());
    found.insert(root.into(), FileState { inode: metadata.ino(), mode: metadata.mode(), modified, bytes });
    found
}

/// Adds a plugin for Flink 2.3 to an installation. It has only the text by which a node recognizes a supported plugin.
pub(crate) fn install_fake_plugin(home: &Path) {
    let classes = tempfile::tempdir().unwrap();
    let class = classes.path().join("metastore/flink/PythonScript.class");
    std::fs::create_dir_all(class.parent().unwrap()).unwrap();
    std::fs::write(&class, "createStartFile").unwrap();
    let plugin = home.join("lib/metastore-flink-ha-2.3.jar");
    flink_api::jar::write_resources(classes.path(), &[class], &plugin).unwrap();
}

/// Waits until the job guard of a started attempt has exited. A guard holds the attempt's lock for as long as it lives.
pub(crate) async fn until_guard_is_gone(dir: &AttemptDir) {
    testkit::eventually_true(TIMEOUT, "the guard exits", || dir.lock().is_ok()).await;
}

/// Returns the id of version 1.0.0 of the package `name`.
pub(crate) fn package_id(name: &str) -> PackageId {
    PackageId::new(name, "1.0.0").unwrap()
}

/// Creates a package through `node`, with a copy on every live node. Its files are `app.jar` and `lib/dep.jar`, which
/// contain the placeholders "not read" and "dep": the fake `java` opens no JAR.
pub(crate) async fn deploy(cluster: &Cluster, node: &TestNode, name: &str) -> PackageRef {
    deploy_to(cluster, node, name, NO_QUERY).await
}

/// Like [`deploy`], but `query` selects the nodes that get a copy, as in `nodes=a,b` or `copies=1`.
pub(crate) async fn deploy_to(cluster: &Cluster, node: &TestNode, name: &str, query: &str) -> PackageRef {
    create_package(cluster, node, name, query, &[("app.jar", b"not read"), ("lib/dep.jar", b"dep")]).await
}

/// Creates version 1.0.0 of a package through `node`. `files` has the path and the content of each file.
pub(crate) async fn create_package(
    cluster: &Cluster,
    node: &TestNode,
    name: &str,
    query: &str,
    files: &[(&str, &[u8])],
) -> PackageRef {
    let package = package_id(name);
    let (status, body) = node.put(&package, query, files).await;
    assert_eq!(status, 200, "{body}");
    let op = cluster
        .view(Scope::package(&package))
        .await
        .get(&PackageKey::new(&package))
        .unwrap()
        .unwrap()
        .op
        .clone();
    PackageRef::new(package, op)
}

/// Stands in for a dispatcher: places the jobs that have no owner, and completes the removals of packages.
async fn place_jobs(kv: Arc<MemKv>, scheduler_shutdown: Shutdown) {
    let token = scheduler_shutdown.token();
    // For each job without an owner: the revision of its record, and since when it has had that revision.
    let mut seen: BTreeMap<JobId, (i64, Instant)> = BTreeMap::new();
    // The last revision at which no job was waiting. There is nothing to do until the store changes.
    let mut idle_at = None;
    while !token.is_cancelled() {
        if idle_at == Some(kv.revision()) {
            sleep(POLL_INTERVAL).await;
            continue;
        }
        let view = View::load(&*kv, Scope::jobs()).await.unwrap();
        idle_at = Some(view.revision());
        for (job, found) in ownerless(&view).unwrap() {
            idle_at = None;
            let (revision, since) = seen.entry(job.clone()).or_insert((0, Instant::now()));
            if *revision != found.mod_revision {
                (*revision, *since) = (found.mod_revision, Instant::now());
            }
            let waited_ms = since.elapsed().as_millis() as u64;
            let request = Drive { job, waited_ms, give_up_on: None, retention: 0, now_ms: 0 };
            let _ = commit(&*kv, &Scope::jobs(), |view| drive(view, &request)).await;
        }
        let view = View::load(&*kv, Scope::packages()).await.unwrap();
        for (key, found) in view.all::<PackageKey>().unwrap() {
            // Skip the packages that are CREATING or READY.
            if found.state < PackageState::Removing {
                continue;
            }
            let mut scope = Scope::package(&key.package);
            if let Some(digest) = &found.manifest {
                scope = scope.and_manifest(digest);
            }
            let _ = commit(&*kv, &scope, |view| finish(view, &key.package, &found.op)).await;
        }
        sleep(POLL_INTERVAL).await;
    }
}
