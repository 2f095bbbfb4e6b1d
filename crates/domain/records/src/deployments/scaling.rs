//! Connects a deployment with the rescales of its jobs ([`crate::scaling`]): it checks the settings, and
//! carries the scaled parallelism from one job to the next.

use std::time::Duration;

use crate::record::{
    Autoscale, AutoscaleMode, CurrentJob, Deployment, DeploymentPolicy, Generation, JobScaling, JobSpec,
    RunTemplate, ScalingStatus, keep_last,
};
use crate::rejection::Rejection;
use crate::runs::template::run_fields;

/// Flink's limit on the parallelism.
const MAX_PARALLELISM: u32 = 32_768;
/// We do not raise the parallelism ourselves, because other chains give other ids to the operators that have no uid.
const CHAINED_AT_ONE: &str = "with a parallelism of 1, Flink may chain the job to an operator that cannot grow, such as \
                              the end of a file sink: set the run's parallelism to 2";

impl Autoscale {
    /// Checks the limits of the settings.
    pub(super) fn check(&self) -> Result<(), Rejection> {
        let invalid = |text: String| Err(Rejection::bad_request(format!("autoscale: {text}")));
        if let Some(name) = self.extra.keys().next() {
            return invalid(format!("unknown field {:?}", name.chars().take(40).collect::<String>()));
        } else if !(1..=MAX_PARALLELISM).contains(&self.max_parallelism) {
            return invalid(format!("set max-parallelism to a number from 1 to {MAX_PARALLELISM}"));
        } else if !(1..=self.max_parallelism).contains(&self.min_parallelism) {
            return invalid(format!(
                "min-parallelism: expected 1 to max-parallelism, found {}",
                self.min_parallelism
            ));
        }
        for (name, time, range, seconds) in [
            ("catch-up", self.catch_up, "1m to 7d", 60..=7 * 86_400),
            ("window", self.window, "30s to 1h", 30..=3600),
            ("scale-down-after", self.scale_down_after, "30s to 7d", 30..=7 * 86_400),
        ] {
            if !seconds.contains(&Duration::from_millis(time.millis()).as_secs()) {
                return invalid(format!("{name}: expected {range}, found {time}"));
            }
        }
        Ok(())
    }

    /// Changes a run so that it can be rescaled in place, and returns a warning if that needs one. An autoscaler that
    /// only recommends changes no run, unless the deployment has that change already, or scaled values that need it.
    pub(super) fn prepare(
        &self,
        run: &mut RunTemplate,
        record: &Deployment,
    ) -> Result<Option<String>, Rejection> {
        let invalid = |text: &str| Err(Rejection::bad_request(format!("autoscale {text}")));
        let (mut prepared, mut warning) = (run.clone(), None);
        let configuration = &mut prepared.spec.configuration;
        if run.spec.engine.is_process() {
            return invalid("needs engine flink");
        } else if run.options.is_application() {
            configuration.entry(JobSpec::SCHEDULER.into()).or_insert_with(|| "adaptive".into());
            warning = (run.spec.parallelism == 1 && record.policy.autoscale.as_ref() != Some(self))
                .then(|| CHAINED_AT_ONE.to_owned());
        } else if run.spec.parallelism == 1 {
            (prepared.spec.parallelism, prepared.stated.parallelism) = (2, Some(2));
            warning = Some(
                "the job starts with a parallelism of 2, so that the autoscaler recognizes the operators that its \
                 program has fixed at 1"
                    .to_owned(),
            );
        }
        if self.mode == AutoscaleMode::Recommend {
            let is_same = |desired: &Generation| run_fields(&desired.run) == run_fields(&prepared);
            if record.generation(record.desired).is_some_and(is_same)
                || !record.scaling().parallelism.is_empty()
            {
                *run = prepared;
            }
            return Ok(None);
        }
        let conflicting = ["scheduler-mode", "pipeline.jobvertex-parallelism-overrides"];
        if let Some(key) = conflicting.iter().find(|key| run.spec.configuration.contains_key(**key)) {
            return invalid(&format!("and {key} both set the parallelism: remove one of them"));
        } else if run.options.is_application() && !prepared.spec.has_adaptive_scheduler() {
            return invalid("needs Flink's adaptive scheduler: remove jobmanager.scheduler from the run");
        }
        *run = prepared;
        Ok(warning)
    }
}

impl Deployment {
    /// Returns the result of the rescales of its jobs.
    pub fn scaling(&self) -> &ScalingStatus {
        &self.scaling.status
    }

    /// True if the job has the adaptive scheduler and no scaled operator, and the desired generation differs only in its parallelism.
    pub(super) fn is_rescale(&self, current: &CurrentJob) -> bool {
        let (Some(running), Some(desired)) =
            (self.generation(current.generation), self.generation(self.desired))
        else {
            return false;
        };
        let rest = |generation: &Generation| {
            let mut fields = run_fields(&generation.run);
            fields.remove("run.parallelism");
            (generation.user.clone(), fields)
        };
        running.run.options.is_application()
            && running.run.spec.has_adaptive_scheduler()
            && self.scaling().parallelism.is_empty()
            && running.run.spec.parallelism != desired.run.spec.parallelism
            && rest(running) == rest(desired)
    }

    /// True if applying this ends the scaled parallelism: it removes the autoscaler, or states another parallelism that
    /// no autoscaler overrides.
    pub(super) fn resets_scaling(
        &self,
        policy: &DeploymentPolicy,
        run: &RunTemplate,
        warnings: &mut Vec<String>,
    ) -> bool {
        let desired = self.generation(self.desired).filter(|_| !self.scaling().parallelism.is_empty());
        let Some(desired) = desired else { return false };
        let is_restated = desired.run.spec.parallelism != run.spec.parallelism;
        match policy.autoscale.as_ref().map(|autoscale| autoscale.mode) {
            Some(AutoscaleMode::Apply) if is_restated => {
                let text =
                    "the run's parallelism does not change the operators that the autoscaler has scaled";
                warnings.push(format!("{text}: use min-parallelism, or metactl deployment scale"));
                false
            }
            Some(_) => is_restated,
            None => is_restated || self.policy.autoscale.is_some(),
        }
    }

    /// Returns the state with which the next job of the desired generation starts.
    pub(super) fn next_scaling(&self, run: &RunTemplate) -> JobScaling {
        let (known, mut status) = (&self.scaling, self.scaling.status.clone());
        let is_reset = known.generation < known.reset_by && known.reset_by <= self.desired;
        if is_reset || (run.options.is_application() && !run.spec.has_adaptive_scheduler()) {
            (status.parallelism, status.slots) = Default::default();
        }
        // A user who lowers the limit may need the job to fit into fewer slots at once.
        let applying = self.policy.autoscale.as_ref().filter(|policy| policy.mode == AutoscaleMode::Apply);
        if let Some((policy, widest)) = applying.zip(status.parallelism.values().copied().max()) {
            status.slots = status.slots.saturating_sub(widest.saturating_sub(policy.max_parallelism));
            status.parallelism.values_mut().for_each(|value| *value = policy.max_parallelism.min(*value));
        }
        (status.is_rescaling, status.advice) = (false, None);
        keep_last(&mut status.decisions, 1);
        JobScaling { policy: self.policy.autoscale.clone(), status, ..JobScaling::default() }
    }
}
