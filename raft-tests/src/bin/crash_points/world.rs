//! A secured cluster: a store of three replicas, a dispatcher, two nodes: all processes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use meta_client::{EtcdOptions, Kv};
use raft_tests::store_client;
use raft_tests::strike::{send, until_gone};
use records::record::NodeRef;
use records::{Scope, View};
use rustix::process::Signal;
use testkit::{Cluster, ClusterOptions};
use tokio::time::{sleep, timeout};

use crate::judge::{self, BOUND, Disk};
use crate::party::Party;
use crate::wishes;

/// The first node and the second.
pub const NODES: [&str; 2] = ["jobmaster-1", "jobmaster-2"];
/// How long a dispatcher waits before it gives up what dead nodes left: long enough that a node which can go on with a
/// create of a dead coordinator has done so.
const GRACE: &str = "2s";
/// The lease of the dispatcher on paper: longer than any run.
const HOURS: Duration = Duration::from_secs(6 * 3600);
/// Pause between two looks.
const LOOK: Duration = Duration::from_millis(50);
/// Nodes look for blobs of no package once a minute.
const BLOBS_GONE: Duration = Duration::from_secs(180);

/// Dropped, all of it is stopped.
pub struct World {
    pub kv: Arc<dyn Kv>,
    /// Runs are admitted in its name.
    pub dispatcher: NodeRef,
    pub lease: i64,
    pub first: Party,
    pub second: Party,
    pub cluster: Cluster,
}

impl World {
    pub async fn start() -> Result<Self> {
        // The dispatcher places jobs and reconciles, and is no target of a package.
        let cluster = Cluster::start(&ClusterOptions::new(3, 1, NODES.len()).set("icp.grace", GRACE));
        // Nodes that can be held at a step take the place of the cluster's own.
        for pid in NODES.map(|name| cluster.pids[name]) {
            send(pid, Signal::TERM);
            until_gone(pid, Instant::now()).await;
        }
        cluster.faults().runs_without_sandbox("this program cannot act as a job guard");
        testkit::fake_java::write(cluster.path());
        let kv = Arc::new(store_client(&cluster, &cluster.endpoints, EtcdOptions::default()));
        let lease = kv.lease_grant(0, HOURS).await?.id;
        let dispatcher = wishes::register_dispatcher(&*kv, lease).await?;
        let first = Party::start(NODES[0], &cluster).await?;
        let second = Party::start(NODES[1], &cluster).await?;
        Ok(Self { kv, dispatcher, lease, first, second, cluster })
    }

    /// The node `name` once more.
    pub async fn restarted(&self, name: &str) -> Result<Party> {
        Party::start(name, &self.cluster).await
    }

    /// Kills the store's leader; the replica's name.
    pub fn kill_leader(&self) -> Result<String> {
        let endpoint = self.cluster.kill_leader();
        match self.cluster.endpoints.iter().position(|at| *at == endpoint) {
            Some(place) => Ok(format!("replica-{}", place + 1)),
            None => bail!("{endpoint} is none of {:?}", self.cluster.endpoints),
        }
    }

    pub fn disks(&self) -> [Disk<'_>; 2] {
        [&self.first, &self.second].map(Party::disk)
    }

    /// All records; an error while the store has no leader.
    pub async fn view(&self) -> Result<View> {
        Ok(View::load(&*self.kv, Scope::everything().and_indexes()).await?)
    }

    /// Looks until `is` says so.
    pub async fn until(&self, what: &str, is: impl Fn(&View) -> bool) -> Result<()> {
        let look = async {
            loop {
                // What cannot be read now is read by the next look.
                if self.view().await.is_ok_and(|view| is(&view)) {
                    return;
                }
                sleep(LOOK).await;
            }
        };
        if timeout(BOUND, look).await.is_err() {
            bail!("not {what} within {BOUND:?}:\n{}", judge::told(&self.view().await?, &self.disks()));
        }
        Ok(())
    }

    /// `metactl doctor` finds nothing.
    pub fn doctor(&self) -> Result<()> {
        let said = self.cluster.ctl().run(&["doctor"]);
        let text = String::from_utf8_lossy(&said.stdout);
        ensure!(said.status.success(), "metactl doctor: {text}{}", String::from_utf8_lossy(&said.stderr));
        Ok(())
    }

    /// The nodes have collected what belongs to no package.
    pub async fn until_no_blob_is_left(&self) -> Result<()> {
        let blobs = || self.disks().map(|disk| judge::tree(&disk.work_dir.join("icp-store/blobs"))).concat();
        let look = async {
            while !blobs().is_empty() {
                sleep(LOOK).await;
            }
        };
        ensure!(timeout(BLOBS_GONE, look).await.is_ok(), "left after {BLOBS_GONE:?}: {:?}", blobs());
        Ok(())
    }
}
