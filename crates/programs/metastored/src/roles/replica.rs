//! Starts and stops `metastored replica`.

use replica::{Replica, ReplicaOptions, StartError};
use server_runtime::{BootArgs, Shutdown, boot, service, shutdown::GRACE};
use tokio::runtime::Builder;

use super::{announce_ready, stop_replica};
use crate::status::start_replica;

/// Builds a replica's runtime, with one thread for every two CPUs. The steps of a write are sequential, so more threads
/// mostly wake each other: on two CPUs that takes a quarter of all CPU time. Disk I/O has its own threads.
pub(crate) fn runtime(cpus: usize) -> Builder {
    match cpus / 2 {
        0 | 1 => Builder::new_current_thread(),
        threads => {
            let mut runtime = Builder::new_multi_thread();
            runtime.worker_threads(threads);
            runtime
        }
    }
}

/// Runs a replica until it receives SIGTERM or SIGINT.
pub(crate) async fn run(args: &BootArgs) -> anyhow::Result<()> {
    let Some(options) = boot::start(args, |options: &ReplicaOptions| Ok(options.check()?))? else {
        return Ok(());
    };
    let announce = |replica: &Replica| {
        announce_ready(
            "replica",
            &format!("client={} peer={}", replica.client_endpoint(), replica.peer_addr()),
        );
    };
    serve(options, announce).await
}

/// Serves until a signal; `ready` is called once clients are served and a leader is known.
pub(crate) async fn serve(options: ReplicaOptions, ready: impl Fn(&Replica)) -> anyhow::Result<()> {
    let shutdown = Shutdown::on_signals(GRACE)?;
    let replica = match start_replica(options, &shutdown).await {
        Err(StartError::Stopped) => return Ok(()),
        started => started?,
    };
    service::started();
    tokio::select! {
        () = replica.ready() => ready(&replica),
        () = shutdown.begun() => {}
        reason = replica.failed() => return Err(anyhow::anyhow!(reason)),
    }
    tokio::select! {
        () = shutdown.begun() => {}
        reason = replica.failed() => return Err(anyhow::anyhow!(reason)),
    }
    stop_replica(replica).await;
    Ok(())
}
