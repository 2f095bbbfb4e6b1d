//! Handles `POST /icp/:name/:version/register`, which makes a package from files that are already on the nodes.
//!
//! A random live node coordinates. Its response, including the findings for each node, is returned unchanged. If it is
//! lost, the request is repeated on another node, which resumes the registration.

use std::time::Duration;

use axum::extract::{Path, Request, State};
use axum::response::Response;
use client_runtime::node_api::{NodeError, NodeResponse, actor_query};
use flink_api::respond;
use records::keys::encode_value;
use records::packages::is_coordinated;
use records::{PackageId, Scope};
use rest_types::{ErrorResponse, Registered};
use tokio::time::{Instant, sleep};

use crate::api::openapi::inputs::PackagePath;
use crate::api::packages::forward::unknown;
use crate::error;
use crate::error::{ApiError, bad_request};
use crate::limits::CREATE_DEADLINE;
use crate::params::{actor_of, parameters_of};
use crate::services::warning::add_warning;
use crate::state::AppState;

/// The query parameters of a register. They are forwarded to the coordinator.
const PARAMETERS: &[&str] = &["nodes", "from", "expect", "timeout_ms"];
/// The time that a coordinator may need after its timeout to roll back.
const ROLLBACK_TIME: Duration = Duration::from_secs(10);
/// The number of coordinators that one request may lose before it fails.
const MAX_FAILOVERS: usize = 3;
/// The interval between two reads of the package's record while a coordinator does not respond.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Creates a package from files that are already on the nodes.
///
/// Each node hashes its files. The package becomes READY only if they are identical on all of the nodes.
#[utoipa::path(post, path = "/icp/{name}/{version}/register", tag = "packages", operation_id = "icp_register",
    params(PackagePath,
        ("nodes" = Option<String>, Query, description = "The nodes that have the files: `all` live nodes (default), or comma-separated names"),
        ("from" = Option<String>, Query, description = "A directory under `icp.register-from` to copy the files from. Defaults to using the files in `<work-dir>/icp/NAME/VERSION` in place"),
        ("expect" = Option<String>, Query, description = "The manifest digest that the files must have"),
        ("timeout_ms" = Option<u64>, Query, description = "The timeout in milliseconds. Defaults to 5 minutes")),
    responses((status = 200, description = "The package is READY", body = Registered),
        (status = 404, description = "CONTENT_MISSING: no node has any file", body = ErrorResponse),
        (status = 409, description = "NOT_EQUAL or UNUSABLE, with `rows`; EXISTS, IN_PROGRESS or REMOVING", body = ErrorResponse)))]
pub(crate) async fn register(
    State(app): State<AppState>,
    Path((name, version)): Path<(String, String)>,
    request: Request,
) -> Result<Response, ApiError> {
    app.check_submit_enabled()?;
    let package_id = PackageId::new(&name, &version)?;
    let query = parameters_of(&request, PARAMETERS)?;
    let mut passed = Vec::new();
    let mut within = CREATE_DEADLINE;
    for (parameter, value) in query.iter() {
        if parameter == "timeout_ms" {
            let wrong = || bad_request(format!("timeout_ms: expected milliseconds, found \"{value}\""));
            within = Duration::from_millis(value.parse().map_err(|_| wrong())?);
        } else {
            passed.push(format!("&{parameter}={}", encode_value(value)));
        }
    }
    let passed = passed.concat() + &actor_query(&actor_of(&request));
    let (start, mut left, mut lost) = (Instant::now(), within, Vec::new());
    loop {
        let query = format!("timeout_ms={}{passed}", left.as_millis());
        let error = match send(&app, &package_id, &query, left).await? {
            (node, Ok(reply)) => {
                let mut response = respond::json(reply.status, &reply.body);
                for lost in lost {
                    add_warning(
                        &mut response,
                        &format!("coordinator {lost} was lost; continued on node {node}"),
                    );
                }
                return Ok(response);
            }
            (node, Err(error)) => {
                tracing::warn!(package = %package_id, node, %error, "lost the coordinator of a registration");
                lost.push(node);
                error
            }
        };
        loop {
            left = within.saturating_sub(start.elapsed());
            if left.is_zero() || lost.len() > MAX_FAILOVERS {
                return Err(unknown(&error, &package_id).into());
            }
            if app
                .fresh(Scope::version(&package_id))
                .await
                .is_ok_and(|view| matches!(is_coordinated(&view, &package_id), Ok(false)))
            {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Sends the request to the first node that accepts a connection. Returns its name, and its response unless it was lost.
async fn send(
    app: &AppState,
    package: &PackageId,
    query: &str,
    within: Duration,
) -> Result<(String, Result<NodeResponse, NodeError>), ApiError> {
    let mut last = error::no_live_node();
    for (name, node) in app.live_nodes().await? {
        let Some(address) = node.value.node_address else { continue };
        match app.nodes.post_register(&address, package, query, within.saturating_add(ROLLBACK_TIME)).await {
            // The request was not sent, so it is safe to try the next node.
            Err(error @ NodeError::NotReached { .. }) => last = error.into(),
            outcome => return Ok((name, outcome)),
        }
    }
    Err(last.into())
}
