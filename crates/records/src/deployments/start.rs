//! Admits the next run of a deployment that has no job, or adopts a job.

use super::end::probed;
use super::ids;
use super::reconcile::Step;
use super::validate::labelled;
use crate::keys::{JobKey, RunKey, RunTokenKey, SecretKey};
use crate::names::{JobId, TriggerId};
use crate::nodes::{is_draining, live_servers};
use crate::ownership::Actor;
use crate::plan::Steps;
use crate::record::Capabilities;
use crate::record::{
    Activity, Capability, CurrentJob, Deployment, Job, Membership, RestoreMode, SavedState, StartFrom,
};
use crate::refusal::Rejection;
use crate::runs::admit_run;

/// Flink's key that makes the last checkpoint outlive a job that fails or is cancelled.
const RETENTION: (&str, &str) =
    ("execution.checkpointing.externalized-checkpoint-retention", "RETAIN_ON_CANCELLATION");
/// The interval at which an obstacle is checked again.
const RECHECK_MS: u64 = 1_000;

/// Returns why a deployment cannot take over the job of a run.
pub(super) fn not_adoptable(job: &Job) -> Option<String> {
    if let Some(member) = job.membership() {
        return Some(format!("it belongs to deployment {}", member.deployment));
    }
    let is_tracked = job.snapshots().interval_ms.is_some() && !job.state.is_terminal();
    (!is_tracked).then(|| "it is not running on Flink, or its node is of an earlier release".to_owned())
}

impl Deployment {
    /// Returns the state that the next job starts from, unless the current one leaves another.
    pub(super) fn next_state(&self) -> SavedState {
        match &self.start {
            Some((_, StartFrom::Savepoint(path))) => SavedState::At { path: path.clone(), probes: 0 },
            Some((_, StartFrom::Adopt(job))) => {
                SavedState::Missing(format!("the adopted job {job} has left no checkpoint or savepoint"))
            }
            None if self.is_stateful() => self.state.clone(),
            None | Some((_, StartFrom::Empty)) => SavedState::Empty,
        }
    }
}

impl Step<'_> {
    /// Returns the writes that give the deployment a job, if it is to have one now.
    pub(super) fn start(&mut self) -> Result<Steps, Rejection> {
        let record = &mut self.record;
        if std::mem::take(&mut record.maybe_stale) {
            let known =
                if let SavedState::At { path, .. } = &record.state { path } else { "what it records" };
            record.state = SavedState::Missing(format!(
                "the store was restored from a snapshot, and there may be newer state than {known}"
            ));
        }
        let (from, retry_at_ms, stable) = (record.next_state(), record.retry_at_ms, record.stable);
        let adopted = matches!(record.start, Some((_, StartFrom::Adopt(_))));
        let is_idle = record.suspended
            || record.finished == Some(record.desired)
            || record.missing_state(self.name).is_some();
        if is_idle || !self.has_reached(retry_at_ms) || !self.may_start(stable)? {
            return Ok(Steps::new());
        }
        let (trigger, id) = ids::next(self.name, &self.record)?;
        self.record.sequence += 1;
        let existing = self.view.get(&JobKey::new(&id))?;
        let is_taken = self
            .view
            .created_at(&RunKey::new(&trigger))?
            .or(self.view.created_at(&RunTokenKey::new(&trigger))?)
            .is_some();
        if is_taken || (existing.is_some() && !adopted) {
            // A user's run has one of the ids. The next step tries the next ones.
            return Ok(Steps::new());
        }
        if adopted {
            (self.record.start, self.record.state) = (None, from.clone());
            self.record.unconfirmed.retain(|job| *job != id);
        }
        let member = Membership {
            deployment: self.name.to_owned(),
            adopted,
            unconfirmed: self.record.unconfirmed.clone(),
            extra: Default::default(),
        };
        let (generation, now_ms) = (self.record.desired, self.tick.now_ms);
        let steps = match &existing {
            None => self.admit(trigger, id.clone(), &from, member)?,
            Some(job) => {
                if let Some(reason) = not_adoptable(job) {
                    self.fail(generation, &format!("cannot adopt job {id}: {reason}"), stable);
                    return Ok(Steps::new());
                }
                let mut record = job.value.clone();
                record.set_membership(Some(member));
                Steps::new().unchanged(&JobKey::new(&id), job).put_job(&id, Some(&job.value), &record)
            }
        };
        self.record
            .generations
            .iter_mut()
            .filter(|it| it.number == generation)
            .for_each(|it| it.job = Some(id.clone()));
        self.record.current = Some(CurrentJob {
            job: id,
            generation,
            from,
            admitted_at_ms: now_ms,
            activity: Activity::Waiting,
            activity_since_ms: now_ms,
            healthy: false,
            stopping: false,
            failed_stops: 0,
            last_result: 0,
        });
        Ok(steps)
    }

    fn admit(
        &self,
        trigger: TriggerId,
        id: JobId,
        from: &SavedState,
        member: Membership,
    ) -> Result<Steps, Rejection> {
        let generation = self.desired()?;
        let mut request = generation.run.admission(trigger, id, self.record.pin_holder(), self.tick);
        let (stated, spec) = (&mut request.stated, &mut request.spec);
        if let SavedState::At { path, probes } = from {
            (spec.savepoint_path, spec.restore_mode) =
                (probed(path, *probes).or(Some(path.clone())), Some(RestoreMode::NoClaim));
            stated.savepoint_path.clone_from(&spec.savepoint_path);
        }
        if self.record.is_stateful() {
            spec.configuration.entry(RETENTION.0.to_owned()).or_insert_with(|| RETENTION.1.to_owned());
        }
        request.options = labelled(&generation.run, self.name, generation.number);
        request.actor = Actor::recorded(generation.user.as_ref(), generation.restricted);
        request.membership = Some(member);
        Ok(admit_run(self.view, &request)?.into_steps())
    }

    /// True if nothing keeps the desired generation from starting. One that has waited too long for that fails, in favor
    /// of `fallback`.
    pub(super) fn may_start(&mut self, fallback: Option<u32>) -> Result<bool, Rejection> {
        let Some(obstacle) = self.obstacle()? else { return Ok(true) };
        let (number, created_at_ms) = self.desired().map(|it| (it.number, it.created_at_ms))?;
        self.has_reached(self.tick.now_ms + RECHECK_MS);
        if self.is_pending(number)
            && self.has_reached(created_at_ms + self.record.policy.health_timeout.millis())
        {
            self.fail(number, &obstacle, fallback);
        }
        self.record.obstacle = Some(obstacle);
        Ok(false)
    }

    fn obstacle(&self) -> Result<Option<String>, Rejection> {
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
        let mut application = Capabilities::from(Capability::FLINK_APPLICATIONS);
        run.options.flink_version.as_ref().inspect(|line| application.insert_flink(line));
        for (node, record) in live_servers(self.view)? {
            let has_engine = if run.options.is_application() {
                record.capabilities().covers(&application)
            } else {
                run.spec.engine.is_process()
                    || (record.flink.is_some() && record.capabilities().contains(Capability::DEPLOYMENTS))
            };
            let has_labels =
                run.options.require.iter().all(|(key, value)| record.labels().get(key) == Some(value));
            if has_engine && has_labels && !is_draining(self.view, &node.node)? {
                return Ok(None);
            }
        }
        if run.options.is_application() {
            return Ok(Some(format!(
                "no server node has the capabilities {application} and the required labels: set engine.flink.home and \
                 engine.flink.state-dir, and run integrations/flink-ha/install.sh"
            )));
        }
        Ok(Some(format!(
            "no server node of this release has engine {} and the required labels: see metactl node list",
            run.spec.engine.as_str()
        )))
    }
}
