//! Implements `metactl icp wait`: waits until a package is usable on the given nodes.

use std::time::Duration;

use clap::Args;
use ctl_client::{
    cli::{Globals, duration},
    exit::CommandResult,
    show,
};
use records::{PackageId, packages::NodeSelector};
use serde_json::json;

const EXAMPLES: &str = "Examples:
  metactl icp create lib:1.0 lib.jar --nodes majority && metactl icp wait lib:1.0 --nodes all
  metactl icp wait lib:1.0 --nodes n1,n2 --timeout 30s

all and majority refer to the package's live target nodes. Named nodes are waited for even if they are not targets.
Exits 0 when the package is READY and PRESENT on them, 1 if it is being removed or its creation failed, 3 on a timeout,
and 5 if the package or a node is unknown.";

/// The flags of `icp wait`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Wait {
    /// Package to wait for.
    #[arg(value_name = "NAME:VERSION")]
    package: PackageId,
    /// Nodes that must have a copy: all, majority, or a comma-separated list of names.
    #[arg(long, default_value = "all")]
    nodes: NodeSelector,
    /// Maximum time to wait.
    #[arg(long, default_value = "5m", value_parser = duration)]
    timeout: Duration,
}

impl Wait {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        let on = globals.client().await_package(&self.package, &self.nodes, self.timeout).await?;
        let PackageId { name, version, .. } = &self.package;
        let ready = json!({ "name": name, "version": version, "status": "READY", "nodes": on });
        show::result(globals, &ready, format!("{} READY on {}", self.package, on.join(",")))
    }
}
