//! Keeps the other jobs of a deployment from running beside this one (P9).
//!
//! The deployment admits a job only after the record of the last one has ended. But Flink may still run that one: a
//! JobManager can recover it late, or its submission can arrive late.

use std::convert::Infallible;

use flink_rest::cluster::ClusterError;
use records::deployments::{Sibling, sibling};
use records::record::{Job, Membership};
use tokio::time::sleep;

use super::observer::ClusterObserver;
use crate::engine::flink::{Flink, PERIOD, is_over};
use crate::job::master::JobMaster;

impl JobMaster {
    /// Waits until the cluster runs no other job of the deployment, and cancels those that were replaced.
    pub(super) async fn until_alone(
        &self,
        flink: &Flink,
        member: &Membership,
        observer: &mut ClusterObserver<'_>,
    ) {
        loop {
            match self.live_sibling(flink, member).await {
                Ok(None) => return,
                Ok(Some((id, Sibling::Earlier))) => {
                    observer
                        .report(Some(&format!("waiting for Flink to cancel job {id} of the same deployment")))
                        .await;
                    cancel(flink, &id).await;
                }
                Ok(Some((id, _))) => {
                    let reason = format!(
                        "waiting for job {id} of the same deployment, which the store does not know: stop it on Flink"
                    );
                    observer.report(Some(&reason)).await;
                }
                Err(error) => observer.report_outage(&error).await,
            }
            sleep(PERIOD).await;
        }
    }

    async fn live_sibling(
        &self,
        flink: &Flink,
        member: &Membership,
    ) -> Result<Option<(String, Sibling)>, ClusterError> {
        let mut jobs = flink.cluster.jobs().await?;
        // Flink's list can omit a live job.
        for id in &member.unconfirmed {
            if !jobs.contains_key(id.as_str()) {
                jobs.extend(flink.status(id).await?.map(|state| (id.to_string(), state)));
            }
        }
        let mut live = jobs.into_iter().filter(|(_, state)| !is_over(state));
        Ok(live.find_map(|(id, _)| self.relation(member, &id).map(|relation| (id, relation))))
    }

    /// Cancels each replaced job of the deployment that appears on the cluster.
    pub(super) async fn cancel_earlier_siblings(&self, flink: &Flink, job: &Job) -> Infallible {
        let Some(member) = job.membership() else { return std::future::pending().await };
        let mut polls = flink.polls();
        loop {
            // The sender lives as long as the node.
            let _ = polls.changed().await;
            let jobs = polls
                .borrow_and_update()
                .as_ref()
                .and_then(|poll| poll.jobs.clone().ok())
                .unwrap_or_default();
            for (id, state) in jobs.iter() {
                if !is_over(state) && self.relation(&member, id) == Some(Sibling::Earlier) {
                    cancel(flink, id).await;
                }
            }
        }
    }

    fn relation(&self, member: &Membership, other: &str) -> Option<Sibling> {
        if member.unconfirmed.iter().any(|id| id.as_str() == other) {
            return Some(Sibling::Earlier);
        }
        // The id of an adopted job says nothing about its deployment.
        sibling(&self.id, other).filter(|_| !member.adopted)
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
