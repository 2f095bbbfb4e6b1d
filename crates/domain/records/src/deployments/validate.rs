//! Checks the name, the settings and the run of a deployment against their limits.

use std::time::Duration;

use crate::jobs::{NO_CHANGELOG, check_path};
use crate::keys::JobKey;
use crate::record::{
    Autoscale, Deployment, DeploymentPolicy, Job, RestoreMode, RunOptions, RunTemplate, TimeLimit,
    UpgradeMode,
};
use crate::rejection::Rejection;
use crate::runs::check_template_name;
use crate::view::View;

/// The most deployments in a cluster. Every dispatcher holds them in memory.
pub const MAX_DEPLOYMENTS: usize = 1000;
const MAX_KEEP: u32 = 40;

/// The label that names the deployment of a run.
pub(super) const DEPLOYMENT_LABEL: &str = "deployment";

/// The keys with which a run would choose its own state, or give a savepoint to Flink to delete.
const RESERVED_KEYS: [&str; 4] = [
    "execution.state-recovery.path",
    "execution.savepoint.path",
    "execution.state-recovery.claim-mode",
    "execution.savepoint-restore-mode",
];

const CHANGELOG_KEYS: [&str; 2] = ["state.changelog.enabled", "state.backend.changelog.enabled"];
const INTERVAL_KEY: &str = "execution.checkpointing.interval";

/// What a stateful deployment risks without checkpoints.
pub(super) const WITHOUT_CHECKPOINTS: &str = "the death of a process loses all state since the last savepoint, and \
     blocks a deployment that has none: set execution.checkpointing.interval, or upgrade-mode to stateless";

/// Validates a deployment's name.
pub fn check_name(name: &str) -> Result<(), Rejection> {
    check_template_name("deployment", name)
}

impl DeploymentPolicy {
    /// Checks the limits of the settings.
    pub fn check(&self) -> Result<(), Rejection> {
        // No `..`, so that a new setting does not compile until its limits are considered.
        let Self {
            upgrade_mode: _,
            health_timeout,
            healthy_after,
            savepoint_interval,
            savepoint_keep,
            savepoint_dir,
            savepoint_format: _,
            restore_timeout,
            stall_timeout,
            restart_after_stall,
            prune_state_after,
            start_early: _,
            autoscale,
            extra: _,
        } = self;
        let times = [
            ("health-timeout", Some(*health_timeout)),
            ("healthy-after", Some(*healthy_after)),
            ("savepoint-interval", *savepoint_interval),
            ("restore-timeout", *restore_timeout),
            ("prune-state-after", *prune_state_after),
            ("stall-timeout", *stall_timeout),
            ("restart-after-stall", *restart_after_stall),
        ];
        let range = TimeLimit::from(Duration::from_secs(1))..=Duration::from_secs(365 * 86_400).into();
        if let Some((name, Some(time))) =
            times.iter().find(|(_, time)| time.is_some_and(|it| !range.contains(&it)))
        {
            return Err(Rejection::bad_request(format!("{name}: expected 1s to 365d, found {time}")));
        }
        if let Some(keep) = savepoint_keep.filter(|keep| !(1..=MAX_KEEP).contains(keep)) {
            return Err(Rejection::bad_request(format!(
                "savepoint-keep: expected 1 to {MAX_KEEP}, found {keep}"
            )));
        }
        autoscale.iter().try_for_each(Autoscale::check)?;
        savepoint_dir.iter().try_for_each(|dir| check_path("savepoint-dir", dir))
    }
}

/// Returns the options of a generation's runs, with the labels that name the deployment and the generation.
pub(super) fn labelled(run: &RunTemplate, name: &str, generation: u32) -> RunOptions {
    let mut options = run.options.known.clone();
    options
        .labels
        .extend([(DEPLOYMENT_LABEL.into(), name.into()), ("generation".into(), generation.to_string())]);
    options
}

/// Rejects a run that a deployment cannot admit, or whose state it could not keep.
pub(super) fn check_run(name: &str, run: &RunTemplate, policy: &DeploymentPolicy) -> Result<(), Rejection> {
    let labels = labelled(run, name, 1).validated();
    labels.map_err(|error| Rejection::bad_request(format!("{error}; a deployment adds two labels")))?;
    run.check_size("deployment")?;
    let has_savepoints = policy.savepoint_interval.is_some()
        || policy.savepoint_keep.is_some()
        || policy.savepoint_dir.is_some()
        || policy.savepoint_format.is_some();
    let is_on = |key: &&str| {
        run.spec.configuration.get(*key).is_some_and(|it| it.trim().eq_ignore_ascii_case("true"))
    };
    let reason = if run.stated.job_id.is_some() {
        "jobId: a deployment chooses the ids of its jobs; to take over a running job, adopt it".to_owned()
    } else if run.stated.restore_mode.is_some_and(|mode| mode != RestoreMode::NoClaim) {
        "restoreMode: a deployment restores with NO_CLAIM, because a rollback needs the savepoint".to_owned()
    } else if let Some(key) = RESERVED_KEYS.iter().find(|key| run.spec.configuration.contains_key(**key)) {
        format!(
            "{key}: a deployment chooses the state of its jobs; name a first savepoint in the run instead"
        )
    } else if run.spec.engine.is_process() && has_savepoints {
        "the savepoint settings need engine flink".to_owned()
    } else if run.spec.engine.is_process() && policy.stall_timeout.or(policy.restart_after_stall).is_some() {
        "stall-timeout and restart-after-stall need engine flink, because they count checkpoints".to_owned()
    } else if policy.prune_state_after.is_some() && !run.options.is_application() {
        "prune-state-after needs mode application, because only engine.flink.state-dir is pruned".to_owned()
    } else if is_stateful(run, policy) && CHANGELOG_KEYS.iter().any(is_on) {
        NO_CHANGELOG.to_owned()
    } else {
        return Ok(());
    };
    Err(Rejection::bad_request(reason))
}

pub(super) fn is_stateful(run: &RunTemplate, policy: &DeploymentPolicy) -> bool {
    !run.spec.engine.is_process() && policy.upgrade_mode != UpgradeMode::Stateless
}

/// Returns a warning if a stateful run may take no checkpoints. Its program or its cluster can enable them too, which the
/// deployment's job shows. Scope: that job.
pub(super) fn lacks_checkpoints(
    view: &View,
    record: &Deployment,
    run: &RunTemplate,
    policy: &DeploymentPolicy,
) -> Option<String> {
    if !is_stateful(run, policy) || run.spec.configuration.contains_key(INTERVAL_KEY) {
        return None;
    }
    let job = record.job().and_then(|job| view.readable(&JobKey::new(job)).ok()?);
    let job = job.filter(|job| !job.spec.configuration.contains_key(INTERVAL_KEY));
    match job.and_then(|job| job.snapshots.interval_ms) {
        Some(0) => Some(format!("the deployment's job takes no checkpoints, so {WITHOUT_CHECKPOINTS}")),
        Some(_) => None,
        None => Some(format!(
            "the run does not enable checkpoints. Unless its program or its Flink does, {WITHOUT_CHECKPOINTS}"
        )),
    }
}

/// Returns why a deployment cannot take over the job of a run.
pub(super) fn not_adoptable(job: &Job) -> Option<String> {
    if let Some(member) = &job.membership {
        return Some(format!("it belongs to deployment {}", member.deployment));
    }
    let is_tracked = job.snapshots.interval_ms.is_some() && !job.state.is_terminal();
    (!is_tracked).then(|| "it is not running on Flink".to_owned())
}
