//! Implements the subcommands of `metactl cluster` that set up, change or restore a cluster.

mod change;
mod install;
mod local;
pub(crate) mod probe;
pub(crate) mod push;
pub(crate) mod restore;
mod unfreeze;

use clap::Subcommand;
use ctl_client::{cli::Globals, exit::CommandResult};
use futures_util::future::LocalBoxFuture;

use self::change::{Grow, Replace, Restart, Shrink, Upgrade};
use self::install::Install;
use self::local::Local;
use self::probe::Probe;
use self::push::Push;
use self::restore::{Recover, Restore};
use self::unfreeze::Unfreeze;
use crate::setup::{AddHost, Cert, Init, RemoveHost, RotateCa};
use crate::site;

/// The subcommands of `metactl cluster`, apart from `status`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Restore a backup onto the hosts of an installed cluster, or onto empty hosts, over ssh.
    Restore(Restore),
    /// Rebuild the cluster from a surviving replica, after a majority of the replicas is lost for good.
    Recover(Recover),
    /// Resume a cluster that was restored from a snapshot.
    Unfreeze(Unfreeze),
    /// Replace a host or a process of a running cluster, whether it is dead or alive.
    Replace(Replace),
    /// Add replicas, dispatchers or nodes to a running cluster.
    Grow(Grow),
    /// Drain and remove hosts or processes of a running cluster.
    Shrink(Shrink),
    /// Restart the processes one at a time, with the leader last among the replicas.
    Restart(Restart),
    /// Install a release on the hosts, and restart the processes one at a time.
    Upgrade(Upgrade),
    /// Run a cluster with Flink on this machine until Ctrl-C, to develop jobs.
    Local(Local),
    /// Generate a CA, a certificate and a config for each process, and an administrator's context file.
    Init(Init),
    /// Install, configure, enable and start the processes of the cluster directory under systemd, over ssh.
    Install(Install),
    /// Copy certificates, revocations and keys to the hosts, and wait until every process has loaded them.
    Push(Push),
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

impl Command {
    /// True if the command needs the addresses and the credential of a context.
    pub fn needs_context(&self) -> bool {
        !matches!(
            self,
            Self::Init(_)
                | Self::Local(_)
                | Self::Install(_)
                | Self::Restore(_)
                | Self::Recover(_)
                | Self::Push(_)
                | Self::AddHost(_)
                | Self::RemoveHost(_)
                | Self::Cert(_)
                | Self::RotateCa(_)
                | Self::Probe(_)
        )
    }

    /// True for `restore` and `recover`, which rebuild the cluster of the cluster directory.
    pub fn rebuilds_cluster(&self) -> bool {
        matches!(self, Self::Restore(_) | Self::Recover(_))
    }

    /// True if the command blocks on the storage of backups.
    pub fn reads_backup(&self) -> bool {
        matches!(self, Self::Restore(_))
    }

    /// Runs the command.
    pub fn run(self, globals: &Globals) -> LocalBoxFuture<'_, CommandResult> {
        // A boxed future is compiled in this crate, and not in the one that awaits it.
        Box::pin(self.execute(globals))
    }

    async fn execute(self, globals: &Globals) -> CommandResult {
        match self {
            Self::Restore(restore) => Box::pin(restore.run(globals)).await,
            Self::Recover(recover) => Box::pin(recover.run(globals)).await,
            Self::Unfreeze(unfreeze) => unfreeze.run(globals).await,
            Self::Replace(replace) => Box::pin(replace.run(globals)).await,
            Self::Grow(grow) => Box::pin(grow.run(globals)).await,
            Self::Shrink(shrink) => Box::pin(shrink.run(globals)).await,
            Self::Restart(restart) => Box::pin(restart.run(globals)).await,
            Self::Upgrade(upgrade) => Box::pin(upgrade.run(globals)).await,
            Self::Local(local) => local.run(),
            Self::Init(init) => init.run(globals),
            Self::Install(install) => Box::pin(install.run(globals)).await,
            Self::Push(push) => Box::pin(push.run(globals)).await,
            Self::AddHost(add) => add.run(globals),
            Self::RemoveHost(remove) => remove.run(globals),
            Self::Cert(cert) => {
                if let Some((name, location)) = cert.new_user() {
                    Box::pin(site::check_new_user(globals, &location.path()?, name)).await?;
                }
                cert.run(globals)
            }
            Self::RotateCa(rotate) => rotate.run(globals),
            Self::Probe(probe) => probe.run(globals).await,
        }
    }
}
