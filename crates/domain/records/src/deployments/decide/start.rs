//! Decides whether a deployment that has no job gets one, and which.

use super::readiness::Readiness;
use crate::deployments::decision::{Adoption, GenerationFailure, StartDecision, Wait};
use crate::deployments::situation::Situation;
use crate::deployments::validate::not_adoptable;
use crate::keys::JobKey;
use crate::record::{Goal, SavedState, StartFrom};
use crate::rejection::Rejection;
use crate::runs::Admission;

impl Situation<'_> {
    /// Decides for a deployment that has no job.
    pub(crate) fn decide_on_start(&self) -> Result<StartDecision, Rejection> {
        let record = self.record;
        let is_idle = record.goal != Goal::Run
            || record.finished == Some(record.desired)
            || record.missing_state(self.name).is_some();
        if is_idle {
            return Ok(StartDecision::Wait(Wait::User));
        }
        let retry_at = self.timers.retry_at(record, false);
        if !self.is_past(retry_at) {
            return Ok(StartDecision::Wait(Wait::Backoff { until: retry_at }));
        }
        Ok(match (self.next_job()?, record.next_state()) {
            (Some((next, held)), from @ (SavedState::At { .. } | SavedState::Empty))
                if self.wants(&next, &held) && !held.kind.is_check() =>
            {
                StartDecision::Promote(next.job, Box::new(held), from)
            }
            (Some(_), _) => StartDecision::Wait(Wait::NextJobEnd { until: None }),
            (None, _) => match self.readiness(None)? {
                Readiness::Ready(request) => self.admit_or_adopt(request)?,
                Readiness::After(preparation) => StartDecision::Prepare(preparation),
                Readiness::Obstructed(obstruction) => StartDecision::Obstructed(obstruction),
            },
        })
    }

    fn admit_or_adopt(&self, request: Box<Admission>) -> Result<StartDecision, Rejection> {
        let id = request.job.clone();
        let is_adoption = matches!(self.record.start, Some((_, StartFrom::Adopt(_))));
        Ok(match (self.view.get(&JobKey::new(&id))?, is_adoption) {
            _ if self.is_taken(&request.submission.trigger)? => StartDecision::SkipIds,
            (Some(_), false) => StartDecision::SkipIds,
            (None, false) => StartDecision::Admit(request),
            (None, true) => StartDecision::Adopt(id, Adoption::WithNewRun(request)),
            (Some(job), true) => {
                let adoption = match not_adoptable(&job) {
                    Some(cause) => {
                        Adoption::Impossible(GenerationFailure::NotAdoptable { job: id.clone(), cause })
                    }
                    None => Adoption::OfRun(Box::new(job)),
                };
                StartDecision::Adopt(id, adoption)
            }
        })
    }
}
