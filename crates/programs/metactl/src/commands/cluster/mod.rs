//! Implements `metactl cluster status`, and passes the other subcommands of `metactl cluster` to the installer.

mod reconcilers;
mod security;
mod status;

use clap::Subcommand;
use ctl_client::{cli::Globals, exit::CommandResult};

pub(super) use self::security::Summary as SecuritySummary;
use self::status::Status;
pub(super) use self::status::versions;

const EXAMPLES: &str = "Examples:
  metactl cluster init --hosts a,b,c           write the certificates and configs of a secured cluster
  metactl cluster install metastore.deb        install and start it on those hosts
  metactl cluster status
  metactl cluster replace b d --dry-run        list the steps that move the processes of host b to d
  metactl cluster restore s3://backups/prod    restore the newest backup there onto the hosts
  metactl cluster recover --dry-run            list the steps that rebuild it from a surviving replica
  metactl cluster unfreeze                     after a restore: list the unfinished jobs and the rights
  metactl cluster unfreeze --resume            continue them
  metactl cluster unfreeze --fail-unfinished   or fail them";

/// Inspect, set up, secure, resize, upgrade and restore a cluster.
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum Cluster {
    /// Show whether the cluster is healthy and why not, list its replicas, and count its nodes, packages, runs and jobs.
    Status(Status),
    #[command(flatten)]
    Installer(Box<installer::Command>),
}

impl Cluster {
    /// True if the command needs the addresses and the credential of a context.
    pub(crate) fn needs_context(&self) -> bool {
        match self {
            Self::Status(_) => true,
            Self::Installer(command) => command.needs_context(),
        }
    }

    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        match self {
            Self::Status(status) => status.run(globals).await,
            Self::Installer(command) => command.run(globals).await,
        }
    }
}
