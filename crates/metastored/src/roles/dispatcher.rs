//! Starts and stops `metastored dispatcher`.

use dispatcher::{Dispatcher, DispatcherOptions};
use jobmaster::HostConfig;
use process_kit::{BootArgs, Shutdown, telemetry::LogConfig};
use tls_kit::Role;

use super::{
    StoreConfig, adopt_orphans, announce_ready, grace_with_jobs, store, until_registered, until_stopped,
};

process_kit::config! {
    /// A dispatcher's config. The `host` keys for jobs and packages apply only while it also acts as a server node.
    pub struct DispatcherRole {
        include { log: LogConfig, store: StoreConfig, dispatcher: DispatcherOptions, host: HostConfig }
    }
}

fn check(config: &DispatcherRole) -> anyhow::Result<()> {
    store(&config.store, &config.host.security.load(Role::Dispatcher)?, dispatcher::limits::STORE_DEADLINE)?;
    Ok(Dispatcher::check(&config.dispatcher, &config.host)?)
}

/// Runs a dispatcher until it receives SIGTERM or SIGINT.
pub async fn run(args: &BootArgs) -> anyhow::Result<()> {
    let Some(config) = super::boot_with_jobs(args, check, |config| &mut config.host)? else { return Ok(()) };
    let security = config.host.security.load(Role::Dispatcher)?;
    let kv = store(&config.store, &security, dispatcher::limits::STORE_DEADLINE)?;
    if !config.store.user.is_empty() && !config.host.security.enable {
        tracing::warn!(
            "the dispatcher logs in to the store (store.user), but its REST API requires no credential: every client \
             that reaches listen.rest can run code; set security.enable"
        );
    }
    let grace = grace_with_jobs(&config.host);
    let shutdown = Shutdown::on_signals(grace)?;
    if !config.dispatcher.single_enable {
        adopt_orphans();
    }
    let dispatcher = Dispatcher::start(kv, config.dispatcher, config.host, shutdown.clone()).await?;
    if until_registered(dispatcher.session.clone(), &shutdown).await {
        announce_ready("dispatcher", &format!("rest={}://{}", security.scheme(), dispatcher.rest_address));
    }
    until_stopped(&shutdown, grace).await;
    Ok(())
}
