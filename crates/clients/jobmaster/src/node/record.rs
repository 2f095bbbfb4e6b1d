//! Builds the record with which a node registers.

use std::net::SocketAddr;
use std::path::Path;

use client_runtime::now_ms;
use client_runtime::session::security_status;
use records::record::{Capabilities, Capability, Fault, Node as NodeRecord, Offer};
use server_runtime::security::Security;

use crate::engine::flink::installations::{Installations, line_of};
use crate::state::NodeState;
use crate::supervisor::work_dir::WorkDir;

/// `address` is the one that the node API listens on.
pub(super) fn describe(
    node: &NodeState,
    work_dir: &WorkDir,
    address: SocketAddr,
    security: &Security,
    offer: &Offer,
) -> NodeRecord {
    let options = &node.options;
    let address = options.advertised(address);
    let mut record = NodeRecord {
        roles: options.roles.clone(),
        rest_address: None,
        node_address: Some(address),
        slots: options.slots(),
        version: server_runtime::version::get().into(),
        java: None,
        flink: node.flink.as_ref().map(|flink| flink.cluster.address()),
        flink_home: node.flink.as_ref().and_then(|flink| flink.home()),
        single_enable: options.single_enable,
        boot: work_dir.boot.clone(),
        started_at_ms: now_ms(),
        work_dir: Some(work_dir.id.clone()),
        stopping: false,
        ..Default::default()
    };
    if let Some(url) = &options.rest_address {
        record.set_rest_url(url);
    }
    node.self_tests.findings.borrow().apply_to(&mut record);
    record.security = security_status(security);
    let applications = node.applications.as_ref().map(|it| &it.installations);
    record.advertise(capabilities(&record, applications));
    record.advertise_retired();
    if node.applications.as_ref().is_some_and(|applications| applications.ports.is_some()) {
        record.advertise(Capability::PORT_RANGE);
    }
    if !options.config.reattach_timeout.is_zero() {
        record.advertise(Capability::REATTACH);
    }
    if record.is_dispatcher() {
        record.witness_id = Some(NodeRecord::witness_id_of(&options.name, &work_dir.id));
    }
    record.flink_line = applications.map(|it| it.default.clone());
    if !security.is_enabled() {
        let job_user =
            options.sandbox.level.as_ref().filter(|level| level.changes_user).map(|level| level.account.uid);
        record.accounts = [connections::own_uid()].into_iter().chain(job_user).collect();
    }
    record.offer = offer.clone();
    record.settings = options.cluster_wide();
    record.labels = options.config.resources.labels().unwrap_or_default();
    record.sealing_key = Some(node.recipient.public_key());
    record.set_fault(&Fault::SANDBOX, options.sandbox.fault.as_deref());
    record.isolation_warning = options.sandbox.warning.clone();
    record
}

/// Returns the capabilities that this node advertises.
fn capabilities(node: &NodeRecord, applications: Option<&Installations>) -> Capabilities {
    let flink_client = node.flink_home.is_some().then_some(Capability::FLINK_CLIENT);
    let scripts = node
        .flink_home
        .as_ref()
        .and_then(|home| line_of(Path::new(home)).ok())
        .map(|_| Capability::FLINK_SCRIPTS);
    let mut all: Capabilities =
        [Capability::SYSTEM_PROPERTIES].into_iter().chain(flink_client).chain(scripts).collect();
    applications.iter().flat_map(|it| it.homes.keys()).for_each(|line| all.insert_flink(line));
    if applications.is_some_and(Installations::can_check_jobs) {
        all.insert(Capability::CHECKS);
    }
    if applications.is_some_and(Installations::can_hold_jobs) {
        all.insert(Capability::HELD_JOBS);
        all.insert(Capability::STANDBY_JOB_MANAGERS);
    }
    all
}
