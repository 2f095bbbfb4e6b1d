//! Composes a dispatcher and a node in one process, in the mode that `jobmanager.jobmaster.single.enable` selects.
//!
//! * `false`: the process embeds a node with `dispatcher.slots` slots. The node registers the process in both roles.
//! * `true`: the process is only a dispatcher, and separate nodes run the jobs.
//!
//! Placement is the same in both modes and runs in every dispatcher. The crates `dispatcher` and `jobmaster` do not depend on
//! each other. This file is a library of its own, so that their tests can start the same composition as `metastored`.

use std::sync::Arc;

use client_runtime::settings::published;
use dispatcher::{Dispatcher, DispatcherOptions, LockedDirectory, Membership, ProcessSettings, StartError};
use jobmaster::{Node, NodeConfig, NodeOptions, WorkDir};
use kv_client::Kv;
use records::record::Role;
use server_runtime::{Config as _, Shutdown};

/// Validates the options of the dispatcher and of its embedded node, without starting anything.
pub fn check(options: &DispatcherOptions, config: &NodeConfig) -> anyhow::Result<()> {
    Dispatcher::check(options, &process_settings(config)?)?;
    if !options.single_enable {
        Node::check(&node_options(options, config.clone()))?;
    }
    Ok(())
}

/// Starts a dispatcher, and with `single.enable = false` a node. Both run until `shutdown`.
///
/// `config` has the security and Flink settings of the process, and configures the node. A dispatcher without a node holds
/// `directory` while it runs, so that its lease can be released as soon as it is dead: by its successor, or by
/// [`jobmaster::release_lease`].
#[doc(alias = "JobMasterDispatcher")]
pub async fn start(
    kv: Arc<dyn Kv>,
    options: DispatcherOptions,
    config: NodeConfig,
    directory: Option<WorkDir>,
    shutdown: Shutdown,
) -> anyhow::Result<Dispatcher> {
    let bound = Box::pin(Dispatcher::bind(options, process_settings(&config)?)).await?;
    let options = bound.options();
    let membership = if options.single_enable {
        tracing::info!("jobs run in separate nodes (jobmanager.jobmaster.single.enable)");
        bound.register(kv.clone(), directory.map(locked_directory), &shutdown)
    } else {
        tracing::info!(
            slots = options.slots,
            "jobs run in this process (jobmanager.jobmaster.single.enable)"
        );
        let options = NodeOptions {
            rest_address: Some(bound.advertised().to_owned()),
            drained: bound.drained(),
            ..node_options(options, config)
        };
        let node = Box::pin(Node::start(kv.clone(), options, shutdown.clone())).await?;
        Membership {
            session: node.session(),
            witness_id: node.witness_id(),
            clock: node.clock(),
            node_address: Some(node.address()),
        }
    };
    Ok(bound.serve(kv, membership, shutdown)?)
}

fn process_settings(config: &NodeConfig) -> Result<ProcessSettings, StartError> {
    Ok(ProcessSettings {
        security: config.security.clone(),
        flink: config.flink_cluster().map_err(|error| StartError::Options(error.to_string()))?,
        node_keys: NodeConfig::rows().iter().map(|row| row.key).collect(),
    })
}

fn locked_directory(directory: WorkDir) -> LockedDirectory {
    LockedDirectory {
        id: directory.id.clone(),
        boot: directory.boot.clone(),
        predecessors: directory.predecessors.clone(),
        forget_predecessors: Box::new(move || directory.forget_predecessors()),
    }
}

/// Returns the options of the node that a dispatcher embeds.
fn node_options(options: &DispatcherOptions, config: NodeConfig) -> NodeOptions {
    NodeOptions {
        name: options.node_name.clone(),
        slots: options.slots,
        lease: options.lease,
        job_retention: options.job_retention,
        insecure: options.insecure,
        config,
        roles: vec![Role::Dispatcher, Role::Jobmaster],
        single_enable: Some(false),
        dispatcher_settings: published(options),
        ..NodeOptions::default()
    }
}
