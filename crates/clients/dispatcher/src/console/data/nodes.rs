//! Joins the live processes with their load and their jobs.

use std::collections::BTreeMap;

use records::jobs::{JobView, jobs_among};
use records::nodes::{is_cordoned, is_draining, live};
use records::record::{Node, Resources};

use crate::error::ApiError;
use crate::state::{AppState, Freshness};

/// A registered process.
pub(in crate::console) struct LiveNode {
    pub name: String,
    pub record: Node,
    pub is_draining: bool,
    pub is_cordoned: bool,
    /// The packages that other nodes have yet to copy from it.
    pub awaited_packages: u64,
    pub used: Resources,
    /// The active jobs that it owns or that are placed on it.
    pub jobs: Vec<JobView>,
}

impl LiveNode {
    pub(crate) fn state(&self) -> &'static str {
        match (self.record.stopping, self.is_draining) {
            (true, _) => "stopping",
            _ if self.is_cordoned => "cordoned",
            (_, true) if self.jobs.is_empty() && self.awaited_packages == 0 => "drained",
            (_, true) => "draining",
            _ => "ready",
        }
    }
}

/// Returns the live processes, ordered by name.
pub(in crate::console) async fn read(app: &AppState) -> Result<Vec<LiveNode>, ApiError> {
    let snapshot = app.live_jobs(Freshness::Linearizable).await?;
    let mut jobs = BTreeMap::<String, Vec<JobView>>::new();
    let hosted = jobs_among(snapshot.view(), snapshot.hosted()?.into_iter())?;
    for job in hosted.into_iter().filter(|job| !job.state().is_terminal()) {
        let placed = job.job.placed.as_ref().map(|placed| &placed.node);
        if let Some(node) = job.owner.as_ref().map(|owner| &owner.node).or(placed).cloned() {
            jobs.entry(node).or_default().push(job);
        }
    }
    let load = snapshot.load()?;
    let mut nodes = Vec::new();
    for (of, record) in live(snapshot.view())? {
        nodes.push(LiveNode {
            is_draining: is_draining(snapshot.view(), &of.node)?,
            is_cordoned: is_cordoned(snapshot.view(), &of.node)?,
            awaited_packages: 0,
            used: load.get(&of).map(|it| it.used).unwrap_or_default(),
            jobs: jobs.remove(&of.node).unwrap_or_default(),
            name: of.node,
            record: record.value,
        });
    }
    drop(snapshot);
    if nodes.iter().any(|node| node.is_draining && !node.is_cordoned) {
        let awaited = app.awaited_packages(Freshness::Linearizable).await?;
        for node in &mut nodes {
            node.awaited_packages = awaited.get(&node.name).copied().unwrap_or(0);
        }
    }
    Ok(nodes)
}
