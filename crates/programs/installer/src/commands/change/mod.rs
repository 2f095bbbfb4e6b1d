//! Implements `metactl cluster replace`, `grow`, `shrink`, `restart` and `upgrade`, which change a running cluster.
//!
//! A command first resolves its arguments into an intent (`request`), and stores it (`intent`). Then it repeats:
//! observe the store and the hosts (`observe`), derive the remaining steps (`plan`), check that they keep the quorum,
//! and execute the first (`run`). Progress is not stored: every step is idempotent, or is planned only while its
//! effect is missing. So the same command continues after it was killed at any point.
//!
//! The commands know the processes of the cluster directory, the store's members, and the nodes of the last 24 hours.
//! The hosts may run the previous release. A change of the replicas updates `cluster.initial`, from which a restore takes
//! the members. It also restarts each process that could lose all replicas that it knows while the store has a quorum.
//! An upgrade does not begin while a job runs that an unsupported release has started (`old_jobs`).

mod configure;
mod hosts;
mod intent;
mod observe;
mod old_jobs;
mod plan;
mod request;
mod run;
mod store;

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use ctl_client::{
    cli::{Globals, duration},
    exit::CommandResult,
};
use server_runtime::config::expand_path;

pub(super) use self::intent::IntentFile;
use self::request::Request;
use crate::{
    setup::{Hosts, Validity},
    site::{Release, SiteFlags, SystemdFlag},
};

/// The flags that all these commands have.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Print the remaining steps, and change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    systemd: SystemdFlag,
    /// Directory on this machine that records an unfinished command [default: run/ in the archive; under systemd, the
    /// cluster directory or ~/.local/state/metastore]
    #[arg(long, value_name = "DIR", value_parser = expand_path)]
    state_dir: Option<PathBuf>,
    /// Maximum time that one step waits, as for a drain or for a replica to catch up.
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = duration)]
    timeout: Duration,
    /// Do not drain a node whose jobs would be stopped. Running jobs with restart strategy none then fail.
    #[arg(long)]
    no_drain: bool,
    /// Discard an unfinished command instead of continuing it. Its completed steps stay in effect.
    #[arg(long)]
    abandon: bool,
    #[command(flatten)]
    site: SiteFlags,
}

/// The flags of `cluster replace`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  metactl cluster replace 10.0.0.2 10.0.0.4     every process of a host, dead or alive
  metactl cluster replace replica-2 10.0.0.2    a replica that lost its data, on the same host")]
pub struct Replace {
    /// Host whose processes to replace, or one process.
    #[arg(value_name = "OLD")]
    old: String,
    /// Host of the new processes. For one process, it may also be HOST:PORT, and start with NAME=.
    #[arg(value_name = "NEW")]
    new: String,
    #[command(flatten)]
    validity: Validity,
    #[command(flatten)]
    options: Options,
}

/// The flags of `cluster grow`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  metactl cluster grow --replicas 10.0.0.4,10.0.0.5
  metactl cluster grow --hosts 10.0.0.6 --dry-run

A host that already has a process of the role gets another only if you name its port.")]
pub struct Grow {
    #[command(flatten)]
    hosts: Hosts,
    #[command(flatten)]
    validity: Validity,
    #[command(flatten)]
    options: Options,
}

/// The flags of `cluster shrink`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  metactl cluster shrink replica-4 replica-5
  metactl cluster shrink 10.0.0.6")]
pub struct Shrink {
    /// Hosts whose processes to remove, or single processes.
    #[arg(value_name = "HOST|NAME", required = true)]
    targets: Vec<String>,
    #[command(flatten)]
    options: Options,
}

/// The flags of `cluster restart`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  metactl cluster restart
  metactl cluster restart 10.0.0.2 jobmaster-3")]
pub struct Restart {
    /// Hosts or processes to restart [default: all]
    #[arg(value_name = "HOST|NAME")]
    targets: Vec<String>,
    /// Restart the replicas of a cluster that has only one or two, which interrupts the store.
    #[arg(long)]
    allow_downtime: bool,
    #[command(flatten)]
    options: Options,
}

/// The flags of `cluster upgrade`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  metactl cluster upgrade metastore_0.8.0_amd64.deb
  metactl cluster upgrade metastore-0.8.0-linux-x86_64.tar.gz replica-1    only this process, to observe it")]
pub struct Upgrade {
    /// The .deb, the .rpm or the archive on this machine, or the unpacked archive.
    #[arg(value_name = "RELEASE", value_parser = expand_path)]
    release: PathBuf,
    #[command(flatten)]
    restart: Restart,
}

impl Replace {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        let request = Request::Replace { old: self.old, new: self.new };
        run::run(globals, &self.options, request, self.validity).await
    }
}

impl Grow {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        run::run(globals, &self.options, Request::Grow(self.hosts), self.validity).await
    }
}

impl Shrink {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        run::run(globals, &self.options, Request::Shrink(self.targets), Validity::default()).await
    }
}

impl Restart {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        self.run_with(globals, None).await
    }

    async fn run_with(self, globals: &Globals, release: Option<Release>) -> CommandResult {
        let request =
            Request::Restart { targets: self.targets, release, allow_downtime: self.allow_downtime };
        run::run(globals, &self.options, request, Validity::default()).await
    }
}

impl Upgrade {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        let is_dry_run = self.restart.options.dry_run;
        let code = self.restart.run_with(globals, Some(Release::open(&self.release)?)).await?;
        if !is_dry_run {
            crate::setup::reserve_certificate_names(globals).await;
        }
        Ok(code)
    }
}
