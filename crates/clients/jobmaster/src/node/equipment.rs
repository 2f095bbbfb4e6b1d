//! Examines the host and opens the package store: the part of a node's start that only new attempts need.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use client_runtime::blocking::blocking;
use kv_client::Kv;
use package_files::{PackageStore, StoreOptions};
use records::record::Offer;
use server_runtime::browser::host_of;
use server_runtime::{ConfigError, Shutdown};
use tls_kit::secrets::Recipient;

use super::port::NodePort;
use super::{capacity, sandbox};
use crate::config::{NodeOptions, port_range};
use crate::engine::flink::application::ApplicationSupport;
use crate::engine::flink::application::ports::PortRange;
use crate::engine::flink::installations::Installations;
use crate::mounts::Mounts;
use crate::node_error::NodeError;
use crate::sandbox::resolver;
use crate::supervisor::work_dir::WorkDir;

/// What a node starts attempts with.
pub(super) struct Equipment {
    /// The options, with the sandbox that the host allows.
    pub options: NodeOptions,
    pub applications: Option<Arc<ApplicationSupport>>,
    pub mounts: Mounts,
    pub offer: Offer,
    pub recipient: Recipient,
    pub store: PackageStore,
}

pub(super) async fn equip(
    options: NodeOptions,
    kv: &dyn Kv,
    port: &NodePort,
    address: SocketAddr,
    work_dir: &WorkDir,
    shutdown: &Shutdown,
) -> Result<Equipment, NodeError> {
    let applications = application_support(&options, kv, port, address, work_dir.path())?;
    let mounts = shared_mounts(&options)?;
    mounts.remember(work_dir.path());
    // Before the first job guard, which inherits this process's control group.
    let config = options.config.clone();
    let offer = blocking(move || capacity::detect(&config)).await;
    let recipient =
        Recipient::generate().map_err(|error| ConfigError::invalid("secrets", error.to_string()))?;
    let options = NodeOptions { sandbox: sandbox::select(&options, &work_dir.jobs()).await?, ..options };
    sandbox::close_to_others(&options, work_dir.path());
    if options.sandbox.level.as_ref().is_some_and(|level| level.has_own_root) {
        resolver::start(work_dir.path(), shutdown).await;
    }
    let min_free_bytes = options.config.min_free.0;
    let at = work_dir.path().to_path_buf();
    let store = blocking(move || PackageStore::open(&at, StoreOptions { min_free_bytes })).await?;
    sandbox::set_mode_of_packages(&options, store.layout());
    Ok(Equipment { options, applications, mounts, offer, recipient, store })
}

pub(super) fn shared_mounts(options: &NodeOptions) -> Result<Mounts, ConfigError> {
    Mounts::of_node(&options.config).map_err(|problem| ConfigError::invalid("shared paths", problem))
}

fn application_support(
    options: &NodeOptions,
    kv: &dyn Kv,
    port: &NodePort,
    address: SocketAddr,
    work_dir: &Path,
) -> Result<Option<Arc<ApplicationSupport>>, ConfigError> {
    let tls = port.protection.security.tls().filter(|_| port.protection.security.calls_use_tls());
    let ca_file = tls.map(|tls| &tls.options().ca).filter(|ca| ca.is_set()).map(|ca| ca.path.clone());
    let (host, bind, endpoints) = (host_of(&options.advertised(address)), address.ip(), kv.endpoints());
    let (work_dir, launcher) = (work_dir.to_owned(), Default::default());
    let ports = port_range::parse(&options.config.flink_ports)?.map(PortRange::new);
    Ok(Installations::of(&options.config)?.map(|installations| {
        Arc::new(ApplicationSupport {
            installations,
            host,
            bind,
            ports,
            endpoints,
            ca_file,
            work_dir,
            launcher,
        })
    }))
}
