//! Runs the cluster for a test that pauses a package operation at a chosen step (a *crash point*) and kills a process.
//! The cluster has three replicas, a dispatcher and two nodes, as real processes with TLS.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use kv_client::{EtcdOptions, Kv};
use raft_tests::process_faults::{send, until_gone};
use raft_tests::store_client;
use records::record::NodeRef;
use records::{Scope, View};
use rustix::process::Signal;
use testkit::{Cluster, ClusterOptions};
use tokio::time::{sleep, timeout};

use crate::checks::{self, Disk, TIMEOUT};
use crate::node_process::NodeProcess;
use crate::requests;

/// The node that coordinates each package operation, and the *target* node, which receives a copy of the package.
pub(crate) const NODES: [&str; 2] = ["jobmaster-1", "jobmaster-2"];
/// How long the dispatcher waits before it rolls back a package whose coordinator died while creating it. It is long
/// enough for the surviving node to complete the package first.
const ROLLBACK_GRACE: &str = "2s";
/// The lease TTL of [`World::dispatcher`]. It is never renewed, so it must outlast the test.
const DISPATCHER_TTL: Duration = Duration::from_secs(6 * 3600);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Nodes delete unreferenced blobs (the contents of packages' files) once a minute.
const GC_TIMEOUT: Duration = Duration::from_secs(180);

/// The cluster under test. Dropping it stops all processes.
pub(crate) struct World {
    pub kv: Arc<dyn Kv>,
    /// A second dispatcher, which has a record in the store but no process. The test submits jobs in its name.
    pub dispatcher: NodeRef,
    pub dispatcher_lease: i64,
    pub coordinator: NodeProcess,
    pub target_node: NodeProcess,
    pub cluster: Cluster,
}

impl World {
    pub(crate) async fn start() -> Result<Self> {
        // The real dispatcher places jobs and rolls back abandoned creates. It stores no packages.
        let cluster =
            Cluster::start(&ClusterOptions::new(3, 1, NODES.len()).set("icp.grace", ROLLBACK_GRACE));
        // Stop the cluster's own nodes. Below, this program starts itself in their place, as nodes that can pause.
        for pid in NODES.map(|name| cluster.pids[name]) {
            send(pid, Signal::TERM);
            until_gone(pid, Instant::now()).await;
        }
        cluster.faults().runs_without_sandbox("this program cannot act as a job guard");
        testkit::fake_java::write(cluster.path());
        let kv = Arc::new(store_client(&cluster, &cluster.endpoints, EtcdOptions::default()));
        let dispatcher_lease = kv.lease_grant(0, DISPATCHER_TTL).await?.id;
        let dispatcher = requests::register_dispatcher(&*kv, dispatcher_lease).await?;
        let coordinator = NodeProcess::start(NODES[0], &cluster).await?;
        let target_node = NodeProcess::start(NODES[1], &cluster).await?;
        Ok(Self { kv, dispatcher, dispatcher_lease, coordinator, target_node, cluster })
    }

    pub(crate) async fn restart_node(&self, name: &str) -> Result<NodeProcess> {
        NodeProcess::start(name, &self.cluster).await
    }

    /// Kills the store's leader, and returns the replica's name.
    pub(crate) fn kill_leader(&self) -> Result<String> {
        let endpoint = self.cluster.kill_leader();
        match self.cluster.endpoints.iter().position(|address| *address == endpoint) {
            Some(index) => Ok(format!("replica-{}", index + 1)),
            None => bail!("{endpoint} is none of {:?}", self.cluster.endpoints),
        }
    }

    pub(crate) fn disks(&self) -> [Disk<'_>; 2] {
        [&self.coordinator, &self.target_node].map(NodeProcess::disk)
    }

    /// Loads all records. Fails while the store has no leader.
    pub(crate) async fn view(&self) -> Result<View> {
        Ok(View::load(&*self.kv, Scope::everything().and_indexes()).await?)
    }

    pub(crate) async fn wait_until(&self, what: &str, condition: impl Fn(&View) -> bool) -> Result<()> {
        let poll = async {
            loop {
                // The next poll retries a failed read.
                if self.view().await.is_ok_and(|view| condition(&view)) {
                    return;
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        if timeout(TIMEOUT, poll).await.is_err() {
            bail!(
                "not {what} within {TIMEOUT:?}:\n{}",
                checks::describe_state(&self.view().await?, &self.disks())
            );
        }
        Ok(())
    }

    pub(crate) fn doctor(&self) -> Result<()> {
        let output = self.cluster.ctl().run(&["doctor"]); // The cluster's consistency check.
        let text = String::from_utf8_lossy(&output.stdout);
        ensure!(output.status.success(), "metactl doctor: {text}{}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    pub(crate) async fn wait_for_blob_collection(&self) -> Result<()> {
        let blobs = || self.disks().map(|disk| checks::tree(&disk.work_dir.join("icp-store/blobs"))).concat();
        let poll = async {
            while !blobs().is_empty() {
                sleep(POLL_INTERVAL).await;
            }
        };
        ensure!(timeout(GC_TIMEOUT, poll).await.is_ok(), "blobs left after {GC_TIMEOUT:?}: {:?}", blobs());
        Ok(())
    }
}
