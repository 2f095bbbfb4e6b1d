//! Implements `metactl icp pull`: fetches a package to a node before a job needs it.

use std::time::Duration;

use clap::Args;
use ctl_client::{
    cli::{Globals, duration},
    exit::CommandResult,
    show,
};
use records::{PackageId, names::check_node};

const EXAMPLES: &str = "Examples:
  metactl icp pull lib:1.0 --node n3        returns when the copy is PRESENT
  metactl icp pull lib:1.0 --node n3 --timeout 30m

Exits 3 if no node has a copy or on a timeout, 4 if the package is not READY, and 5 if the package or node is unknown.";

/// The flags of `icp pull`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Pull {
    /// Package to fetch.
    #[arg(value_name = "NAME:VERSION")]
    package: PackageId,
    /// Node that fetches the package.
    #[arg(long, value_parser = node_name)]
    node: String,
    /// Timeout for the fetch.
    #[arg(long, default_value = "5m", value_parser = duration)]
    timeout: Duration,
}

/// Checks the name of a node.
pub(crate) fn node_name(text: &str) -> Result<String, String> {
    check_node(text).map(|()| text.to_owned()).map_err(|rejection| rejection.text)
}

impl Pull {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        let pulled = globals.client().pull(&self.package, &self.node, self.timeout).await?;
        show::result(globals, &pulled, format!("{} {} on {}", self.package, pulled.status, self.node))
    }
}
