//! Step 2: finds the run that an earlier submission with the same trigger id has admitted, and adds the retry to its job's
//! history. [`find_admitted`] has the rules by which two submissions are equal.

use std::time::Duration;

use client_runtime::now_ms;
use records::history::{self, RepeatedRequest, record_repeat};
use records::record::Repeat;
use records::runs::{Admitted, Submission, find_admitted};
use records::{Failure, JobId, TriggerId, View, commit};
use tokio::time::timeout;

use crate::error::{ApiError, not_owner};
use crate::limits::STORE_DEADLINE;
use crate::state::AppState;

/// The longest time by which recording a repeated request delays its response.
const RECORD_WAIT: Duration = Duration::from_secs(1);

/// Returns the run that an equal submission has admitted, if there is one. Fails if the trigger id belongs to a different
/// submission or to another user. `view` must include [`records::Scope::run`].
pub(super) fn find_earlier(view: &View, submission: &Submission) -> Result<Option<Admitted>, ApiError> {
    // Check ownership before the lookup, whose error would confirm guesses about another user's arguments.
    submission.actor.check_run(view, &submission.trigger).map_err(not_owner)?;
    Ok(find_admitted(view, submission)?)
}

/// Records the request if the store accepts the write. The request succeeds either way, also at a full quota.
pub(super) async fn record_retry(app: &AppState, submission: &Submission, job: &JobId) {
    let Submission { trigger, actor, .. } = submission;
    let repeat = Repeat::new(rand::random(), now_ms(), &app.options.node_name, actor.name());
    // The write outlives the response. If it were cancelled, each repeat on a slow store would grant a lease and lose it.
    let writing = tokio::spawn(write(app.clone(), trigger.clone(), job.clone(), repeat));
    let _ = timeout(RECORD_WAIT, writing).await;
}

async fn write(app: AppState, trigger: TriggerId, job: JobId, repeat: Repeat) {
    let write = async {
        let retention = app.retentions.job.lease(&*app.kv).await?;
        let request = RepeatedRequest { trigger: trigger.clone(), job: job.clone(), repeat, retention };
        commit(&*app.kv, &history::scope(&job), |view| record_repeat(view, &request)).await?;
        Ok::<_, Failure>(())
    };
    match timeout(STORE_DEADLINE, write).await {
        Ok(Ok(())) => {}
        Ok(Err(failure)) => tracing::debug!(%trigger, %failure, "failed to record a repeated request"),
        Err(_) => tracing::debug!(%trigger, "timed out recording a repeated request"),
    }
}
