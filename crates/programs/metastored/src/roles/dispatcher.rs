//! Starts and stops `metastored dispatcher`.

use std::path::PathBuf;

use dispatcher::DispatcherOptions;
use jobmaster::{NodeConfig, NodeError, WorkDir};
use server_runtime::{BootArgs, Shutdown, telemetry::LogConfig};
use tls_kit::Role;

use super::{
    StoreConfig, adopt_orphans, announce_ready, grace_with_jobs, store, until_registered, until_stopped,
};
use crate::supervisor::sibling::Supervisor;

server_runtime::config! {
    /// A dispatcher's config. The keys for jobs and packages apply only while it also acts as a node.
    pub struct DispatcherRole {
        include { log: LogConfig, store: StoreConfig, dispatcher: DispatcherOptions, node: NodeConfig }
    }
}

impl DispatcherRole {
    /// Returns the directory that the process locks while it runs. Dispatchers that run no jobs may share a `work-dir`.
    pub(super) fn locked_directory(&self) -> PathBuf {
        if self.dispatcher.single_enable {
            self.node.work_dir.join("dispatchers").join(&self.dispatcher.node_name)
        } else {
            self.node.work_dir.clone()
        }
    }

    /// Locks the directory of a dispatcher that runs no jobs. Such a dispatcher also works without one.
    fn take_directory(&self) -> Option<WorkDir> {
        let warn = |error: &NodeError| {
            tracing::warn!(%error, "failed to lock work-dir; if this process is killed, failover takes node.lease");
        };
        WorkDir::take(&self.locked_directory()).inspect_err(warn).ok()
    }
}

fn check(config: &DispatcherRole) -> anyhow::Result<()> {
    store(&config.store, &config.node.security.load(Role::Dispatcher)?, dispatcher::limits::STORE_DEADLINE)?;
    hosting::check(&config.dispatcher, &config.node)
}

/// Runs a dispatcher until it receives SIGTERM, SIGINT or SIGUSR2.
pub(crate) async fn run(args: &BootArgs) -> anyhow::Result<()> {
    let check = |config: &DispatcherRole| {
        // A dispatcher that starts logs them.
        if args.check_config {
            config.dispatcher.warnings().iter().for_each(|warning| eprintln!("warning: {warning}"));
        }
        check(config)
    };
    let Some(config) = super::boot_with_jobs(args, check, |config| &mut config.node)? else { return Ok(()) };
    let security = config.node.security.load(Role::Dispatcher)?;
    let kv = store(&config.store, &security, dispatcher::limits::STORE_DEADLINE)?;
    if !config.store.user.is_empty() && !config.node.security.enable {
        tracing::warn!(
            "the dispatcher logs in to the store (store.user), but its REST API requires no credential: every client \
             that reaches listen.rest can run code; set security.enable"
        );
    }
    let grace = grace_with_jobs(&config.node);
    let shutdown = Shutdown::on_signals(grace)?;
    let _supervisor = Supervisor::start(&shutdown, &config.dispatcher.node_name, config.locked_directory());
    let directory = if config.dispatcher.single_enable {
        config.take_directory()
    } else {
        adopt_orphans();
        None
    };
    let dispatcher = hosting::start(kv, config.dispatcher, config.node, directory, shutdown.clone()).await?;
    if until_registered(dispatcher.session.clone(), &shutdown).await {
        announce_ready("dispatcher", &format!("rest={}://{}", security.scheme(), dispatcher.rest_address));
    }
    until_stopped(&shutdown, grace).await;
    Ok(())
}
