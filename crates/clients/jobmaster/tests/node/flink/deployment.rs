//! Provides the fixture for tests of *deployments*, the long-lived Flink jobs that are upgraded through savepoints.
//!
//! It runs one deployment of `Contract.java`, named `orders`, on a real node. A background task stands in for the
//! dispatcher, and uses the dispatcher's real decision logic.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use client_runtime::node_api::JobSamples;
use client_runtime::now_ms;
use jobmaster::NodeOptions;
use kv_client::MemKv;
use records::applications::{self, Due, Preparation, Tracker};
use records::deployments::{self, Change, ChangeRequest, Status, Tick};
use records::jobs::{Round, Scheduler, TakeSavepoint, request_savepoint};
use records::keys::DeploymentKey;
use records::ownership::Actor;
use records::progress::Sample;
use records::record::{
    Deployment, DeploymentPolicy, Encrypted, Engine, Job, JobSpec, NodeRef, RescaleRequest, RunTemplate,
    StartFrom, StatedRequest,
};
use records::scaling::request_rescale;
use records::secrets::Cipher;
use records::{JobId, Scope, View, commit};
use tokio::time::{Instant, sleep};

use super::fake::local;
use crate::common::{Cluster, NO_QUERY, TestNode, create_package, requests, spec};

/// Covers three timeouts of a request to a JobManager that hangs, and a real Flink on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(100);
const POLL: Duration = Duration::from_millis(100);
const NAME: &str = "orders";

fn all_namespaces() -> Scope {
    Scope::namespaces(|_| true)
}

/// Polls until `probe` returns a value.
pub(crate) async fn until<T>(what: &str, mut probe: impl AsyncFnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match probe().await {
            Ok(found) => return found,
            Err(last) => assert!(Instant::now() < deadline, "waited {TIMEOUT:?} for {what}: {last}"),
        }
        sleep(POLL).await;
    }
}

/// Polls `read` until its result satisfies `is_wanted`, and returns that result.
pub(crate) async fn until_is<T: std::fmt::Debug>(
    what: &str,
    read: impl AsyncFn() -> T,
    is_wanted: impl Fn(&T) -> bool,
) -> T {
    until(what, async || {
        let found = read().await;
        if is_wanted(&found) { Ok(found) } else { Err(format!("{found:?}")) }
    })
    .await
}

/// Returns the settings of a job that takes checkpoints into `dir`.
pub(crate) fn settings(dir: &Path) -> BTreeMap<String, String> {
    let checkpoints = format!("file://{}/checkpoints", dir.display());
    let pairs = [
        ("execution.checkpointing.interval", "1s"),
        ("execution.checkpointing.dir", &checkpoints),
        // Before Flink 1.20.
        ("state.checkpoints.dir", &checkpoints),
        ("execution.checkpointing.externalized-checkpoint-retention", "RETAIN_ON_CANCELLATION"),
    ];
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

/// The deployment `orders`, with its store and its node. Changes to `policy` and `run` take effect at the next `apply`.
pub(crate) struct Orders {
    pub cluster: Cluster,
    pub node: TestNode,
    options: NodeOptions,
    pub policy: DeploymentPolicy,
    pub run: RunTemplate,
}

impl Orders {
    /// Starts a node that has `jar` as a package. Nothing is applied yet.
    pub(crate) async fn new(cluster: Cluster, jar: &[u8], configure: impl FnOnce(&mut NodeOptions)) -> Self {
        let mut options = cluster.options("a");
        options.config.flink_sample_interval = Duration::from_secs(2);
        options.config.flink_forgotten_after = Duration::from_secs(1);
        configure(&mut options);
        let node = cluster.node_with(options.clone()).await;
        let program = create_package(&cluster, &node, "contract", NO_QUERY, &[("app.jar", jar)]).await;
        let dir = cluster.dir.path();
        // The program's arguments are its control file (see `inject_fault`) and its version (see `change_to`).
        let spec = spec(&program, "Contract", &[dir.join("control").to_str().unwrap(), "v1"]);
        let spec = JobSpec {
            engine: Engine::Flink,
            parallelism: 2,
            configuration: settings(dir),
            class_path: Vec::new(),
            ..spec
        };
        let run = RunTemplate::new(
            StatedRequest::default(),
            Default::default(),
            spec,
            Default::default(),
            "app.jar".into(),
        );
        let mut policy = DeploymentPolicy::default();
        policy.savepoint_dir = Some(format!("file://{}/savepoints", dir.display()));
        tokio::spawn(dispatch(cluster.kv.clone(), cluster.dispatcher.clone(), cluster.dispatcher_lease));
        Self { cluster, node, options, policy, run }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.cluster.dir.path().join(name)
    }

    /// Writes `command` to the job's control file. `fail` makes a task throw, and `hang` makes it block. The fake Flink
    /// also knows `step-clock-back`, which sets its clock back by an hour.
    pub(crate) fn inject_fault(&self, command: &str) {
        fs::write(self.path("control"), command).unwrap();
    }

    pub(crate) fn clear_fault(&self) {
        fs::write(self.path("control"), "").unwrap();
    }

    pub(crate) async fn second_node(&self) -> TestNode {
        let mut options = NodeOptions { name: "b".into(), ..self.options.clone() };
        options.config.work_dir = self.path("b");
        options.config.listen_node = Some(testkit::own_port());
        self.cluster.node_with(options).await
    }

    /// Restarts the node in place, with job guards of this version.
    pub(crate) async fn upgrade_node(&mut self) {
        self.node.shutdown.begin_restart();
        self.node.stop().await;
        self.options.guard = self.cluster.options("a").guard;
        self.options.config.listen_node = Some(testkit::own_port());
        self.node = self.cluster.node_with(self.options.clone()).await;
    }

    /// Requests a change of the deployment, without waiting for its effect.
    pub(crate) async fn request(&self, change: Change) {
        self.request_with_start(change, None).await;
    }

    /// Like [`Self::request`]. If `start` is given, the next job starts from that state.
    pub(crate) async fn request_with_start(&self, change: Change, start: Option<StartFrom>) {
        let mut request = ChangeRequest::new(NAME.into(), change, Actor::ANONYMOUS, rand::random(), now_ms());
        request.start = start;
        commit(&*self.cluster.kv, &all_namespaces(), |view| deployments::change(view, &request))
            .await
            .unwrap();
    }

    /// Returns a change that applies `policy` and `run`. `version` is a program argument, so a new version causes an
    /// upgrade.
    pub(crate) fn change_to(&self, version: &str) -> Change {
        let mut run = self.run.clone();
        run.spec.args[1] = version.into();
        run.stated.program_args = Some(run.spec.args.clone());
        run.stated.parallelism = Some(run.spec.parallelism);
        Change::Apply(self.policy.clone(), Box::new(run))
    }

    /// Applies `version`, waits until the deployment is running, and returns its job.
    pub(crate) async fn apply(&self, version: &str) -> JobId {
        self.request(self.change_to(version)).await;
        self.until_running().await
    }

    pub(crate) async fn record(&self) -> Deployment {
        let key = DeploymentKey { name: NAME.into() };
        self.cluster.view(Scope::default().and_key(&key)).await.get(&key).unwrap().unwrap().value
    }

    /// Polls the deployment's record until `is_wanted` holds. On a timeout, the panic shows its events and its job.
    pub(crate) async fn until(&self, what: &str, is_wanted: impl Fn(&Deployment) -> bool) -> Deployment {
        until(what, async || {
            let record = self.record().await;
            if is_wanted(&record) {
                return Ok(record);
            }
            let mut lines: Vec<_> = record.events.iter().map(|event| event.text.clone()).collect();
            if let Some(job) = record.job() {
                lines.push(serde_json::to_string(&self.cluster.job(job).await.value).unwrap());
            }
            Err(lines.join("\n"))
        })
        .await
    }

    pub(crate) async fn until_status(&self, status: Status) -> Deployment {
        self.until(status.as_str(), |record| record.status() == status).await
    }

    pub(crate) async fn until_running(&self) -> JobId {
        self.until_status(Status::Running).await.job().unwrap().clone()
    }

    /// Waits until another job has replaced `job` and is running. Returns the new job.
    pub(crate) async fn until_replaced(&self, job: &JobId) -> JobId {
        self.until("another job", |record| record.job() != Some(job)).await;
        self.until_running().await
    }

    pub(crate) async fn until_job(&self, job: &JobId, what: &str, is_wanted: impl Fn(&Job) -> bool) -> Job {
        until_is(what, async || self.cluster.job(job).await.value, is_wanted).await
    }

    /// Waits until the node's latest metrics sample satisfies `is_wanted`. The node takes a sample every 2 s.
    pub(crate) async fn until_sample(&self, what: &str, is_wanted: impl Fn(&Sample) -> bool) -> Sample {
        let read = async || {
            let mut all: JobSamples =
                serde_json::from_str(&self.node.get_body("/samples?after=0").await).unwrap();
            all.samples.pop().map(|of_job| of_job.sample)
        };
        until_is(what, read, |sample| sample.as_ref().is_some_and(&is_wanted)).await.unwrap()
    }

    pub(crate) async fn request_savepoint(&self, job: &JobId) {
        let request = TakeSavepoint {
            job: job.clone(),
            id: rand::random::<u64>().to_string(),
            stops: false,
            dir: self.policy.savepoint_dir.clone(),
            now_ms: now_ms(),
        };
        commit(&*self.cluster.kv, &Scope::jobs(), |view| request_savepoint(view, &request)).await.unwrap();
    }

    /// Returns the path of the savepoint that was last requested.
    pub(crate) async fn until_savepoint(&self, job: &JobId) -> String {
        let mut record = self.until_job(job, "the savepoint", |job| job.snapshots.pending().is_none()).await;
        let request = record.snapshots.requests.pop().unwrap();
        request.savepoint.unwrap_or_else(|| panic!("the savepoint failed: {:?}", request.error))
    }

    pub(crate) async fn request_rescale(&self, job: &JobId, parallelism: u32) {
        let request = RescaleRequest { operator: None, parallelism, user: None, extra: Default::default() };
        commit(&*self.cluster.kv, &Scope::jobs(), |view| request_rescale(view, job, &request)).await.unwrap();
    }

    pub(crate) async fn until_rescaled(&self, job: &JobId) -> Job {
        self.until_job(job, "the rescale", |job| {
            job.scaling.request.is_none() && !job.scaling.status.is_rescaling
        })
        .await
    }

    /// Checks that the job `next` was started from the newest checkpoint that the job `ended` has left on the disk.
    pub(crate) async fn assert_continues(&self, ended: &JobId, next: &JobId) {
        let left =
            self.path(&format!("checkpoints/{ended}")).read_dir().unwrap().map(|entry| entry.unwrap().path());
        // A checkpoint's directory is `chk-<id>`.
        let checkpoint_id = |path: &PathBuf| path.to_str()?.rsplit_once("chk-")?.1.parse::<u64>().ok();
        let newest = left.filter(|path| path.join("_metadata").exists()).max_by_key(checkpoint_id).unwrap();
        assert_eq!(self.cluster.job(next).await.spec.savepoint_path.as_deref().map(local), Some(&*newest));
    }

    /// Ends the job, which would otherwise stay on a real cluster, and stops the node.
    pub(crate) async fn end(self) {
        let job = self.record().await.job().cloned();
        self.request(Change::ForceDelete).await;
        if let Some(job) = job {
            self.cluster.until_ended(&job).await;
        }
        self.node.stop().await;
    }
}

/// The scheduler needs a cipher, although no job of these tests has a secret.
struct NoSecrets;

impl Cipher for NoSecrets {
    fn decrypt(&self, name: &str, _: &Encrypted) -> Result<Vec<u8>, String> {
        panic!("the job needs the secret {name}")
    }

    fn seal(&self, _: &str, context: &str, _: &[u8]) -> Result<String, String> {
        panic!("the job needs the secret {context}")
    }
}

/// Stands in for a dispatcher: runs its scheduler and its reconcilers of deployments and applications. A rejected
/// transaction is planned again in the next round.
async fn dispatch(kv: Arc<MemKv>, me: NodeRef, lease: i64) {
    let kv = &*kv;
    let all = &all_namespaces();
    let key = DeploymentKey { name: NAME.into() };
    let mut tracker = Tracker::default();
    let mut scheduler = Scheduler::default();
    let began = Instant::now();
    loop {
        sleep(POLL).await;
        let tick = Tick::new(me.clone(), lease, now_ms());
        let view = View::load(kv, all.clone()).await.unwrap();
        // Reconcile the deployment.
        if let Some(record) = view.get(&key).unwrap() {
            let scope = deployments::reconcile_scope(&key, &record).unwrap();
            let _ = commit(kv, &scope, |read| deployments::step(read, &key, &tick, Some(&view))).await;
        }
        // Place the jobs.
        let round = Round::new(&me.node, began.elapsed().as_millis() as u64, now_ms(), &NoSecrets);
        for planned in scheduler.plan(&view, round).unwrap().steps {
            kv.apply_txn(planned.step.writes.returning(()).txn()).unwrap();
        }
        // Reconcile the applications, which are the Flink clusters of single jobs. First add the slots that a job's graph needs.
        for id in tracker.lacking_slots() {
            let _ = commit(kv, all, |read| applications::grant_graph_slots(read, id, &view, now_ms())).await;
        }
        // Replace the TaskManagers of drained nodes.
        for (id, due) in tracker.replacements(&view).unwrap() {
            let _ = commit(kv, all, |view| applications::replace(view, &id, &due, now_ms())).await;
        }
        // Release the applications that were started early and held back.
        for id in tracker.releasable(&view).unwrap() {
            let _ = commit(kv, all, |view| applications::release(view, &id)).await;
        }
        // Prepare, resize or clean up the others.
        for (id, due) in tracker.due(&view).unwrap() {
            let inputs = Preparation::new(rand::random(), None, now_ms());
            match due {
                Due::Prepare => drop(commit(kv, all, |view| applications::prepare(view, &id, &inputs)).await),
                Due::Resize(_) => {
                    drop(commit(kv, all, |view| applications::resize(view, &id, now_ms())).await)
                }
                Due::Cancel => drop(requests::cancel(kv, &id).await),
                Due::CleanUp => drop(
                    commit(kv, &applications::clean_up_scope(&id), |view| applications::clean_up(view, &id))
                        .await,
                ),
            }
        }
    }
}
