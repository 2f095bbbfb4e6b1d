//! Implements `metactl node`: lists, drains and forgets nodes.

mod list;

use std::{
    ops::ControlFlow,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use clap::{Args, Subcommand};
use records::{
    Class, JobId, Plan, Rejection, Scope, View, carry_out,
    keys::{JobOwnerKey, NodeDrainKey, NodeKey},
    nodes,
};
use serde_json::json;

use self::list::List;
use crate::{
    changes,
    cli::{Globals, duration},
    exit::{CONFLICT, CommandResult, Failure, OK},
    show,
};

/// List dispatchers and server nodes, and drain nodes.
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub enum Node {
    /// List the live dispatchers and server nodes.
    List(List),
    /// Stop placing jobs on a node, and wait until it has none left.
    Drain(Drain),
    /// Forget nodes that have left for good, so that `cluster status` no longer reports them.
    Forget {
        /// Names of nodes that are stopped or lost.
        #[arg(value_name = "NODE", required = true)]
        nodes: Vec<String>,
    },
}

const EXAMPLES: &str = "Examples:
  metactl node list -o json
  metactl node list --all --watch
  metactl node drain n1 --timeout 10m && ssh n1 systemctl stop metastore-jobmaster
  metactl node drain n1 --cancel
  metactl node forget n1

A drain stays in effect until it is cancelled, even after this command exits. The node keeps its packages.";

/// The flags of `node drain`.
#[derive(Debug, Args)]
pub struct Drain {
    /// Name of the server node.
    node: String,
    /// Maximum time to wait. The drain continues after a timeout.
    #[arg(long, default_value = "5m", value_parser = duration)]
    timeout: Duration,
    /// Cancel the drain, so that the node accepts jobs again.
    #[arg(long)]
    cancel: bool,
}

impl Node {
    pub async fn run(self, globals: &Globals) -> CommandResult {
        match self {
            Self::List(list) => list.run(globals).await,
            Self::Forget { nodes } => forget(globals, &nodes).await,
            Self::Drain(drain) if drain.cancel => drain.cancel_drain(globals).await,
            Self::Drain(drain) => drain.run(globals).await,
        }
    }
}

async fn forget(globals: &Globals, names: &[String]) -> CommandResult {
    let (kv, scope) = (changes::kv(globals)?, nodes::departures_scope());
    for name in names {
        let result = carry_out(&kv, &scope, |view| nodes::forget(view, name)).await;
        if !result.map_err(|failure| Failure::of_plan(failure, "node list --all"))?.answer {
            return Err(Failure::not_found(format!(
                "no node named {name} has left the cluster: see metactl node list --all"
            )));
        }
        show::done(globals, format!("node {name} forgotten"))?;
    }
    Ok(OK)
}

impl Drain {
    async fn run(self, globals: &Globals) -> CommandResult {
        let node = &self.node;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let now_ms = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
        self.write(globals, |view| {
            if let Some(found) = view.get(&NodeKey::new(node))?
                && !found.is_server()
            {
                let reason = format!("{node} is a dispatcher without JobMasters, so it has no jobs to drain");
                return Err(Rejection::new(Class::WrongState, reason));
            }
            nodes::drain(view, node, now_ms)
        })
        .await?;
        let scope = Scope::nodes().and_all::<JobOwnerKey>();
        let mut left = Vec::new();
        let ended = changes::until(globals, &scope, Some(self.timeout), |view| {
            if view.created_at(&NodeDrainKey::new(node))?.is_none() {
                let reason = format!("the drain of node {node} was cancelled");
                return Ok(ControlFlow::Break(Err(Failure::new(CONFLICT, reason))));
            }
            let now = jobs_on(view, node)?;
            if now.is_empty() {
                return Ok(ControlFlow::Break(Ok(())));
            }
            if now != left {
                eprintln!("{} on {node}: {}", count(&now), shown(&now));
                left = now;
            }
            Ok(ControlFlow::Continue(()))
        });
        match ended.await? {
            Some(done) => done?,
            None => {
                return Err(Failure::unavailable(format!(
                    "timed out: {} on {node}: {}; the drain continues: check with metactl node list, or cancel it with \
                     metactl node drain {node} --cancel",
                    count(&left),
                    shown(&left)
                )));
            }
        }
        self.done(globals, "DRAINED")
    }

    async fn cancel_drain(self, globals: &Globals) -> CommandResult {
        let node = &self.node;
        self.write(globals, |view| {
            let is_known = view.get(&NodeKey::new(node))?.is_some()
                || view.created_at(&NodeDrainKey::new(node))?.is_some();
            if !is_known {
                return Err(Rejection::not_found(format!(
                    "there is no node {node}, and no drain for that name"
                )));
            }
            nodes::cancel_drain(view, node)
        })
        .await?;
        self.done(globals, "NOT DRAINED")
    }

    async fn write(
        &self,
        globals: &Globals,
        planner: impl Fn(&View) -> Result<Plan<()>, Rejection> + Send + Sync,
    ) -> Result<(), Failure> {
        let result = carry_out(&changes::kv(globals)?, &Scope::nodes(), planner).await;
        result.map(|_| ()).map_err(|failure| Failure::of_plan(failure, "node list"))
    }

    fn done(&self, globals: &Globals, state: &str) -> CommandResult {
        if globals.json() {
            show::json_line(&json!({ "node": self.node, "draining": !self.cancel, "jobs": [] }))?;
        } else {
            show::line(format_args!("{} {state}", self.node))?;
        }
        Ok(OK)
    }
}

/// Returns the jobs that `node` owns.
fn jobs_on(view: &View, node: &str) -> Result<Vec<JobId>, Failure> {
    let owners = view.all::<JobOwnerKey>()?.into_iter();
    Ok(owners.filter(|(_, owner)| owner.node == node).map(|(key, _)| key.job).collect())
}

fn count(jobs: &[JobId]) -> String {
    if jobs.len() == 1 { "1 job is left".to_owned() } else { format!("{} jobs are left", jobs.len()) }
}

/// Maximum number of job ids in a progress line.
const MAX_SHOWN: usize = 5;

fn shown(jobs: &[JobId]) -> String {
    let named: Vec<_> = jobs.iter().take(MAX_SHOWN).map(JobId::to_string).collect();
    named.join(", ") + if jobs.len() > MAX_SHOWN { ", ..." } else { "" }
}
