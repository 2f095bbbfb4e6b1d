//! Stores the requests for savepoints of a job on a Flink cluster.
//!
//! A request is part of the job's record, so it survives every process, and the job's next owner continues it.

use kv_client::Stored;

use crate::keys::JobKey;
use crate::names::JobId;
use crate::plan::{Plan, TxnBuilder};
use crate::record::{Job, SnapshotAction};
use crate::rejection::{Class, Rejection};
use crate::view::View;

const MAX_PATH_BYTES: usize = 1024;
const MAX_ID_BYTES: usize = 64;

/// A user's request for a savepoint.
#[derive(Debug, Clone)]
pub struct TakeSavepoint {
    /// The job.
    pub job: JobId,
    /// The idempotency key.
    pub id: String,
    /// Whether the job stops with the savepoint.
    pub stops: bool,
    /// The savepoint's parent directory. Defaults to that of the Flink cluster.
    pub dir: Option<String>,
    /// The wall-clock time.
    pub now_ms: u64,
}

/// Validates the path of a savepoint or of its directory.
pub(crate) fn check_path(field: &str, path: &str) -> Result<(), Rejection> {
    if !path.trim().is_empty() && path.len() <= MAX_PATH_BYTES && !path.contains(char::is_control) {
        return Ok(());
    }
    Err(Rejection::bad_request(format!(
        "{field}: expected a path of 1 to {MAX_PATH_BYTES} bytes on one line"
    )))
}

/// Validates the idempotency key of a request.
pub(crate) fn check_request_id(id: &str) -> Result<(), Rejection> {
    if (1..=MAX_ID_BYTES).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Ok(());
    }
    Err(Rejection::bad_request(format!("request-id: expected 1 to {MAX_ID_BYTES} visible ASCII characters")))
}

/// Stores the request, unless the job has it already. Scope: the job's key.
pub fn request_savepoint(view: &View, request: &TakeSavepoint) -> Result<Plan<()>, Rejection> {
    let TakeSavepoint { job: id, dir, now_ms, .. } = request;
    check_request_id(&request.id)?;
    dir.iter().try_for_each(|dir| check_path("dir", dir))?;
    let job =
        view.get(&JobKey::new(id))?.ok_or_else(|| Rejection::not_found(format!("there is no job {id}")))?;
    let action = if request.stops { SnapshotAction::Stop } else { SnapshotAction::Savepoint };
    let snapshots = &job.snapshots;
    if let Some(first) = snapshots.requests.iter().find(|it| it.id.as_ref() == Some(&request.id)) {
        if (first.action, &first.target) == (action, dir) {
            return Ok(Plan::already(()));
        }
        return Err(Rejection::new(
            Class::Different,
            format!("request id {} was used for another request", request.id),
        ));
    }
    let reason = if job.spec.engine.is_process() {
        "has engine process, and only a Flink job has savepoints".to_owned()
    } else if job.state.is_terminal() {
        format!("is already {}", job.state.as_str())
    } else if let Some(member) = job.membership.as_ref().filter(|_| request.stops) {
        format!("would be restarted by its deployment: run metactl deployment suspend {}", member.deployment)
    } else if snapshots.pending().is_some() {
        "has a savepoint operation in progress: try again when it has completed".to_owned()
    } else if snapshots.interval_ms.is_none() {
        "is not running yet".to_owned()
    } else {
        return Ok(send(id, &job, action, Some(&request.id), dir.as_deref(), *now_ms).returning(()));
    };
    Err(Rejection::wrong_state(format!("job {id} {reason}")))
}

/// Adds a request to a live job that has no pending one, and wakes its owner.
pub(crate) fn send(
    id: &JobId,
    job: &Stored<Job>,
    action: SnapshotAction,
    key: Option<&str>,
    target: Option<&str>,
    now_ms: u64,
) -> TxnBuilder {
    let (mut record, mut snapshots) = (job.value.clone(), job.snapshots.clone());
    snapshots.request(action, key, target, now_ms);
    record.snapshots = snapshots;
    TxnBuilder::new()
        .if_unchanged(&JobKey::new(id), job)
        .put_job(id, Some(&job.value), &record)
        .wake_node(id, job)
}
