//! Implements the JobMaster, which supervises one job from its claim to its final record.
//!
//! ```text
//! claimed -> packages PRESENT and in use -> attempt counted -> guard started -> created -> ended
//! ```
//! Every write is fenced by the epoch. A JobMaster stops early if the job is cancelled, the epoch or the registration
//! ends, a package is removed by force, the time limit ends, or the node is drained or stops. When it returns, the attempt has no live
//! processes, unless it is handed over (`running`). It always waits for a job guard that is starting.
//!
//! | part | its state | its result |
//! |---|---|---|
//! | [`Owner`] | the epoch and the secrets; all other parts share it | fenced reads and writes |
//! | [`Starter`] | the package uses, and the records after the claim | a counted attempt |
//! | `process`, `flink::session`, `flink::application` or `flink::standby` | the running attempt | an [`Outcome`] |
//! | [`Finisher`] | that outcome | the final record |

use std::collections::BTreeSet;
use std::sync::Arc;

use client_runtime::retention::Retention;
use coordinator::UsageGuard;
use records::View;
use records::record::JobKind;
use tokio::time::Instant;
use tracing::Instrument;
use tracing::field::Empty;

use crate::job::finish::Finisher;
use crate::job::flink::{application, session, standby};
use crate::job::outcome::{Outcome, Stage};
use crate::job::owner::Owner;
use crate::job::process;
use crate::job::start::Starter;
use crate::state::kept::RunningAttempt;

/// Supervises one claimed job.
pub(crate) struct JobMaster {
    pub owner: Owner,
    /// The lease that expires the job's final record. Other jobs share it.
    pub retention: Arc<Retention>,
}

impl JobMaster {
    /// Supervises the job until it ends or leaves this node. `left` is an attempt of an earlier JobMaster to resume, and
    /// `claimed` the view that the claim left. Returns true if the epoch has ended.
    ///
    /// Every log line has the job, the trigger id and the node.
    pub(crate) async fn run(self, left: Option<RunningAttempt>, claimed: Option<View>) -> bool {
        let Owner { node, id, epoch, .. } = &self.owner;
        let span = tracing::info_span!("job", job = %id, trigger = Empty, node = node.options.name, epoch);
        Box::pin(self.supervise_and_finish(left, claimed)).instrument(span).await
    }

    async fn supervise_and_finish(&self, left: Option<RunningAttempt>, claimed: Option<View>) -> bool {
        let mut starter = Starter::new(&self.owner, claimed);
        let Outcome { reason, stage, usage } = match left {
            None => Box::pin(self.start(&mut starter)).await,
            Some(running) => Box::pin(self.resume(&mut starter, running)).await,
        };
        if stage == Stage::HandedOver {
            return false;
        }
        tracing::info!(%reason, "stopped supervising the job");
        let Self { owner, retention } = self;
        Finisher { owner, retention, uses: &starter.uses, known: starter.known(), stage, usage }
            .settle(reason)
            .await
    }

    async fn start(&self, starter: &mut Starter<'_>) -> Outcome {
        tracing::info!("claimed the job");
        let owner = &self.owner;
        let job = match starter.claimed_job() {
            Some(job) => job,
            None => match owner.read().await {
                Ok(job) => job,
                Err(halt) => return Outcome::new(halt, Stage::NotStarted),
            },
        };
        tracing::Span::current().record("trigger", job.trigger.as_str());
        // The local usage counts are taken before the store records the uses, and held until no process is left.
        let ops: BTreeSet<&str> = job.packages().map(|package| package.op.as_str()).collect();
        let holds: Vec<UsageGuard> =
            ops.into_iter().map(|op| owner.node.packages.usage_counts.hold(op)).collect();
        let (test, began) = (owner.node.self_tests.of(&job), Instant::now());
        let outcome = match &job.kind {
            JobKind::Application(_) | JobKind::Check(_) => {
                Box::pin(application::start(owner, starter, job, holds)).await
            }
            JobKind::Standby(own) => {
                Box::pin(standby::supervise(owner, starter, &job, &own.application)).await
            }
            JobKind::SessionJob => {
                starter.forget_records();
                Box::pin(session::supervise(owner, &mut starter.uses, job)).await
            }
            JobKind::Process | JobKind::TaskManager(_) => {
                Box::pin(process::start(owner, starter, job, holds)).await
            }
        };
        if let Some(test) = test.filter(|_| outcome.casts_doubt_on_node(began.elapsed())) {
            test.request(began);
        }
        outcome
    }

    /// Resumes an attempt that an earlier JobMaster has left, or stops it if its epoch has ended.
    async fn resume(&self, starter: &mut Starter<'_>, mut running: RunningAttempt) -> Outcome {
        tracing::Span::current().record("trigger", running.job.trigger.as_str());
        tracing::info!(attempt = running.spec.attempt, "resuming a running attempt");
        let owner = &self.owner;
        running.is_left = true;
        if let Some(secrets) = running.attempt.secrets() {
            owner.inherit_secrets(secrets);
        }
        running.job = match owner.read().await {
            Ok(job) => job,
            Err(halt) => return process::leave(owner, running, halt).await.0,
        };
        if running.job.is_application() {
            Box::pin(application::resume(owner, starter, running)).await
        } else {
            process::supervise(owner, starter, running).await
        }
    }
}
