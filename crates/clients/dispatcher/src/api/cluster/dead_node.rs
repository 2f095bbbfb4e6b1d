//! Handles `POST /nodes/:node/dead`, which moves the jobs that wait for a lost node.

use std::collections::BTreeSet;

use axum::extract::{Path, Request, State};
use axum::response::Response;
use flink_api::respond;
use records::fencing::declare_dead;
use records::jobs::Orphan;
use records::keys::{JobOwnerKey, NodeKey, NodeSeenKey};
use records::names::check_node;
use records::nodes::departures_scope;
use records::{Rejection, Scope};
use rest_types::{DeclaredDead, ErrorResponse};

use crate::error::ApiError;
use crate::params::parameters_of;
use crate::state::{AppState, with_deadline};

/// Declares a node dead, and moves its jobs.
///
/// This ends the wait for `node.outage-timeout`, and that of jobs with `on-lost-store: keep`. If the node's host is only
/// cut off, each job then runs twice. A process with the same name on another work directory keeps its own jobs.
#[utoipa::path(post, path = "/nodes/{node}/dead", tag = "nodes", operation_id = "node_declare_dead",
    params(("node" = String, Path, description = "The node's name")),
    responses((status = 200, description = "The node owns no job any more", body = DeclaredDead),
        (status = 404, description = "No known node has this name", body = ErrorResponse),
        (status = 409, description = "The node is registered, or its lease or a promise has not expired", body = ErrorResponse)))]
pub(crate) async fn declare(
    State(app): State<AppState>,
    Path(node): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    check_node(&node)?;
    let view = app.fresh(departures_scope().and_all::<JobOwnerKey>()).await?;
    let registered = view.get(&NodeKey::new(&node))?;
    let mut owners = view.all::<JobOwnerKey>()?;
    owners.retain(|(_, owner)| {
        owner.node == node && registered.as_ref().is_none_or(|process| process.work_dir != owner.work_dir)
    });
    if owners.is_empty() && registered.is_some() {
        return Err(Rejection::wrong_state(format!(
            "node {node} is registered: drain it, or wait until its lease has expired"
        ))
        .into());
    }
    if owners.is_empty() && view.created_at(&NodeSeenKey::new(&node))?.is_none() {
        return Err(
            Rejection::not_found(format!("there is no node {node}: see metactl node list --all")).into()
        );
    }

    // A witness evicts by itself as soon as that is safe.
    let mut may_be_alive = false;
    for (key, _) in &owners {
        may_be_alive |= Orphan::of(&view, &key.job)?.is_some_and(|orphan| !orphan.is_stranded());
    }
    let leases: BTreeSet<_> = owners
        .iter()
        .map(|(_, owner)| owner.fence.as_ref().map_or(owner.lease, |fence| fence.lease))
        .collect();
    for lease in leases.into_iter().filter(|lease| *lease != 0) {
        may_be_alive |= with_deadline(app.kv.lease_time_to_live(lease)).await?.is_some();
    }
    if may_be_alive {
        let text = format!(
            "the lease of node {node}, or a promise to it, has not expired; if the node is dead, try again in 30 s"
        );
        return Err(Rejection::wrong_state(text).into());
    }

    let mut outcome = DeclaredDead::default();
    for (JobOwnerKey { job }, owner) in owners {
        let scope = Scope::default().and_job(&job).and_key(&NodeKey::new(&node));
        if app.commit(&scope, "GET /jobs", |view| declare_dead(view, &job, &owner)).await? {
            tracing::warn!(%job, node, "evicted the job of a node that an admin has declared dead");
            outcome.released.push(job);
        }
    }
    Ok(respond::ok(&outcome))
}
