//! Runs one crash point: starts an operation on a package, pauses a jobmaster node `Before` or `After` one of its
//! writes, and kills a process, the *victim*. The package must end READY on all nodes (`Everywhere`) or none (`Undone`).
//!
//! `Coordinator` is the node that coordinates the operation, `TargetNode` is the other node, and `Leader` is the Raft leader.
//! A `Point` is (operation, paused node, write, `Before` or `After`, victim, expected outcome). The test writes its requests
//! to the store as a dispatcher would, and then inspects the store and the disks.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use records::keys::PackageKey;
use records::record::PackageRef;
use records::{Failure, JobId, PackageId};
use tokio::time::{sleep, timeout};

use crate::checks::{self, FILES, TIMEOUT};
use crate::points::Operation::{
    self, Create, CreateListed, OnDemand, Register, RegisterUnequal, Remove, RemoveByForce, RemovePinned,
};
use crate::points::Outcome::{Either, Everywhere, Undone};
use crate::points::Process::{Coordinator, Leader, TargetNode};
use crate::points::{Outcome, Point, points};
use crate::summary::PointResult;
use crate::trap::When::After;
use crate::world::{NODES, World};
use crate::{client, requests};

const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Runs the point on the cluster in `world`, and starts a cluster if there is none.
pub(crate) async fn crash(world: &mut Option<World>, point: Point) -> PointResult {
    let started = Instant::now();
    let outcome = match run_point(world, point).await {
        Ok(outcome) => Ok(outcome),
        Err(error) => Err(format!("{error:#}{}", keep_logs(world.as_ref(), point))),
    };
    PointResult { point: Some(point), outcome, duration: started.elapsed() }
}

async fn run_point(world: &mut Option<World>, point: Point) -> Result<Outcome> {
    if world.is_none() {
        *world = Some(World::start().await?);
    }
    let world = world.as_mut().context("the cluster was started")?;
    let index = points().iter().position(|other| *other == point).context("the point is not in the table")?;
    let app = PackageId::new(&format!("app-{index}"), "1.0.0").map_err(|rejection| anyhow!("{rejection}"))?;
    Crash { world, app, point_index: index, point }.run().await
}

/// Copies the logs of a failed cluster to the binaries' directory, and returns a line that says where they are.
fn keep_logs(world: Option<&World>, point: Point) -> String {
    let Some(world) = world else { return String::new() };
    let name = format!("{point:?}").replace(|c: char| !c.is_alphanumeric(), "");
    let log_dir = testkit::binaries::directory().join("crash-points-logs").join(name);
    let copied = std::fs::create_dir_all(&log_dir).and_then(|()| {
        for entry in std::fs::read_dir(world.cluster.path())?.flatten() {
            if entry.path().extension().is_some_and(|extension| extension == "log") {
                std::fs::copy(entry.path(), log_dir.join(entry.file_name()))?;
            }
        }
        Ok(())
    });
    match copied {
        Ok(()) => format!("\nlogs: {}", log_dir.display()),
        Err(error) => format!("\nthe logs could not be kept: {error}"),
    }
}

struct Crash<'a> {
    world: &'a mut World,
    app: PackageId, // The name and version of the package under test.
    point_index: usize,
    point: Point,
}

impl Crash<'_> {
    async fn run(mut self) -> Result<Outcome> {
        let (operation, _, _, when, victim, _) = self.point;
        self.prepare(operation).await?;
        let killed_replica = self.pause_and_kill().await?;
        // At `After` points, the survivors finish or roll back the operation before the victim restarts.
        if when == After && operation != OnDemand {
            self.world.wait_until("settled", |view| checks::is_settled(view, &self.app)).await?;
        }
        match victim {
            Coordinator => self.world.coordinator = self.world.restart_node(NODES[0]).await?,
            TargetNode => self.world.target_node = self.world.restart_node(NODES[1]).await?,
            Leader => self.world.cluster.restart(&killed_replica),
        }
        if operation == OnDemand && victim != Leader {
            self.start_fetch(); // The kill may have ended the first fetch.
        }
        let outcome = self.check_outcome().await?;
        // It must be possible to create the package again. A failed `Register` is exempt, because its files stay on disk.
        if outcome == Undone && operation != RegisterUnequal && operation != Register {
            let retried = client::create_again(&self.app, &self.world.coordinator.target()).await;
            retried.map_err(|error| anyhow!(error))?;
            let (app, disks) = (&self.app, self.world.disks());
            let is_ready = |view: &_| checks::is_everywhere(view, app, &disks);
            self.world.wait_until("READY after a retry", is_ready).await?;
        }
        self.world.doctor()?; // `metactl doctor` must find no problem.
        self.clean_up().await.context("failed to remove the package afterwards")?;
        Ok(outcome)
    }

    /// Creates what the operation requires. `Register` makes a package of files that are already on the nodes' disks.
    async fn prepare(&self, operation: Operation) -> Result<()> {
        let (app, world) = (&self.app, &self.world);
        let created = match operation {
            Create | CreateListed => return Ok(()),
            Register => {
                world.disks().iter().for_each(|disk| disk.write_files(app, &FILES));
                return Ok(());
            }
            RegisterUnequal => {
                world.coordinator.disk().write_files(app, &FILES);
                world.target_node.disk().write_files(app, &FILES[..1]);
                return Ok(());
            }
            Remove | RemovePinned | RemoveByForce => {
                client::create(app.clone(), world.coordinator.target()).await
            }
            OnDemand => client::create_on(app.clone(), world.coordinator.target(), NODES[0]).await,
        };
        ensure!(created == Some(200), "the preparatory create returned {created:?}");
        Ok(())
    }

    /// Starts the operation, pauses a node at the write, and kills the point's victim. Returns the replica's name if the
    /// victim was the leader, and an empty string otherwise.
    async fn pause_and_kill(&mut self) -> Result<String> {
        let (operation, paused, _, _, victim, _) = self.point;
        let node =
            if paused == Coordinator { &mut self.world.coordinator } else { &mut self.world.target_node };
        node.set_trap(self.point_index).await?;
        let pinning_job = self.start_operation(operation).await?;
        let node =
            if paused == Coordinator { &mut self.world.coordinator } else { &mut self.world.target_node };
        node.wait_until_paused().await?;
        let mut killed_replica = String::new();
        match victim {
            Coordinator => self.world.coordinator.kill().await?,
            TargetNode => self.world.target_node.kill().await?,
            Leader => killed_replica = self.world.kill_leader()?,
        }
        if paused != victim {
            let node =
                if paused == Coordinator { &mut self.world.coordinator } else { &mut self.world.target_node };
            node.resume().await?;
        }
        if let Some(job) = pinning_job {
            self.retry_write(async || requests::cancel(&*self.world.kv, &job).await).await?;
        }
        Ok(killed_replica)
    }

    /// Starts the operation without waiting for its result. For `RemovePinned`, returns the job that blocks removal.
    async fn start_operation(&self, operation: Operation) -> Result<Option<JobId>> {
        let (app, kv, node) = (self.app.clone(), &*self.world.kv, self.world.coordinator.target());
        match operation {
            Create => drop(tokio::spawn(client::create(app, node))),
            CreateListed => drop(tokio::spawn(client::create_listed(app, node))),
            Register | RegisterUnequal => {
                drop(tokio::spawn(client::post(app, node, "/register")));
            }
            OnDemand => self.start_fetch(),
            Remove => requests::remove(kv, &app).await?,
            RemoveByForce => requests::force_remove(kv, &app).await?,
            RemovePinned => {
                let op = self.package_op_id().await?.context("the package does not exist")?;
                // No node has 1,000 slots, so the job stays pending and keeps the package pinned.
                let mut spec = requests::spec(&PackageRef::new(app.clone(), op), "finish", &[]);
                spec.parallelism = 1000;
                let job =
                    requests::admit(kv, &self.world.dispatcher, self.world.dispatcher_lease, &spec).await?;
                requests::remove(kv, &app).await?;
                return Ok(Some(job));
            }
        }
        Ok(None)
    }

    /// Returns the id of the operation that created the package, if the package exists.
    async fn package_op_id(&self) -> Result<Option<String>> {
        let view = self.world.view().await?;
        let found = view.get(&PackageKey::new(&self.app)).map_err(|rejection| anyhow!("{rejection}"))?;
        Ok(found.map(|found| found.op.clone()))
    }

    fn start_fetch(&self) {
        drop(tokio::spawn(client::post(self.app.clone(), self.world.target_node.target(), "/pull")));
    }

    /// Waits for an outcome that the crash point allows, and returns that outcome.
    async fn check_outcome(&self) -> Result<Outcome> {
        let (operation, .., expected) = self.point;
        let (app, disks) = (&self.app, self.world.disks());
        let is_everywhere = |view: &_| checks::is_everywhere(view, app, &disks);
        let is_nowhere = |view: &_| checks::is_nowhere(view, operation, &disks);
        self.world
            .wait_until(&format!("{expected:?}"), |view| match expected {
                Everywhere => is_everywhere(view),
                Undone => is_nowhere(view),
                Either => is_everywhere(view) || is_nowhere(view),
            })
            .await?;
        if expected != Either {
            return Ok(expected);
        }
        Ok(if is_everywhere(&self.world.view().await?) { Everywhere } else { Undone })
    }

    /// Removes the package, and waits until no record or file is left for the next point.
    async fn clean_up(&self) -> Result<()> {
        if self.package_op_id().await?.is_some() {
            self.retry_write(async || requests::force_remove(&*self.world.kv, &self.app).await).await?;
        }
        let disks = self.world.disks();
        let is_clean = |view: &_| {
            checks::records_left(view) == 0 && disks.iter().all(|disk| disk.leftovers(0).is_empty())
        };
        self.world.wait_until("gone", is_clean).await?;
        for disk in disks {
            // Remove the files that `prepare` wrote, and the directories that nodes created to inspect them.
            match std::fs::remove_dir_all(disk.work_dir.join("icp").join(&self.app.name)) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error.into()),
                Err(_) | Ok(()) => {}
            }
        }
        Ok(())
    }

    async fn retry_write(&self, write: impl AsyncFn() -> Result<(), Failure>) -> Result<()> {
        let retries = async {
            loop {
                match write().await {
                    Ok(()) => return Ok(()),
                    Err(Failure::Rejected(rejection)) => return Err(anyhow!("{rejection}")),
                    Err(Failure::Store(_) | Failure::Contended) => sleep(RETRY_DELAY).await, // Such as an election.
                }
            }
        };
        timeout(TIMEOUT, retries).await.context("timed out retrying a write")?
    }
}
