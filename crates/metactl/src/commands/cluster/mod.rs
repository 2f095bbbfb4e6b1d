//! Implements `metactl cluster`: status, unfreezing after a restore, and the setup of a secured cluster.

mod installation;
mod probe;
mod reconcilers;
pub mod scripts;
mod security;
pub(super) mod setup;
mod status;
mod unfreeze;

use clap::Subcommand;

use self::probe::Probe;
use self::setup::{AddHost, Cert, Init, RemoveHost, RotateCa};
use self::status::Status;
use self::unfreeze::Unfreeze;
use crate::{cli::Globals, exit::CommandResult};

const EXAMPLES: &str = "Examples:
  metactl cluster init --hosts a,b,c           write the certificates and configs of a secured cluster
  metactl cluster status
  metactl cluster unfreeze                     after a restore: list the unfinished runs and jobs
  metactl cluster unfreeze --resume            continue them
  metactl cluster unfreeze --fail-unfinished   or fail them";

/// Inspect, set up and secure a cluster.
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub enum Cluster {
    /// Show whether the cluster is healthy and why not, list its replicas, and count its nodes, packages, runs and jobs.
    Status(Status),
    /// Resume a cluster that was restored from a snapshot.
    Unfreeze(Unfreeze),
    /// Generate a CA, a certificate and a config for each process, and an administrator's context file.
    Init(Init),
    /// Generate certificates and configs for additional processes.
    AddHost(AddHost),
    /// Remove processes from the cluster directory and revoke their certificates.
    RemoveHost(RemoveHost),
    /// List, issue, renew and revoke certificates.
    #[command(subcommand)]
    Cert(Cert),
    /// Replace the CA in three steps.
    RotateCa(RotateCa),
    /// Request an https:// URL, for local-cluster.sh.
    #[command(hide = true)]
    Probe(Probe),
}

impl Cluster {
    /// True if the command needs the addresses and the credential of a context.
    pub fn needs_context(&self) -> bool {
        matches!(self, Self::Status(_) | Self::Unfreeze(_))
    }

    pub async fn run(self, globals: &Globals) -> CommandResult {
        match self {
            Self::Status(status) => status.run(globals).await,
            Self::Unfreeze(unfreeze) => unfreeze.run(globals).await,
            Self::Init(init) => init.run(globals),
            Self::AddHost(add) => add.run(globals),
            Self::RemoveHost(remove) => remove.run(globals),
            Self::Cert(cert) => cert.run(globals),
            Self::RotateCa(rotate) => rotate.run(globals),
            Self::Probe(probe) => probe.run(globals).await,
        }
    }
}
