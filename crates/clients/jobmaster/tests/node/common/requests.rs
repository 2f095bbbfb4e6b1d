//! Writes requests to a store as a dispatcher does: registrations, job submissions, cancellations and package removals.

use kv_client::Kv;
use kv_types::LeaseId;
use records::index::IndexStatus;
use records::jobs::{Cancel, request_cancel};
use records::keys::{IndexStatusKey, PackageKey};
use records::nodes::{Register, register};
use records::ownership::Actor;
use records::packages::{Remove, force_remove_as, remove as remove_safely};
use records::record::{JobSpec, Node, NodeRef, PackageRef, RestartStrategy, Role, StatedRequest};
use records::runs::{Admission, Submission, admit_run};
use records::{Failure, JobId, PackageId, Scope, TriggerId, TxnBuilder, commit};

/// Registers a dispatcher that has no process, and marks the indexes as complete.
pub(crate) async fn register_dispatcher(kv: &dyn Kv, lease: LeaseId) -> Result<NodeRef, Failure> {
    let status = TxnBuilder::new().put(&IndexStatusKey::current(), &IndexStatus::default()).returning(());
    kv.txn(status.txn().clone()).await?;
    let node = Node {
        roles: vec![Role::Dispatcher],
        rest_address: Some("127.0.0.1:1".into()),
        // `jobmanager.jobmaster.single.enable`: no jobmaster node runs inside this dispatcher.
        single_enable: Some(true),
        ..node_record("d", None)
    };
    register_record(kv, "d", node, lease).await
}

/// Returns the record of a jobmaster node that has no process and no slots. `boot` identifies one start of a node.
pub(crate) fn node_record(boot: &str, node_address: Option<String>) -> Node {
    Node {
        roles: vec![Role::Jobmaster],
        rest_address: None,
        node_address,
        slots: 0,
        version: String::new(),
        java: None,
        single_enable: None,
        boot: boot.into(),
        started_at_ms: 0,
        work_dir: None,
        flink: None,
        flink_home: None,
        stopping: false,
        ..Default::default()
    }
}

/// Registers `node` under `name`, attached to `lease`.
pub(crate) async fn register_record(
    kv: &dyn Kv,
    name: &str,
    node: Node,
    lease: LeaseId,
) -> Result<NodeRef, Failure> {
    let request = Register { name: name.into(), node, lease };
    Ok(commit(kv, &Scope::registration(), |view| register(view, &request)).await?.result)
}

/// Submits a job under a new, random trigger id.
pub(crate) async fn admit(
    kv: &dyn Kv,
    dispatcher: &NodeRef,
    lease: LeaseId,
    spec: &JobSpec,
) -> Result<JobId, Failure> {
    admit_with(kv, dispatcher, lease, spec, |_| ()).await
}

/// Like [`admit`], but lets `change` modify the request first.
pub(crate) async fn admit_with(
    kv: &dyn Kv,
    dispatcher: &NodeRef,
    lease: LeaseId,
    spec: &JobSpec,
    change: impl FnOnce(&mut Admission),
) -> Result<JobId, Failure> {
    let job = JobId::from_random(rand::random());
    let (trigger, stated) = (TriggerId::from_random(rand::random()), StatedRequest::default());
    let mut intent = Admission::new(
        Submission::new(trigger, stated),
        job.clone(),
        spec.clone(),
        dispatcher.clone(),
        lease,
    );
    change(&mut intent);
    let mut scope = Scope::run(&intent.submission.trigger).and_job(&job).and_nodes();
    for package in std::iter::once(&spec.program).chain(&spec.class_path) {
        scope = scope.and_key(&PackageKey::new(&package.id));
    }
    commit(kv, &scope, |view| admit_run(view, &intent)).await?;
    Ok(job)
}

pub(crate) async fn cancel(kv: &dyn Kv, id: &JobId) -> Result<(), Failure> {
    let intent = Cancel { job: id.clone(), reason: "cancel".into(), retention: 0, now_ms: 0 };
    let scope = Scope::default().and_job(id);
    commit(kv, &scope, |view| request_cancel(view, &intent)).await.map(drop)
}

/// Requests a removal that waits for the jobs that use the package.
pub(crate) async fn remove(kv: &dyn Kv, package: &PackageId) -> Result<(), Failure> {
    let intent = removal_of(package);
    commit(kv, &Scope::package(package), |view| remove_safely(view, &intent)).await.map(drop)
}

/// Requests a removal that fails the jobs that use the package.
pub(crate) async fn force_remove(kv: &dyn Kv, package: &PackageId) -> Result<(), Failure> {
    let intent = removal_of(package);
    commit(kv, &Scope::package(package), |view| force_remove_as(view, &intent, &Actor::ANONYMOUS))
        .await
        .map(drop)
}

fn removal_of(package: &PackageId) -> Remove {
    Remove { package: package.clone(), op: None, reason: "removed".into() }
}

/// Returns the spec of a job that runs `class` from the package's `app.jar`, and restarts only if its process is lost.
pub(crate) fn spec(program: &PackageRef, class: &str, args: &[&str]) -> JobSpec {
    JobSpec {
        engine: Default::default(),
        name: class.into(),
        program: program.clone(),
        jar_file: "app.jar".into(),
        class_path: vec![program.clone()],
        entry_class: Some(class.into()),
        args: args.iter().map(|arg| (*arg).to_owned()).collect(),
        parallelism: 1,
        savepoint_path: None,
        restore_mode: None,
        allow_non_restored_state: false,
        configuration: Default::default(),
        restart: RestartStrategy::OnContainerLoss,
        on_lost_store: Default::default(),
        extra: Default::default(),
    }
}
