//! Registers the process in the mode that `jobmanager.jobmaster.single.enable` selects.
//!
//! * `false`: it hosts JobMasters with `dispatcher.slots` slots, and registers as both a dispatcher and a node.
//! * `true`: it is only a dispatcher, and separate nodes run the jobs.
//!
//! Placement is the same in both modes and runs in every dispatcher.

use std::sync::Arc;

use client_runtime::clock::MemberClock;
use client_runtime::session::{Session, report_security, security_status};
use client_runtime::settings::published;
use jobmaster::{NodeConfig, NodeOptions, WorkDir};
use kv_client::Kv;
use records::record::{Capability, Node, Role};
use server_runtime::Shutdown;
use server_runtime::security::Security;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::config::DispatcherOptions;
use crate::server::registrar::Registrar;

/// The dispatcher's registration, and its node if it hosts JobMasters.
pub(crate) struct Hosting {
    /// The current session, or `None` while the process is not registered.
    pub session: watch::Receiver<Option<Session>>,
    /// The JobMasters hosted here, with `single.enable = false`.
    pub node: Option<jobmaster::Node>,
}

/// What a registration can use beyond the configuration. A hosted node brings its own.
#[derive(Default)]
pub(crate) struct Identity {
    /// The TLS settings, whose state is kept in the node record.
    pub security: Option<Security>,
    /// The locked directory that has the boot ids of this process and of its predecessors.
    pub directory: Option<WorkDir>,
}

/// Registers this process in the configured mode, and also returns its witness id and its clock. `drained` is cancelled at shutdown,
/// once the REST server has finished its requests.
pub(crate) async fn start(
    kv: Arc<dyn Kv>,
    options: &DispatcherOptions,
    host: NodeConfig,
    advertised: &str,
    shutdown: &Shutdown,
    drained: CancellationToken,
    Identity { security, directory }: Identity,
) -> Result<(Hosting, String, MemberClock), jobmaster::NodeError> {
    if options.single_enable {
        tracing::info!("jobs run in separate nodes (jobmanager.jobmaster.single.enable)");
        let (sender, session) = watch::channel(None);
        let mut node = record(options, advertised);
        if let Some(directory) = &directory {
            node.boot.clone_from(&directory.boot);
        }
        let instance = directory.as_ref().map_or(&node.boot, |directory| &directory.id);
        let witness_id = Node::witness_id_of(&options.node_name, instance);
        node.set_witness_id(Some(&witness_id));
        if !host.security.enable {
            node.set_accounts(vec![connections::own_uid()]);
        }
        if let Some(security) = security {
            node.set_security(&security_status(&security));
            tokio::spawn(report_security(kv.clone(), security, session.clone()));
        }
        let clock =
            MemberClock::start(kv.clone(), cluster_clock::Role::Dispatcher, &options.node_name, shutdown);
        let registrar = Registrar { kv, name: options.node_name.clone(), node, ttl: options.lease, drained };
        shutdown.spawn("registration", registrar.run_on(directory, clock.clone(), sender, shutdown.clone()));
        return Ok((Hosting { session, node: None }, witness_id, clock));
    }
    tracing::info!(slots = options.slots, "jobs run in this process (jobmanager.jobmaster.single.enable)");
    let node =
        NodeOptions { rest_address: Some(advertised.to_owned()), drained, ..node_options(options, host) };
    let node = jobmaster::Node::start(kv, node, shutdown.clone()).await?;
    let (witness_id, clock) = (node.witness_id(), node.clock());
    Ok((Hosting { session: node.session(), node: Some(node) }, witness_id, clock))
}

/// Returns the options of the node that a dispatcher embeds when it hosts JobMasters.
pub(crate) fn node_options(options: &DispatcherOptions, host: NodeConfig) -> NodeOptions {
    NodeOptions {
        name: options.node_name.clone(),
        slots: options.slots,
        lease: options.lease,
        job_retention: options.job_retention,
        insecure: options.insecure,
        config: host,
        roles: vec![Role::Dispatcher, Role::Jobmaster],
        single_enable: Some(false),
        dispatcher_settings: published(options),
        ..NodeOptions::default()
    }
}

/// Builds the node record of a dispatcher that hosts no JobMasters.
fn record(options: &DispatcherOptions, advertised: &str) -> Node {
    let mut node = Node {
        roles: vec![Role::Dispatcher],
        rest_address: None,
        node_address: None,
        slots: 0,
        version: server_runtime::version::get().to_owned(),
        java: None,
        single_enable: Some(options.single_enable),
        boot: format!("{:032x}", rand::random::<u128>()),
        // The registrar sets it, once it has the cluster's time.
        started_at_ms: 0,
        work_dir: None,
        flink: None,
        flink_home: None,
        stopping: false,
        extra: Default::default(),
    };
    node.set_rest_url(advertised);
    node.set_settings(&published(options));
    node.advertise(Capability::LEDGERS);
    node
}
