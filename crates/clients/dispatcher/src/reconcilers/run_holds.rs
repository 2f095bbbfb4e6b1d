//! Starts the retention of the runs whose job has ended, and holds those of live jobs: see [`records::runs::hold`].
//!
//! The records are not in the watch cache, so the selected dispatcher lists the tokens that were written since its last
//! round. A late round only lengthens a retention.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use client_runtime::reconciler::recorded;
use futures_util::{StreamExt as _, stream};
use kv_types::Revision;
use records::keys::{JobKey, RunKey, RunTokenKey};
use records::runs::{hold, release, tokens_written_after};
use records::{JobId, Scope, TriggerId, View};
use tokio::time::{Instant, sleep};

use super::peers::Peers;
use crate::error::{ApiError, of_failure};
use crate::state::AppState;

/// Its name among the reconcilers.
const NAME: &str = "retention";
/// The interval between rounds, if `run.retention` is not shorter.
const INTERVAL: Duration = Duration::from_secs(5);
const MIN_INTERVAL: Duration = Duration::from_millis(200);
/// A round makes the store walk the key of every token, so the next one waits this many times as long as that took.
const REST_FACTOR: u32 = 20;
/// The maximum number of transactions in flight.
const IN_FLIGHT: usize = 8;

/// Runs until it is dropped.
pub(crate) async fn run(app: AppState) {
    let retention = Some(app.options.run_retention).filter(|retention| !retention.is_zero());
    let interval = retention.map_or(INTERVAL, |retention| (retention / 4).clamp(MIN_INTERVAL, INTERVAL));
    let (mut peers, mut holds) = (Peers::new(&app), Holds::default());
    let history = app.rounds.of(NAME);
    loop {
        sleep(interval.max(holds.listing_time * REST_FACTOR)).await;
        peers.refresh();
        if !peers.is_selected(&app) {
            holds = Holds::default();
            history.stand_by();
        } else {
            recorded(&app.rounds, NAME, holds.round(&app)).await;
        }
    }
}

#[derive(Default)]
struct Holds {
    /// The runs that are held, or may be.
    held: BTreeSet<TriggerId>,
    /// The tokens are known up to this revision.
    listed: Revision,
    listing_time: Duration,
}

impl Holds {
    async fn round(&mut self, app: &AppState) -> Result<(), ApiError> {
        let view = app.mirror.views().borrow().clone();
        if view.revision() != self.listed {
            let started = Instant::now();
            for (trigger, has_no_lease) in tokens_written_after(&*app.kv, self.listed).await? {
                if has_no_lease {
                    self.held.insert(trigger)
                } else {
                    self.held.remove(&trigger)
                };
            }
            (self.listed, self.listing_time) = (view.revision(), started.elapsed());
        }
        let live: BTreeMap<_, _> = {
            let jobs = app.last_jobs.at(view.clone()).await;
            let live = jobs.iter().filter(|(_, job)| !job.state.is_terminal() && !job.kind.is_auxiliary());
            live.map(|(id, job)| (job.trigger.clone(), id.clone())).collect()
        };
        let ended =
            self.held.iter().filter(|trigger| !live.contains_key(trigger)).map(|it| (it.clone(), None));
        let not_held = live.iter().filter(|(it, _)| !self.held.contains(it) && !is_in_progress(&view, it));
        let due: Vec<_> = ended.chain(not_held.map(|(it, job)| (it.clone(), Some(job.clone())))).collect();
        let updates = stream::iter(due)
            .map(|(trigger, job)| async move { (update(app, &trigger, job).await, trigger) });
        let mut updates = updates.buffer_unordered(IN_FLIGHT);
        while let Some((is_held, trigger)) = updates.next().await {
            match is_held {
                Ok(true) => drop(self.held.insert(trigger)),
                Ok(false) => drop(self.held.remove(&trigger)),
                // `metactl doctor` reports an unreadable record.
                Err(ApiError::Rejected(_) | ApiError::Record(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// The watch cache has no completed run.
fn is_in_progress(view: &View, trigger: &TriggerId) -> bool {
    matches!(view.created_at(&RunKey::new(trigger)), Ok(Some(_)))
}

/// Holds the run of `live_job`, or else releases the run. Returns true if it is held afterwards.
async fn update(app: &AppState, trigger: &TriggerId, live_job: Option<JobId>) -> Result<bool, ApiError> {
    let scope = |job| Scope::run(trigger).and_key(&JobKey::new(job));
    let done = if let Some(job) = &live_job {
        app.commit_plan(&scope(job), |view| hold(view, job)).await
    } else {
        let key = RunTokenKey::new(trigger);
        let Some(token) = app.fresh(Scope::default().and_key(&key)).await?.get(&key)? else {
            return Ok(false);
        };
        let (kv, retentions) = (&*app.kv, &app.retentions);
        let (run_lease, token_lease) = (retentions.run.lease(kv).await?, retentions.token.lease(kv).await?);
        app.commit_plan(&scope(&token.job), |view| release(view, trigger, run_lease, token_lease)).await
    };
    Ok(done.map_err(|failure| of_failure(failure, "GET /run-async"))?.result)
}
