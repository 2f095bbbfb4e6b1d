//! Handles a dispatcher's requests to list the state directory, to delete entries of it, and to inspect a savepoint.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use client_runtime::blocking::blocking;
use client_runtime::node_api::error::{ApiError, disk_failed};
use client_runtime::node_api::{
    EarlierFiles, EarlierQuery, OccupancyQuery, StartQuery, StartReport, StateDeletion, StateFailures,
    StateListing,
};
use records::Rejection;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::flink_state::{StateDir, start::inspect};
use crate::sandbox::state::StateAccess;
use crate::state::NodeState;

/// How long a listing waits for earlier ones. A deletion never waits, so that it follows its decision closely.
const QUEUE_WAIT: Duration = Duration::from_secs(40);
/// The time for the work of one request. With the other two, it is below the five minutes that a dispatcher waits.
const DEADLINE: Duration = Duration::from_secs(240);
/// The time that the work then has to report what it has done. A file system can hang for longer.
const WIND_DOWN: Duration = Duration::from_secs(15);
/// The time for one inspection, during which a user waits for the response to a submission.
const INSPECTION_DEADLINE: Duration = Duration::from_secs(15);

/// The time in which remote storage must say whether a directory has files.
const OCCUPANCY_DEADLINE: Duration = Duration::from_secs(3);
/// The time in which the storage must show what earlier deployments have left. A client waits for the reason of a failure.
const SEARCH_DEADLINE: Duration = Duration::from_secs(5);
/// Limits the threads that a file system can block if it hangs.
static INSPECTIONS: Semaphore = Semaphore::const_new(8);

pub(super) async fn start(
    State(node): State<Arc<NodeState>>,
    Json(query): Json<StartQuery>,
) -> Result<Json<StartReport>, ApiError> {
    let Some(support) = node.applications.clone() else {
        return Err(Rejection::wrong_state("it has no engine.flink.state-dir").into());
    };
    if let Some(problem) = node.mounts.problem() {
        return Err(disk_failed(problem));
    }
    let end = node.shutdown.token().child_token();
    let _on_return = end.clone().drop_guard();
    let inspected = async {
        let permit = INSPECTIONS.acquire().await;
        blocking(move || {
            let (_permit, options, installations) = (permit, &node.options, &support.installations);
            let access = StateAccess::new(
                &options.config,
                options.sandbox.level.as_ref(),
                installations.local_state_dir(),
            );
            Ok::<_, io::Error>(inspect(installations, &access.map_err(io::Error::other)?, &query.path, end))
        })
        .await
    };
    match timeout(INSPECTION_DEADLINE, inspected).await {
        Ok(report) => report.map(Json).map_err(|error| disk_failed(error.to_string())),
        Err(_) => {
            let text = format!("the file system has not responded within {INSPECTION_DEADLINE:?}");
            Err(ApiError::new(StatusCode::GATEWAY_TIMEOUT, "TIMEOUT", text))
        }
    }
}

pub(super) async fn occupied(
    State(node): State<Arc<NodeState>>,
    Json(query): Json<OccupancyQuery>,
) -> Result<Json<bool>, ApiError> {
    let root = node.applications.as_ref().and_then(|support| support.installations.local_state_dir());
    let inspected = async {
        let permit = INSPECTIONS.acquire().await;
        // The first application creates the state directory.
        if let Some(root) = root
            && matches!(tokio::fs::try_exists(root).await, Ok(false))
        {
            return Ok(false);
        }
        let inspect = move |storage: &StateDir| {
            let _permit = permit;
            storage.is_occupied(&query.directory)
        };
        on_storage(&node, None, inspect).await.map(|(_, is_occupied)| is_occupied)
    };
    let is_local = root.is_some();
    match timeout(if is_local { INSPECTION_DEADLINE } else { OCCUPANCY_DEADLINE }, inspected).await {
        Ok(Ok(is_occupied)) => Ok(Json(is_occupied)),
        // Only Flink may have credentials for remote storage, and the sandbox does not confine that anyway.
        _ if !is_local => Ok(Json(false)),
        Ok(Err(error)) => Err(error),
        Err(_) => {
            Err(ApiError::new(StatusCode::GATEWAY_TIMEOUT, "TIMEOUT", "the file system does not respond"))
        }
    }
}

pub(super) async fn earlier(
    State(node): State<Arc<NodeState>>,
    Json(query): Json<EarlierQuery>,
) -> Result<Json<EarlierFiles>, ApiError> {
    let Some(support) = node.applications.clone() else {
        return Err(Rejection::wrong_state("it has no engine.flink.state-dir").into());
    };
    if let Some(problem) = node.mounts.problem() {
        return Err(disk_failed(problem));
    }
    let (directory, end) = (support.installations.state_dir.clone(), node.shutdown.token().child_token());
    let _on_return = end.clone().drop_guard();
    let searched = async {
        let permit = INSPECTIONS.acquire().await;
        blocking(move || {
            let (_permit, installations) = (permit, &support.installations);
            match StateDir::open(installations, end) {
                Ok(storage) => storage.earlier_files(&installations.state_dir, &query.deployment),
                // The first application creates the state directory.
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(EarlierFiles::Absent),
                Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                    Ok(EarlierFiles::Unlistable(error.to_string()))
                }
                Err(error) => Err(error),
            }
        })
        .await
    };
    match timeout(SEARCH_DEADLINE, searched).await {
        Ok(files) => files.map(Json).map_err(|error| disk_failed(format!("{directory}: {error}"))),
        Err(_) => {
            let text = format!("{directory} has not responded within {SEARCH_DEADLINE:?}");
            Err(ApiError::new(StatusCode::GATEWAY_TIMEOUT, "TIMEOUT", text))
        }
    }
}

pub(super) async fn list(State(node): State<Arc<NodeState>>) -> Result<Json<StateListing>, ApiError> {
    let turn = timeout(QUEUE_WAIT, node.state_listing.clone().lock_owned()).await.map_err(|_| {
        ApiError::new(StatusCode::GATEWAY_TIMEOUT, "TIMEOUT", "other listings are in progress; try again")
    })?;
    let list = move |storage: &StateDir| {
        let _turn = turn;
        storage.list()
    };
    let (directory, entries) = on_storage(&node, None, list).await?;
    Ok(Json(StateListing { directory, entries }))
}

pub(super) async fn delete(
    State(node): State<Arc<NodeState>>,
    Json(request): Json<StateDeletion>,
) -> Result<Json<StateFailures>, ApiError> {
    let expected = Some(request.directory.clone());
    Ok(Json(on_storage(&node, expected, move |storage| Ok(storage.delete(&request))).await?.1))
}

/// Runs `work`, and returns the directory's URL with the result. The work ends when the caller disconnects.
async fn on_storage<T: Send + 'static>(
    node: &NodeState,
    expected: Option<String>,
    work: impl FnOnce(&StateDir) -> io::Result<T> + Send + 'static,
) -> Result<(String, T), ApiError> {
    let Some(support) = node.applications.clone() else {
        return Err(Rejection::wrong_state("it has no engine.flink.state-dir").into());
    };
    let directory = support.installations.state_dir.clone();
    if expected.is_some_and(|expected| expected != directory) {
        return Err(Rejection::wrong_state(format!("its state directory has changed to {directory}")).into());
    }
    if let Some(problem) = node.mounts.problem() {
        return Err(disk_failed(problem));
    }
    let end = node.shutdown.token().child_token();
    let (_on_disconnect, of_work) = (end.clone().drop_guard(), end.clone());
    let mut running = Box::pin(blocking(move || work(&StateDir::open(&support.installations, of_work)?)));
    let mut outcome = timeout(DEADLINE, &mut running).await;
    if outcome.is_err() {
        end.cancel();
        outcome = timeout(WIND_DOWN, running).await;
    }
    match outcome {
        Ok(Ok(result)) => Ok((directory, result)),
        Ok(Err(error)) => Err(disk_failed(format!("{directory}: {error}"))),
        Err(_) => {
            let text = format!("{directory} has not responded within {DEADLINE:?}");
            Err(ApiError::new(StatusCode::GATEWAY_TIMEOUT, "TIMEOUT", text))
        }
    }
}
