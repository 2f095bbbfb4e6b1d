//! Decides whether the desired generation of a deployment can start, and on which line of Flink.

use crate::deployments::decision::{Obstacle, Obstruction, Preparation};
use crate::deployments::situation::Situation;
use crate::jobs::{default_flink_lines, why_unplaceable};
use crate::keys::SecretKey;
use crate::owner_rights::OwnerRights;
use crate::record::CurrentJob;
use crate::rejection::Rejection;
use crate::runs::{Admission, new_job};

/// The interval at which an obstacle is checked again.
const RECHECK_MS: u64 = 1_000;

/// Whether the desired generation can start.
pub(super) enum Readiness {
    /// It can, with this run.
    Ready(Box<Admission>),
    /// That is known only after this.
    After(Preparation),
    Obstructed(Obstruction),
}

impl Situation<'_> {
    /// Returns whether the desired generation can start in place of `replaced`.
    pub(super) fn readiness(&self, replaced: Option<&CurrentJob>) -> Result<Readiness, Rejection> {
        let run = &self.desired()?.run;
        if let Some(package) = run.unpinned(self.view, &self.record.pin_holder())? {
            return self.obstructed(Obstacle::PackageRemoved(package.id.clone()));
        }
        for name in run.options.secret_names(&run.spec.configuration) {
            if self.view.created_at(&SecretKey::new(&name))?.is_none() {
                return self.obstructed(Obstacle::NoSecret(name));
            }
        }
        if let Some(reason) = OwnerRights::of_generation(self.record, self.desired()?).missing(self.view)? {
            return self.obstructed(Obstacle::NoRight(reason));
        }
        match self.line_to_resolve(replaced)? {
            Some(line) => Ok(Readiness::After(Preparation::ResolveFlink(line))),
            None => self.try_placement(replaced),
        }
    }

    fn obstructed(&self, obstacle: Obstacle) -> Result<Readiness, Rejection> {
        let (record, desired) = (self.record, self.desired()?);
        let since_ms =
            if record.obstacle_since_ms == 0 { self.tick.now_ms } else { record.obstacle_since_ms };
        let began = self.timers.since(desired.created_at_ms).max(self.timers.since(since_ms));
        let is_overdue =
            record.is_pending(desired.number) && self.is_past(began + record.policy.health_timeout.millis());
        let recheck = self.timers.now + RECHECK_MS;
        Ok(Readiness::Obstructed(Obstruction { obstacle, since_ms, recheck, is_overdue }))
    }

    /// Without a job to protect, the next one waits for busy nodes in the queue, where it has its place. If it was scaled
    /// to more than the nodes or the quota now allow, it starts with fewer slots.
    fn try_placement(&self, replaced: Option<&CurrentJob>) -> Result<Readiness, Rejection> {
        let view = self.live.unwrap_or(self.view);
        let protected = self.live.and(replaced).map(|current| &current.job);
        let mut request = self.admission()?;
        loop {
            let job = new_job(self.view, &request)?;
            let Some(cause) = why_unplaceable(view, (&request.job, &job), protected, self.tick.now_ms)?
            else {
                return Ok(Readiness::Ready(Box::new(request)));
            };
            let slots = job.application().map_or(0, |application| application.slots);
            let parallelism = job.spec.parallelism;
            if slots > parallelism && request.managed.scaling.status.slots == 0 {
                return self.obstructed(Obstacle::GraphSlots { cause, slots, parallelism });
            }
            let is_scaled = slots > parallelism;
            if is_scaled && replaced.is_none() {
                request.managed.scaling.status.slots = slots - slots.div_ceil(8);
                continue;
            }
            let desired = self.desired()?;
            let may_lack_line = cause.involves_capabilities && desired.run.options.flink_version.is_none();
            let former_default = if may_lack_line { desired.flink_line.clone() } else { None };
            return self.obstructed(Obstacle::Placement {
                cause,
                scaled_slots: is_scaled.then_some(slots),
                former_default,
            });
        }
    }

    /// Returns the nodes' default for an application that has no line of Flink yet. While their defaults differ, it stays
    /// on the line of the job that it replaces.
    fn line_to_resolve(&self, replaced: Option<&CurrentJob>) -> Result<Option<String>, Rejection> {
        let desired = self.desired()?;
        if !desired.run.options.is_application() || desired.flink().is_some() {
            return Ok(None);
        }
        let defaults = default_flink_lines(self.view, &new_job(self.view, &self.admission()?)?)?;
        let last = replaced.map(|current| current.generation).or(self.record.stable);
        let last = last.and_then(|number| self.record.generation(number)?.flink());
        Ok(defaults.iter().find(|line| Some(line.as_str()) == last).or(defaults.iter().min()).cloned())
    }
}
