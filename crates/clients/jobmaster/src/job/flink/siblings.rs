//! Keeps the other jobs of a deployment from running beside this one (P9).
//!
//! The deployment admits a job only after the record of the last one has ended. But Flink may still run that one: a
//! JobManager can recover it late, or its submission can arrive late.

use flink_api::cluster::ClusterError;
use records::deployments::{Sibling, sibling};
use records::record::{Job, Membership, WaitReason};
use tokio::time::sleep;

use super::observer::ClusterObserver;
use crate::engine::flink::{Flink, PERIOD};
use crate::job::owner::Owner;

/// The other jobs of one job's deployment on a session cluster.
pub(super) struct Siblings<'a> {
    owner: &'a Owner,
    flink: &'a Flink,
    member: Membership,
}

impl<'a> Siblings<'a> {
    /// Returns `None` for a job without a deployment.
    pub(crate) fn of(owner: &'a Owner, flink: &'a Flink, job: &Job) -> Option<Self> {
        Some(Self { owner, flink, member: job.membership.clone()? })
    }

    /// Waits until the cluster runs no other job of the deployment, and cancels those that were replaced.
    pub(crate) async fn until_alone(&self, observer: &mut ClusterObserver<'_>) {
        loop {
            match self.live_sibling().await {
                Ok(None) => return,
                Ok(Some((id, Sibling::Earlier))) => {
                    observer
                        .report(Some(WaitReason::other(format!(
                            "waiting for Flink to cancel job {id} of the same deployment"
                        ))))
                        .await;
                    cancel(self.flink, &id).await;
                }
                Ok(Some((id, _))) => {
                    let reason = format!(
                        "waiting for job {id} of the same deployment, which the store does not know: stop it on Flink"
                    );
                    observer.report(Some(WaitReason::other(reason))).await;
                }
                Err(error) => observer.report_outage(&error).await,
            }
            sleep(PERIOD).await;
        }
    }

    async fn live_sibling(&self) -> Result<Option<(String, Sibling)>, ClusterError> {
        let mut jobs = self.flink.cluster.job_states().await?;
        // Flink's list can omit a live job.
        for id in &self.member.unconfirmed {
            if !jobs.contains_key(id.as_str()) {
                jobs.extend(self.flink.status(id).await?.map(|state| (id.to_string(), state)));
            }
        }
        let mut live = jobs.into_iter().filter(|(_, state)| !state.is_terminal());
        Ok(live.find_map(|(id, _)| self.relation(&id).map(|relation| (id, relation))))
    }

    /// Cancels each replaced job of the deployment that appears on the cluster.
    pub(crate) async fn cancel_earlier(&self) -> ! {
        let mut polls = self.flink.polls();
        loop {
            // The sender lives as long as the node.
            let _ = polls.changed().await;
            let jobs = polls
                .borrow_and_update()
                .as_ref()
                .and_then(|poll| poll.jobs.clone().ok())
                .unwrap_or_default();
            for (id, state) in jobs.iter() {
                if !state.is_terminal() && self.relation(id) == Some(Sibling::Earlier) {
                    cancel(self.flink, id).await;
                }
            }
        }
    }

    fn relation(&self, other: &str) -> Option<Sibling> {
        if self.member.unconfirmed.iter().any(|id| id.as_str() == other) {
            return Some(Sibling::Earlier);
        }
        // The id of an adopted job says nothing about its deployment.
        if self.member.adopted { None } else { sibling(&self.owner.id, other) }
    }
}

async fn cancel(flink: &Flink, id: &str) {
    tracing::warn!(
        id,
        "a replaced job of the deployment is running on the Flink cluster; cancelling it there"
    );
    if let Err(error) = flink.cluster.cancel(id).await {
        tracing::warn!(id, %error, "failed to cancel the job on the Flink cluster; retrying");
    }
}
