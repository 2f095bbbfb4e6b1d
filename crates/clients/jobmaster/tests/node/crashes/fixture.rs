//! Sets up two nodes for one crash point, starts the operation on the package `app`, and inspects the result.

use std::sync::Arc;
use std::time::Duration;

use jobmaster::Node;
use kv_client::KvError;
use kv_client::testing::faulty::Faulty;
use package_files::transport::Transport;
use records::keys::PackageKey;
use records::packages::{coordinator_lost, dead_copy};
use records::record::PackageRef;
use records::{JobId, Scope, View, commit};
use server_runtime::Shutdown;
use testkit::eventually_async;
use tokio::runtime::{Builder, Runtime};
use tokio::time::{sleep, timeout};

use super::checks::{self, Disk, FILES, TIMEOUT};
use super::client::{self, Target};
use super::points::Operation::{
    self, Create, CreateListed, OnDemand, Register, RegisterUnequal, Remove, RemoveByForce, RemovePinned,
};
use super::points::Process::{self, Coordinator, Leader, TargetNode};
use crate::common::{Cluster, TestNode, fake_main, package_id, spec};

/// The gRPC status code of the error that a dead node gets for every call.
const NOT_FOUND: i32 = 5;

/// A node with its own Tokio runtime. Shutting that runtime down kills the node without letting it clean up.
pub(crate) struct KillableNode {
    pub kv: Arc<Faulty>,
    runtime: Option<Runtime>,
    pub node: TestNode,
}

impl KillableNode {
    pub(crate) async fn start(cluster: &Cluster, name: &str) -> Self {
        let kv = cluster.faulty_store();
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let options = cluster.options(name);
        let (shutdown, work_dir) = (Shutdown::new(), options.config.work_dir.clone());
        // A killed node's pending disk operations can keep the work directory locked for a moment.
        let node = eventually_async(TIMEOUT, "the node starts", || async {
            match runtime.spawn(Node::start(kv.clone(), options.clone(), shutdown.clone())).await.unwrap() {
                Err(error @ jobmaster::NodeError::InUse { .. }) => Err(error.to_string()),
                started => Ok(started.unwrap()),
            }
        })
        .await;
        let mut session = node.session();
        timeout(TIMEOUT, session.wait_for(Option::is_some))
            .await
            .expect("the node registers in time")
            .unwrap();
        let node = TestNode { name: name.into(), node, shutdown, work_dir };
        Self { kv, runtime: Some(runtime), node }
    }

    fn endpoint(&self) -> Target {
        Target { transport: Transport::plain(), address: self.node.node.address().to_string() }
    }

    pub(crate) fn disk(&self) -> Disk<'_> {
        Disk { node: &self.node.name, work_dir: &self.node.work_dir }
    }

    /// Kills the node, and revokes its lease as if the lease had expired.
    pub(crate) fn kill(&mut self, cluster: &Cluster) {
        let lease = self.node.node.session().borrow().as_ref().map(|session| session.lease);
        self.stop_tasks();
        if let Some(lease) = lease {
            cluster.kv.revoke(lease);
        }
    }

    /// Shuts the runtime down, and fails all later calls so that the remaining tasks cannot write to the store.
    fn stop_tasks(&mut self) {
        self.kv
            .fail_calls(KvError::Rejected { code: NOT_FOUND, message: "this node is dead".into() }, u32::MAX);
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Drop for KillableNode {
    fn drop(&mut self) {
        self.stop_tasks();
    }
}

/// A cluster of two nodes: `a` coordinates the operation, and `b` is its target.
pub(crate) struct Fixture {
    pub cluster: Cluster,
    pub coordinator: KillableNode,
    pub target_node: KillableNode,
    /// A pending job that pins the package, which delays its removal.
    pinned: Option<JobId>,
}

impl Fixture {
    /// Starts the nodes, and creates the files or the package that `operation` requires.
    pub(crate) async fn new(operation: Operation) -> Self {
        let cluster = Cluster::new().await;
        let (coordinator, target_node) =
            (KillableNode::start(&cluster, "a").await, KillableNode::start(&cluster, "b").await);
        let app = package_id("app");
        match operation {
            Create | CreateListed => {}
            Register => {
                [&coordinator, &target_node].iter().for_each(|node| node.disk().write_files(&app, &FILES))
            }
            RegisterUnequal => {
                coordinator.disk().write_files(&app, &FILES);
                // The target lacks the second file, so the register must fail.
                target_node.disk().write_files(&app, &FILES[..1]);
            }
            Remove | RemovePinned | RemoveByForce => {
                assert_eq!(client::create(app, coordinator.endpoint()).await, Some(200));
            }
            OnDemand => {
                // Only the coordinator, node `a`, gets a copy.
                assert_eq!(client::create_on(app, coordinator.endpoint(), "a").await, Some(200));
            }
        }
        Self { cluster, coordinator, target_node, pinned: None }
    }

    /// Returns the node that `process` names. `Leader` is not a node, and no crash point pauses it.
    pub(crate) fn node(&mut self, process: Process) -> &mut KillableNode {
        match process {
            Coordinator => &mut self.coordinator,
            TargetNode | Leader => &mut self.target_node,
        }
    }

    /// Starts the operation without waiting for its result.
    pub(crate) async fn start_operation(&mut self, operation: Operation) {
        let app = package_id("app");
        match operation {
            Create => drop(tokio::spawn(client::create(app, self.coordinator.endpoint()))),
            CreateListed => drop(tokio::spawn(client::create_listed(app, self.coordinator.endpoint()))),
            Register | RegisterUnequal => {
                drop(tokio::spawn(client::post(app, self.coordinator.endpoint(), "/register")));
            }
            OnDemand => self.pull(),
            Remove => self.cluster.remove(&app).await,
            RemoveByForce => self.cluster.force_remove(&app).await,
            RemovePinned => {
                let op = self.package_op().await.expect("the package exists");
                // No node has 1,000 slots, so the job stays pending and keeps the package pinned.
                let mut spec = spec(&PackageRef::new(app.clone(), op), fake_main::SUCCEEDS, &[]);
                spec.parallelism = 1000;
                let job = self.cluster.admit(spec).await;
                self.cluster.remove(&app).await;
                self.pinned = Some(job);
            }
        }
    }

    /// Asks the target node to fetch the package.
    pub(crate) fn pull(&self) {
        drop(tokio::spawn(client::post(package_id("app"), self.target_node.endpoint(), "/pull")));
    }

    /// Cancels the job that pins the package, if there is one.
    pub(crate) async fn unpin(&mut self) {
        if let Some(job) = self.pinned.take() {
            self.cluster.cancel(&job).await;
        }
    }

    pub(crate) async fn create_again(&self) -> Result<(), String> {
        client::create_again(&package_id("app"), &self.coordinator.endpoint()).await
    }

    /// Returns the id of the operation that created the package, if the package exists.
    async fn package_op(&self) -> Option<String> {
        let view = self.cluster.view(Scope::package(&package_id("app"))).await;
        view.get(&PackageKey::new(&package_id("app"))).unwrap().map(|found| found.op.clone())
    }

    pub(crate) fn is_settled(&self) -> bool {
        checks::is_settled(&self.view(), &package_id("app"))
    }

    /// Cleans up after dead nodes, as a dispatcher does after its grace period: deletes the records of their copies
    /// and, with `roll_back`, rolls back a create whose coordinator is dead. Without `roll_back`, a surviving node can
    /// complete the create.
    async fn reconcile(&self, roll_back: bool) {
        let (app, kv) = (package_id("app"), &*self.cluster.kv);
        let scope = Scope::package(&app);
        if let Some(op) = self.package_op().await
            && roll_back
        {
            let _ = commit(kv, &scope, |view| coordinator_lost(view, &app, &op)).await;
        }
        for node in ["a", "b"] {
            let _ = commit(kv, &scope, |view| dead_copy(view, &app, node)).await;
        }
    }

    /// Reconciles until `condition` holds. On a timeout, the error lists all records and files.
    pub(crate) async fn until(
        &self,
        what: &str,
        roll_back: bool,
        condition: impl Fn() -> bool,
    ) -> Result<(), String> {
        let poll = async {
            while !condition() {
                self.reconcile(roll_back).await;
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(TIMEOUT, poll)
            .await
            .map_err(|_| format!("not {what}:\n{}", checks::describe_state(&self.view(), &self.disks())))
    }

    fn view(&self) -> View {
        self.cluster.kv.snapshot().into()
    }

    fn disks(&self) -> [Disk<'_>; 2] {
        [&self.coordinator, &self.target_node].map(KillableNode::disk)
    }

    pub(crate) fn is_everywhere(&self) -> bool {
        checks::is_everywhere(&self.view(), &package_id("app"), &self.disks())
    }

    pub(crate) fn is_nowhere(&self, operation: Operation) -> bool {
        checks::is_nowhere(&self.view(), operation, &self.disks())
    }
}
