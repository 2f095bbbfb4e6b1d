//! Decides whether the desired generation of a deployment can start, and on which line of Flink.

use super::ids;
use super::reconcile::Step;
use crate::jobs::{default_flink_lines, why_unplaceable};
use crate::keys::SecretKey;
use crate::record::{CurrentJob, Generation, display_wait_reason};
use crate::refusal::Rejection;
use crate::runs::new_job;

/// The interval at which an obstacle is checked again.
const RECHECK_MS: u64 = 1_000;

impl Generation {
    /// Returns the line of Flink of an application: the one that its run states, or that was resolved for it.
    pub fn flink(&self) -> Option<&str> {
        self.run.options.flink_version.as_deref().or(self.flink_line.as_deref())
    }
}

impl Step<'_> {
    /// True if nothing keeps the desired generation from starting in place of `replaced`. One that has waited too long for
    /// that fails.
    pub(super) fn may_start(&mut self, replaced: Option<&CurrentJob>) -> Result<bool, Rejection> {
        let Some(obstacle) = self.obstacle(replaced)? else { return Ok(true) };
        let (number, created_at_ms) = self.desired().map(|it| (it.number, it.created_at_ms))?;
        if self.record.obstacle_since_ms == 0 {
            self.record.obstacle_since_ms = self.tick.now_ms;
        }
        let since_ms = created_at_ms.max(self.record.obstacle_since_ms);
        self.has_reached(self.tick.now_ms + RECHECK_MS);
        if self.is_pending(number) && self.has_reached(since_ms + self.record.policy.health_timeout.millis())
        {
            self.fail(number, &obstacle, replaced.map(|current| current.generation).or(self.record.stable));
        }
        self.record.obstacle = Some(obstacle);
        Ok(false)
    }

    fn obstacle(&mut self, replaced: Option<&CurrentJob>) -> Result<Option<String>, Rejection> {
        let run = &self.desired()?.run;
        if let Some(package) = run.unpinned(self.view, &self.record.pin_holder())? {
            return Ok(Some(format!(
                "package {} was removed by force: apply the deployment again",
                package.unit
            )));
        }
        for name in run.options.secret_names(&run.spec.configuration) {
            if self.view.created_at(&SecretKey::new(&name))?.is_none() {
                return Ok(Some(format!("secret {name} does not exist: run metactl secret put {name}")));
            }
        }
        self.resolve_flink(replaced)?;
        let reason = self.why_unplaceable(replaced)?;
        let desired = self.desired()?;
        let is_resolved = desired.run.options.flink_version.is_none();
        Ok(reason.map(|reason| match desired.flink_line.as_ref().filter(|_| is_resolved) {
            Some(line) if reason.contains(&format!("flink-{line}")) => format!(
                "{reason}; generation {} runs on Flink {line}, and metactl deployment restart {} moves it to the default",
                desired.number, self.name
            ),
            _ => display_wait_reason(&reason),
        }))
    }

    /// Without a job to protect, the next one waits for busy nodes in the queue, where it has its place. If it was scaled
    /// to more than the nodes or the quota now allow, it starts with fewer slots.
    fn why_unplaceable(&mut self, replaced: Option<&CurrentJob>) -> Result<Option<String>, Rejection> {
        let (view, protected) = (self.live.unwrap_or(self.view), self.live.and(replaced).map(|it| &it.job));
        loop {
            let (trigger, id) = ids::next(self.name, &self.record)?;
            let job = new_job(self.view, &self.admission(trigger, id.clone())?)?;
            let reason = why_unplaceable(view, (&id, &job), protected, self.tick.now_ms)?;
            let slots = job.application().map_or(0, |application| application.slots);
            match reason {
                Some(_) if slots > job.spec.parallelism && replaced.is_none() => {
                    self.fitting_slots = slots - slots.div_ceil(8);
                }
                Some(reason) if slots > job.spec.parallelism => {
                    return Ok(Some(format!(
                        "{reason}; it is scaled to {slots} slots: see metactl deployment scale"
                    )));
                }
                reason => return Ok(reason),
            }
        }
    }

    /// Gives an application that states no version the nodes' default, once. While their defaults differ, it stays on
    /// the line of the job that it replaces.
    fn resolve_flink(&mut self, replaced: Option<&CurrentJob>) -> Result<(), Rejection> {
        let desired = self.desired()?;
        if !desired.run.options.is_application() || desired.flink().is_some() {
            return Ok(());
        }
        let (trigger, id) = ids::next(self.name, &self.record)?;
        let defaults = default_flink_lines(self.view, &new_job(self.view, &self.admission(trigger, id)?)?)?;
        let last = replaced.map(|current| current.generation).or(self.record.stable);
        let last = last.and_then(|number| self.record.generation(number)?.flink());
        let line =
            defaults.iter().find(|line| Some(line.as_str()) == last).or(defaults.iter().min()).cloned();
        self.update_generation(desired.number, |generation| generation.flink_line = line);
        Ok(())
    }
}
