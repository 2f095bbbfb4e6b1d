//! Runs `metastored release`, which releases the lease of a dead dispatcher or node.
//!
//! It exits with 0 if no dead process holds a lease afterwards, and does nothing after a clean stop under systemd. It exits
//! with 1 if the server has already restarted, if Flink may still accept a job that was being submitted, or after a
//! timeout. If the config has become invalid, it only kills the jobs.
//!
//! A server whose supervisor is killed logs a warning, and has none until it restarts. If both are killed, the next
//! process with the same `node.name` and `work-dir` revokes the lease.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use jobmaster::{
    NodeConfig, ReleaseError, await_successor, kill_left_attempts, prepare_unit_for_successor, release_lease,
};
use rustix::process::getpid;
use server_runtime::boot;
use server_runtime::security::Security;
use tls_kit::Role;
use tokio::time::timeout;

use super::dispatcher::DispatcherRole;
use super::jobmaster::JobmasterRole;
use super::{StoreConfig, store};
use crate::args::Leased;
use crate::supervisor::sibling::{self, Supervisor};

/// The deadline of one call to the store. It leaves time for further attempts within [`jobmaster::RELEASE_WITHIN`].
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a release may delay the next start. During an outage of the store, jobs die if a dispatcher stays away for long.
const BEFORE_RESTART: Duration = Duration::from_secs(2);

/// The part of a role's config that a release needs.
struct DeadProcess {
    name: String,
    directory: PathBuf,
    job_retention: Duration,
    reattach_timeout: Duration,
    store: StoreConfig,
    security: Security,
}

/// Releases the lease if a dead process holds one. Fails if a running process uses the directory.
pub(crate) async fn run(role: &Leased) -> anyhow::Result<()> {
    if let Some((name, directory)) = sibling::supervised() {
        return supervise(role, name, directory).await;
    }
    let package_result = std::env::var_os("SERVICE_RESULT");
    // systemd runs ExecStopPost after a clean stop too, which must not wait for a store that is stopping as well.
    let was_clean = package_result.as_ref().is_some_and(|result| result == "success");
    let Some(dead) = load(role).or_else(|error| if was_clean { Ok(None) } else { Err(error) })? else {
        return Ok(());
    };
    // systemd starts the next process only after ExecStopPost has exited.
    if package_result.is_some() && prepare_unit_for_successor(&dead.directory) {
        return Supervisor::start_for_dead_server(&dead.name, &dead.directory)
            .context("failed to start a supervisor for the running jobs");
    }
    if was_clean {
        return Ok(());
    }
    if package_result.is_none() && !getpid().is_init() {
        return release(&dead).await;
    }
    let released = timeout(BEFORE_RESTART, release(&dead)).await;
    released.with_context(|| format!("did not release the lease of node {} within {BEFORE_RESTART:?}; leaving that to its next process", dead.name))?
}

/// Waits for the next process on `directory` if jobs are running, and releases the lease if none starts.
async fn supervise(role: &Leased, name: String, directory: PathBuf) -> anyhow::Result<()> {
    let dead = match load(role) {
        Ok(Some(loaded)) => DeadProcess { name, directory, ..loaded },
        Ok(None) => return Ok(()),
        // A kept attempt has no deadline, so it must be killed even if the config has become invalid.
        Err(error) => {
            if !await_successor(None, &name, &directory, NodeConfig::default().reattach_timeout).await {
                kill_left_attempts(&directory).await?;
            }
            return Err(error);
        }
    };
    let kv = store(&dead.store, &dead.security, CALL_TIMEOUT).ok();
    if await_successor(kv.as_deref(), &dead.name, &dead.directory, dead.reattach_timeout).await {
        tracing::info!(node = dead.name, "the node's next process has started");
        return Ok(());
    }
    if kv.is_none() {
        kill_left_attempts(&dead.directory).await?;
    }
    release(&dead).await
}

async fn release(dead: &DeadProcess) -> anyhow::Result<()> {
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
                security: config.node.security.load(Role::Dispatcher)?,
                reattach_timeout: config.node.reattach_timeout,
                name: config.dispatcher.node_name,
                job_retention: config.dispatcher.job_retention,
                store: config.store,
            }
        }
        Leased::Jobmaster(args) => {
            let Some(config) = boot::start::<JobmasterRole>(args, |_| Ok(()))? else { return Ok(None) };
            DeadProcess {
                security: config.jobmaster.config.security.load(Role::Node)?,
                reattach_timeout: config.jobmaster.config.reattach_timeout,
                directory: config.jobmaster.config.work_dir,
                name: config.jobmaster.node_name,
                job_retention: config.jobmaster.job_retention,
                store: config.store,
            }
        }
    }))
}
