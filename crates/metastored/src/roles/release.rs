//! Runs `metastored release`, which releases the lease of a dead dispatcher or server node.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use jobmaster::{ReleaseError, release_lease};
use process_kit::boot;
use process_kit::security::Security;
use tls_kit::Role;

use super::dispatcher::DispatcherRole;
use super::jobmaster::JobmasterRole;
use super::{StoreConfig, store};
use crate::args::Leased;

/// The deadline of one call to the store. It leaves time for further attempts within [`jobmaster::RELEASE_WITHIN`].
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// The part of a role's config that a release needs.
struct DeadProcess {
    name: String,
    directory: PathBuf,
    job_retention: Duration,
    store: StoreConfig,
    security: Security,
}

/// Releases the lease if a dead process holds one. Fails if a running process uses the directory.
pub async fn run(role: &Leased) -> anyhow::Result<()> {
    // systemd runs ExecStopPost after a clean stop too, which must not wait for a store that is stopping as well.
    if std::env::var_os("SERVICE_RESULT").is_some_and(|result| result == "success") {
        return Ok(());
    }
    let Some(dead) = load(role)? else { return Ok(()) };
    let kv = store(&dead.store, &dead.security, CALL_TIMEOUT)?;
    let node = dead.name.as_str();
    let released = release_lease(&*kv, node, &dead.directory, dead.job_retention).await;
    let outcome = match released {
        Err(ReleaseError::Running(_)) => "",
        _ => ", which will expire",
    };
    if released.with_context(|| format!("did not release the lease of node {node}{outcome}"))? {
        tracing::info!(node, "released the lease of a dead process");
    } else {
        tracing::info!(node, directory = %dead.directory.display(), "no dead process holds a lease");
    }
    Ok(())
}

/// Loads the config and starts logging. Returns `None` after `--check-config` or `--print-config`.
fn load(role: &Leased) -> anyhow::Result<Option<DeadProcess>> {
    Ok(Some(match role {
        Leased::Dispatcher(args) => {
            let Some(config) = boot::start::<DispatcherRole>(args, |_| Ok(()))? else { return Ok(None) };
            DeadProcess {
                directory: config.locked_directory(),
                security: config.host.security.load(Role::Dispatcher)?,
                name: config.dispatcher.node_name,
                job_retention: config.dispatcher.job_retention,
                store: config.store,
            }
        }
        Leased::Jobmaster(args) => {
            let Some(config) = boot::start::<JobmasterRole>(args, |_| Ok(()))? else { return Ok(None) };
            DeadProcess {
                security: config.jobmaster.host.security.load(Role::Node)?,
                directory: config.jobmaster.host.work_dir,
                name: config.jobmaster.node_name,
                job_retention: config.jobmaster.job_retention,
                store: config.store,
            }
        }
    }))
}
