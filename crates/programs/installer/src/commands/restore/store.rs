//! Observes the store that a restore replaces, and waits for the restored one.

use std::time::{Duration, Instant};

use ctl_client::{
    cli::Globals,
    client::{members::Members, quorum::status_of},
    exit::{CONFLICT, Failure},
    show::one_line,
};
use futures_util::future::join_all;
use records::{Scope, keys::NodeKey};

use crate::{
    installation::survey::Survey,
    setup::{Kind, Process},
    site::History,
};

/// The longest wait for one response. The old cluster is often broken.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(200);

/// Connects only to `replicas`, and does not wait long for them.
pub(crate) fn through(administrator: &Globals, replicas: &[&Process]) -> Globals {
    let endpoints =
        replicas.iter().map(|replica| administrator.member_endpoint(&replica.address())).collect();
    Globals { endpoints, command_timeout: REQUEST_TIMEOUT, ..administrator.clone() }
}

/// Adds the id and the revision of each running replica to `history`. Fails if a node is registered that the restore
/// would not stop.
pub(crate) async fn observe(
    administrator: &Globals,
    listed: &[Process],
    survey: &Survey,
    history: &mut History,
) -> Result<(), Failure> {
    let running: Vec<_> =
        listed.iter().filter(|it| it.kind == Kind::Replica && survey.running(it).is_some()).collect();
    if running.is_empty() {
        return Ok(());
    }
    let globals = through(administrator, &running);
    let statuses = join_all(globals.endpoints.iter().map(|endpoint| status_of(&globals, endpoint))).await;
    for header in
        statuses.into_iter().filter_map(|status| status.ok()?.header).filter(|it| it.cluster_id != 0)
    {
        history.add_cluster(header.cluster_id);
        history.add_revision(header.revision);
    }
    // Without a quorum, only the list at the end can name such nodes.
    let Ok(view) = globals.client().load(Scope::default().and_all::<NodeKey>()).await else { return Ok(()) };
    match view
        .keys::<NodeKey>()?
        .into_iter()
        .find(|key| listed.iter().all(|process| process.name != key.node))
    {
        None => Ok(()),
        Some(NodeKey { node }) => Err(Failure::new(
            CONFLICT,
            format!(
                "{} is registered, but not in the cluster directory, so its jobs could run twice: stop it",
                one_line(&node)
            ),
        )),
    }
}

/// Waits until `replicas` are voters of the cluster of `seed`, and returns that cluster's id.
pub(crate) async fn await_voters(
    administrator: &Globals,
    seed: &Process,
    replicas: &[&Process],
    timeout: Duration,
) -> Result<u64, Failure> {
    let (globals, began) = (through(administrator, &[seed]), Instant::now());
    loop {
        let (late, reason) = match Members::load(&globals).await {
            Err(failure) => (seed, failure.to_string()),
            Ok(members) => {
                let votes = |replica: &Process| {
                    members.all.iter().any(|it| it.name == replica.name && !it.is_learner)
                };
                match replicas.iter().find(|replica| !votes(replica)) {
                    Some(replica) => (*replica, "it has not joined the restored store".to_owned()),
                    None => return Ok(members.cluster_id()),
                }
            }
        };
        if began.elapsed() >= timeout {
            return Err(Failure::unavailable(format!(
                "{}: {reason} (see journalctl -u metastore-replica on {})",
                late.name, late.host
            )));
        }
        tokio::time::sleep(POLL).await;
    }
}
