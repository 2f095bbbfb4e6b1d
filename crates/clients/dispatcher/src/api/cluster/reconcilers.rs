//! Handles `GET /reconcilers`, which reports the recent rounds of every reconciler in the cluster.
//!
//! The results are not in the store, so the handler queries each process.

use std::time::Duration;

use axum::extract::{Request, State};
use axum::response::Response;
use flink_api::respond;
use records::Scope;
use records::keys::NodeKey;
use records::record::Node;
use rest_types::Reconcilers;

use crate::error::ApiError;
use crate::params::{actor_of, flag_of, parameters_of};
use crate::services::fan_out::call_all;
use crate::state::AppState;

/// The timeout for each process. All are queried concurrently, and a status report must not hang on one of them.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// A process to query.
struct Target {
    node: String,
    role: &'static str,
    /// The process's address, or `None` for this dispatcher.
    address: Option<String>,
    /// The URL to request from a dispatcher. A node's follows `tls.mode`.
    url: Option<String>,
}

/// Reports the recent activity of every reconciler in the cluster.
///
/// The dispatcher queries each live process and waits 2 seconds for it. Results are kept in memory, so a restart resets
/// them.
#[utoipa::path(get, path = "/reconcilers", tag = "nodes", operation_id = "reconcilers",
    params(("local" = Option<bool>, Query, description = "Report only this dispatcher's reconcilers")),
    responses((status = 200, description = "The status of each reconciler", body = Reconcilers)))]
pub(crate) async fn reconcilers(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    let query = parameters_of(&request, &["local"])?;
    let is_limited = actor_of(&request).audience().is_limited();
    if flag_of(&query, "local")? {
        return Ok(respond_with(Reconcilers::local(app.rounds.all()), is_limited));
    }
    let nodes = app.fresh(Scope::nodes()).await?.all::<NodeKey>()?;
    let asked: Vec<Target> = nodes.iter().flat_map(|(key, node)| targets_of(&app, key, node)).collect();
    let is_shared = |address: &String| {
        nodes.iter().filter(|(_, node)| node.rest_address.as_ref() == Some(address)).count() > 1
    };
    let answers = call_all(asked.iter().map(|asked| async { match asked.address.as_ref().filter(|at| is_shared(at)) {
        // A load balancer could pick any of them, and its results would be reported under the wrong name.
        Some(address) => Err(format!(
            "several dispatchers advertise {address}; give each its own advertise.rest, and set web.public-url to the shared URL"
        )),
        None => fetch_results(&app, asked).await,
    }}))
    .await;
    let mut all = Reconcilers { reconcilers: Vec::new(), unreachable: Some(Vec::new()) };
    for (asked, report) in asked.iter().zip(answers) {
        all.add(&asked.node, asked.role, report);
    }
    Ok(respond_with(all, is_limited))
}

/// An error can quote a record of any team, so only a caller who may read them all gets the texts.
fn respond_with(mut all: Reconcilers, is_limited: bool) -> Response {
    for row in all.reconcilers.iter_mut().filter(|_| is_limited) {
        row.result.left_aside.clear();
        if let Some(error) = &mut row.result.last_error {
            error.text = "hidden, because it may concern a private team".to_owned();
        }
    }
    respond::ok(&all)
}

/// Lists the ports to query for a process. A dispatcher that embeds a node has one port for each role.
fn targets_of(app: &AppState, key: &NodeKey, node: &Node) -> Vec<Target> {
    let mut asked = Vec::new();
    if node.is_dispatcher() {
        let address = node.rest_address.clone().filter(|_| key.node != app.options.node_name);
        let url = node.rest_url().map(|base| format!("{base}/reconcilers?local=true"));
        asked.push(Target { node: key.node.clone(), role: "dispatcher", address, url });
    }
    if node.runs_jobs() && node.node_address.is_some() {
        let (node, address) = (key.node.clone(), node.node_address.clone());
        asked.push(Target { node, role: "server", address, url: None });
    }
    asked
}

async fn fetch_results(app: &AppState, asked: &Target) -> Result<Reconcilers, String> {
    let Some(address) = &asked.address else { return Ok(Reconcilers::local(app.rounds.all())) };
    let request = async {
        match &asked.url {
            Some(url) => app.nodes.get_json_from(address, url).await,
            None => app.nodes.get_json(address, "/reconcilers").await,
        }
    };
    let response = tokio::time::timeout(QUERY_TIMEOUT, request).await;
    let name = &app.options.node_name;
    let response = response
        .map_err(|_| format!("dispatcher {name} got no response from {address} within {QUERY_TIMEOUT:?}"))?;
    serde_json::from_value(response.map_err(|error| error.to_string())?).map_err(|error| {
        format!("failed to parse the response of {address}: {error}; it may run a different version")
    })
}
