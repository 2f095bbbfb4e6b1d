//! Starts and stops `metastored jobmaster`.

use std::sync::Arc;

use jobmaster::{JobmasterConfig, Node};
use kv_client::{EtcdOptions, Kv};
use server_runtime::{BootArgs, Shutdown, telemetry::LogConfig};
use tls_kit::Role;

use super::{
    StoreConfig, adopt_orphans, announce_ready, grace_with_jobs, store, until_registered, until_stopped,
};
use crate::supervisor::sibling::Supervisor;

server_runtime::config! {
    /// The config of a node.
    pub struct JobmasterRole {
        include { log: LogConfig, store: StoreConfig, jobmaster: JobmasterConfig }
    }
}

fn check(config: &JobmasterRole) -> anyhow::Result<()> {
    connect(config)?;
    Ok(Node::check(&config.jobmaster.node_options())?)
}

/// Runs a node until it receives SIGTERM, SIGINT or SIGUSR2.
pub(crate) async fn run(args: &BootArgs) -> anyhow::Result<()> {
    let Some(config) = super::boot_with_jobs(args, check, |config| &mut config.jobmaster.config)? else {
        return Ok(());
    };
    let kv = connect(&config)?;
    let grace = grace_with_jobs(&config.jobmaster.config);
    let shutdown = Shutdown::on_signals(grace)?;
    let _supervisor =
        Supervisor::start(&shutdown, &config.jobmaster.node_name, config.jobmaster.config.work_dir.clone());
    adopt_orphans();
    let node = Node::start(kv, config.jobmaster.node_options(), shutdown.clone()).await?;
    if until_registered(node.session(), &shutdown).await {
        announce_ready("jobmaster", &format!("node={}", node.address()));
    }
    until_stopped(&shutdown, grace).await;
    Ok(())
}

fn connect(config: &JobmasterRole) -> anyhow::Result<Arc<dyn Kv>> {
    let security = config.jobmaster.config.security.load(Role::Node)?;
    store(&config.store, &security, EtcdOptions::default().call_timeout)
}
