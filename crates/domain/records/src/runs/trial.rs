//! Finds out for a dry run whether the next run of a deployment or a schedule could start.

use std::time::Duration;

use super::{Admission, ManagedRun, Submission, new_job};
use crate::applications::{FEWER_SLOTS, jvm_port};
use crate::jobs::why_unplaceable;
use crate::keys::{PackageKey, SecretKey};
use crate::names::JobId;
use crate::record::{Capabilities, TimeLimit};
use crate::rejection::Rejection;
use crate::view::{Scope, View};
use crate::{nodes, quotas};

/// The label of a check's run, whose value is the name of the deployment or the schedule.
const LABEL: &str = "check";

/// A run that is not going to be admitted.
pub struct Trial {
    pub(crate) request: Admission,
    /// The job whose capacity it would get.
    pub(crate) replaced: Option<JobId>,
    /// The same run with its job held back, and with the state to compare that job with.
    pub(crate) held: Admission,
    /// True for a generation that is to run and has not been healthy.
    pub is_unproven: bool,
    /// How long main() may take to submit its job.
    pub(crate) timeout: TimeLimit,
}

impl Trial {
    pub(crate) fn new(request: Admission) -> Self {
        Self {
            held: request.clone(),
            request,
            replaced: None,
            is_unproven: false,
            timeout: Duration::from_secs(300).into(),
        }
    }

    /// Assumes that the job's graph needs this many slots.
    pub fn set_graph_slots(&mut self, slots: u32) {
        self.request.managed.graph_slots = slots;
    }

    /// Selects the input of [`Self::obstacles`].
    pub fn scope(&self) -> Scope {
        let Admission { submission: Submission { options, actor, .. }, spec, .. } = &self.request;
        let mut scope = quotas::and_user(Scope::nodes(), actor.owner().unwrap_or(quotas::DEFAULT));
        for package in spec.class_path.iter().chain([&spec.program]) {
            scope = scope.and_key(&PackageKey::new(&package.id));
        }
        options
            .secret_names(&spec.configuration)
            .iter()
            .fold(scope, |scope, name| scope.and_key(&SecretKey::new(name)))
    }

    /// Returns what would keep the job from starting even on idle nodes.
    pub fn obstacles(&self, view: &View) -> Result<Vec<String>, Rejection> {
        let Admission { submission, spec, .. } = &self.request;
        let mut obstacles = Vec::new();
        for name in submission.options.secret_names(&spec.configuration) {
            if view.created_at(&SecretKey::new(&name))?.is_none() {
                obstacles.push(missing_secret(&name));
            }
        }
        match self.missing_flink(view)? {
            Some(reason) => obstacles.push(reason),
            None => obstacles.extend(self.why_unplaceable(view, None)?),
        }
        Ok(obstacles)
    }

    /// Returns why the job would have to wait for other jobs. `cache` is a dispatcher's watch cache.
    pub fn delay(&self, cache: &View) -> Result<Option<String>, Rejection> {
        // A job that replaces itself releases no capacity.
        self.why_unplaceable(cache, Some(self.replaced.as_ref().unwrap_or(&self.request.job)))
    }

    /// Returns why main() cannot run without starting its job.
    pub fn why_no_check(&self) -> Option<String> {
        let port = jvm_port(&self.request.spec.configuration).filter(|_| self.replaced.is_some());
        if self.request.submission.options.is_application() {
            port.map(|key| format!("{key} opens a fixed port, which the running job may have"))
        } else {
            Some("that needs mode: application".to_owned())
        }
    }

    /// Returns the run that checks the job of `name`, unless that could never start. An equal `request_id` gives the
    /// same run. Scope: [`Self::scope`].
    pub fn check(self, view: &View, name: &str, request_id: &str) -> Result<Admission, Rejection> {
        let hash = blake3::hash(format!("check/{name}/{request_id}").as_bytes()).to_hex();
        let mut check = Admission { job: hash[..32].parse()?, ..self.held };
        check.managed = ManagedRun {
            is_held: true,
            is_check: true,
            membership: None,
            state_name: None,
            pin_holder: None,
            ..check.managed
        };
        check.submission.trigger = format!("check-{name}-{}", &hash[..12]).parse()?;
        check.submission.options.labels = [(LABEL.to_owned(), name.to_owned())].into();
        check.submission.options.time_limit = Some(self.timeout);
        let cause = why_unplaceable(view, (&check.job, &new_job(view, &check)?), None, check.now_ms)?;
        cause.map_or(Ok(check), |cause| {
            Err(Rejection::wrong_state(format!("cannot plan the job: {}", cause.reason.message())))
        })
    }

    fn missing_flink(&self, view: &View) -> Result<Option<String>, Rejection> {
        let Some(line) = &self.request.submission.options.flink_version else { return Ok(None) };
        let mut needed = Capabilities::default();
        needed.insert_flink(line);
        let is_installed = nodes::live_nodes(view)?.iter().any(|(_, node)| node.capabilities.covers(&needed));
        Ok((!is_installed).then(|| {
            format!("no node has Flink {line}: change flink-version, or add it to engine.flink.other-homes")
        }))
    }

    fn why_unplaceable(&self, view: &View, replaced: Option<&JobId>) -> Result<Option<String>, Rejection> {
        let job = new_job(view, &self.request)?;
        let cause = why_unplaceable(view, (&self.request.job, &job), replaced, self.request.now_ms)?;
        let slots = job.application().map_or(0, |application| application.graph_slots);
        Ok(cause.map(|cause| match cause.reason.message() {
            text if slots > 0 => graph_too_large(slots, job.spec.parallelism, &text),
            text => text,
        }))
    }
}

pub(crate) fn missing_secret(name: &str) -> String {
    format!("secret {name} does not exist: run metactl secret put {name}")
}

pub(crate) fn graph_too_large(slots: u32, parallelism: u32, cause: &str) -> String {
    format!(
        "the job's graph needs {slots} slots, and its run has a parallelism of {parallelism}: {cause}; {FEWER_SLOTS}"
    )
}
