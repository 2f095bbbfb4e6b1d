//! Implements `metactl node`: lists, cordons, drains and forgets nodes.

mod list;

use std::time::Duration;

use clap::{Args, Subcommand};
use ctl_client::{
    cli::{Globals, duration},
    exit::{CommandResult, Failure, OK},
    show,
};
use records::{JobId, PackageId};
use serde_json::json;
use tokio::time::Instant;

use self::list::List;

/// List dispatchers and nodes, and cordon or drain nodes.
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum Node {
    /// List the live dispatchers and nodes.
    List(List),
    /// Stop placing jobs on nodes. Their running jobs stay.
    Cordon {
        /// Names of nodes.
        #[arg(value_name = "NODE", required = true)]
        nodes: Vec<String>,
    },
    /// Let cordoned or drained nodes accept jobs again.
    Uncordon {
        /// Names of nodes.
        #[arg(value_name = "NODE", required = true)]
        nodes: Vec<String>,
    },
    /// Stop placing jobs on a node, and wait until it has none left and other nodes have its packages.
    Drain(Drain),
    /// Move all jobs that wait for a lost node. If its host is only cut off, they run twice.
    DeclareDead {
        /// Name of a node whose processes are certainly gone.
        node: String,
    },
    /// Forget nodes that have left for good, and their drains, so that `cluster status` no longer reports them.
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
  metactl node drain n1 --deadline 1h
  metactl node cordon n2 n3
  metactl node uncordon n1
  metactl node declare-dead n1
  metactl node forget n1

A drain stays in effect until it is cancelled, even after this command exits. Other nodes copy the node's
packages, and the node keeps its own copies.";

/// The flags of `node drain`.
#[derive(Debug, Args)]
pub(crate) struct Drain {
    /// Name of the node.
    node: String,
    /// Let batch jobs finish for up to this time before they are moved. Deployments and streaming jobs move at once.
    #[arg(long, value_name = "TIME", value_parser = duration, conflicts_with = "cancel")]
    deadline: Option<Duration>,
    /// Maximum time to wait, after any deadline. The drain continues after a timeout.
    #[arg(long, default_value = "5m", value_parser = duration)]
    timeout: Duration,
    /// Cancel the drain, so that the node accepts jobs again.
    #[arg(long)]
    cancel: bool,
}

impl Node {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        match self {
            Self::List(list) => list.run(globals).await,
            Self::Drain(drain) => drain.run(globals).await,
            Self::Cordon { nodes } => {
                for name in nodes {
                    globals.client().cordon(&name).await?;
                    show::done(globals, format!("node {name} cordoned"))?;
                }
                Ok(OK)
            }
            Self::Uncordon { nodes } => {
                for name in nodes {
                    globals.client().cancel_drain(&name).await?;
                    show::done(globals, format!("node {name} uncordoned"))?;
                }
                Ok(OK)
            }
            Self::DeclareDead { node } => {
                let outcome = globals.client().declare_dead(&node).await?;
                let text = match outcome.released.as_slice() {
                    [] => format!("no job waits for node {node}"),
                    jobs => format!("node {node} declared dead; released {}", shown(jobs)),
                };
                show::result(globals, &outcome, text)
            }
            Self::Forget { nodes } => {
                for name in nodes {
                    globals.client().forget_node(&name).await?;
                    show::done(globals, format!("node {name} forgotten"))?;
                }
                Ok(OK)
            }
        }
    }
}

impl Drain {
    async fn run(self, globals: &Globals) -> CommandResult {
        let node = &self.node;
        if self.cancel {
            globals.client().cancel_drain(node).await?;
        } else {
            let (started, timeout) =
                (Instant::now(), self.timeout.saturating_add(self.deadline.unwrap_or_default()));
            self.move_jobs(globals, timeout).await?;
            self.copy_packages(globals, timeout.saturating_sub(started.elapsed())).await?;
        }
        let state = if self.cancel { "NOT DRAINED" } else { "DRAINED" };
        show::result(
            globals,
            &json!({ "node": node, "draining": !self.cancel, "jobs": [] }),
            format!("{node} {state}"),
        )
    }

    async fn move_jobs(&self, globals: &Globals, timeout: Duration) -> Result<(), Failure> {
        let (node, mut status) = (&self.node, String::new());
        let report = |jobs: Vec<JobId>| {
            let count =
                if jobs.len() == 1 { "1 job is".to_owned() } else { format!("{} jobs are", jobs.len()) };
            update(&mut status, format!("{count} left on {node}: {}", shown(&jobs)));
        };
        if globals.client().drain(node, self.deadline, timeout, report).await? {
            return Ok(());
        }
        Err(self.timed_out(&status, "node list"))
    }

    async fn copy_packages(&self, globals: &Globals, timeout: Duration) -> Result<(), Failure> {
        let (node, mut status) = (&self.node, String::new());
        let report = |packages: &[PackageId]| {
            let count = if packages.len() == 1 {
                "1 package".to_owned()
            } else {
                format!("{} packages", packages.len())
            };
            update(
                &mut status,
                format!("other nodes have yet to copy {count} of {node}: {}", shown(packages)),
            );
        };
        let stranded = globals.client().await_copies(node, timeout, report).await?;
        let advice = "if no other node is alive, start one, or forget those that are gone; a package that is REMOVING is not \
                      copied, so end the jobs in its metactl icp refs";
        let stranded = stranded.ok_or_else(|| self.timed_out(&status, "icp status").with_note(advice))?;
        if !stranded.is_empty() {
            eprintln!(
                "warning: every node is drained, so none can take the packages of {node}: {}; before you remove the \
                 nodes for good, add one and repeat this command",
                shown(&stranded)
            );
        }
        Ok(())
    }

    fn timed_out(&self, status: &str, check_command: &str) -> Failure {
        Failure::unavailable(format!(
            "timed out: {status}; the drain continues: check with metactl {check_command}, or cancel it with \
             metactl node drain {} --cancel",
            self.node
        ))
    }
}

/// Prints a progress line, unless it is the last one again.
fn update(status: &mut String, line: String) {
    if *status != line {
        eprintln!("{line}");
        *status = line;
    }
}

/// Maximum number of jobs or packages in a progress line.
const MAX_SHOWN: usize = 5;

fn shown(all: &[impl ToString]) -> String {
    let named: Vec<_> = all.iter().take(MAX_SHOWN).map(ToString::to_string).collect();
    named.join(", ") + if all.len() > MAX_SHOWN { ", ..." } else { "" }
}
