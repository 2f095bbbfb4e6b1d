//! Collects from the records what must stay on the storage, and why.

use std::collections::{BTreeMap, BTreeSet};

use kv_client::TypedKey;

use super::layout::{Kind, Place, is_key};
use crate::jobs::NEWEST_STATE;
use crate::keys::{DeploymentKey, FlinkApplicationKey, FrozenKey, JobKey, ScheduleKey};
use crate::record::{Deployment, Job, JobSpec, SavedState, StartFrom};
use crate::rejection::Rejection;
use crate::view::{Scope, View};

/// Selects the input of [`super::decide`] besides the live jobs, which [`crate::live::load`] adds.
pub fn scope() -> Scope {
    let scope = Scope::default().and_all::<DeploymentKey>().and_all::<ScheduleKey>();
    scope.and_all::<FlinkApplicationKey>().and_all::<FrozenKey>()
}

/// What the records need. Each key has the first reason that was found.
#[derive(Default)]
pub(super) struct Needs {
    /// The jobs whose processes may write to the storage.
    live: BTreeMap<String, String>,
    /// The job ids and savepoints in the paths that records name.
    named: BTreeMap<String, String>,
    /// The last 16 digits of the live jobs, which name their index.
    indexes: BTreeSet<String>,
}

impl Needs {
    pub(crate) fn add(&mut self, view: &View) -> Result<(), Rejection> {
        for (DeploymentKey { name }, record) in view.all::<DeploymentKey>()? {
            self.add_deployment(&name, &record);
        }
        for (JobKey { job }, record) in view.all::<JobKey>()? {
            if !record.state.is_terminal() {
                self.add_job(job.as_str(), &record);
            }
        }
        for FlinkApplicationKey { job } in view.keys::<FlinkApplicationKey>()? {
            self.keep_live(job.as_str(), "its processes may still run");
        }
        for (ScheduleKey { name }, record) in view.all::<ScheduleKey>()? {
            self.add_spec(&record.run.spec, &format!("schedule {name} names it"));
        }
        self.add_unreadable::<DeploymentKey>(view)?;
        self.add_unreadable::<ScheduleKey>(view)?;
        self.add_unreadable::<JobKey>(view)
    }

    /// Returns why an entry is needed.
    pub(crate) fn of(&self, place: &Place<'_>) -> Option<String> {
        let live = match place.kind {
            Kind::Index => return self.indexes.get(place.key).map(|_| "a live job writes it".to_owned()),
            Kind::HighAvailability => return self.live.get(place.key).cloned(),
            Kind::Checkpoints => self.live.get(place.key),
            Kind::Savepoint | Kind::Unknown => None,
        };
        live.or(self.named.get(place.key)).cloned()
    }

    /// True if a live job may be writing the savepoint with this name.
    pub(crate) fn may_write(&self, savepoint: &str) -> bool {
        let digits = savepoint.split('-').nth(1).unwrap_or_default();
        self.live.range(digits.to_owned()..).next().is_some_and(|(job, _)| job.starts_with(digits))
    }

    fn add_deployment(&mut self, name: &str, record: &Deployment) {
        if let Some(current) = &record.current {
            self.keep_live(current.job.as_str(), &format!("the current job of {name}"));
            // Flink needs it only until the first checkpoint. It stays as the state that a user can go back to.
            if let SavedState::At { path, .. } = &current.from {
                self.keep_named(path, &format!("the current job of {name} started from it"));
            }
        }
        match &record.start {
            Some((_, StartFrom::Savepoint(path))) => {
                self.keep_named(path, &format!("{name} is to start from it"));
            }
            Some((_, StartFrom::Adopt(job))) => {
                self.keep_live(job.as_str(), &format!("{name} is to adopt it"))
            }
            Some((_, StartFrom::Empty)) | None => {}
        }
        if let SavedState::At { path, .. } = &record.state {
            self.keep_named(path, &format!("{name} continues or rolls back from it"));
        }
        // A job guard ends the processes of an application, but nothing ends those on a session cluster.
        if !record.generations.iter().all(|generation| generation.run.options.is_application()) {
            for job in &record.unconfirmed {
                self.keep_live(job.as_str(), "Flink has not confirmed the end of its job");
            }
        }
        for savepoint in &record.savepoints {
            let kind = if savepoint.manual { "manual" } else { "kept" };
            self.keep_named(&savepoint.path, &format!("a {kind} savepoint of {name}"));
        }
        for text in record.initial_savepoint.iter().chain(&record.policy.savepoint_dir) {
            self.keep_named(text, &format!("the file of {name} names it"));
        }
        for generation in record.generations.iter().rev() {
            self.add_spec(
                &generation.run.spec,
                &format!("generation {} of {name} names it", generation.number),
            );
        }
    }

    fn add_job(&mut self, id: &str, job: &Job) {
        if let Some(task_manager) = job.task_manager() {
            self.keep_live(task_manager.application.as_str(), "its processes may still run");
            return;
        }
        self.keep_live(id, "its job is live");
        self.add_spec(&job.spec, &format!("job {id} names it"));
        let requests = &job.snapshots.requests;
        for target in requests.iter().filter(|it| it.is_pending()).filter_map(|it| it.target.as_ref()) {
            self.keep_named(target, &format!("job {id} is taking or deleting a savepoint in it"));
        }
    }

    /// A program can take the path of its state from an argument, a variable or a setting.
    fn add_spec(&mut self, spec: &JobSpec, reason: &str) {
        for text in spec.savepoint_path.iter().chain(&spec.args).chain(spec.configuration.values()) {
            self.keep_named(text, reason);
        }
    }

    /// A record that is damaged, or of a later release, needs whatever its key or its text mentions.
    fn add_unreadable<K: TypedKey>(&mut self, view: &View) -> Result<(), Rejection> {
        for stored in view.snapshot().scan(K::PREFIX.as_bytes()) {
            let name = String::from_utf8_lossy(&stored.key);
            let Some(key) = K::decode(&name) else { continue };
            if view.read_error(&key)?.is_some() {
                let text = format!("{name} {}", String::from_utf8_lossy(&stored.value));
                let reason = format!("the unreadable record {name} names it");
                self.keep_named(&text, &reason);
                keys_in(&text).for_each(|job| self.keep_live(job, &reason));
            }
        }
        Ok(())
    }

    fn keep_live(&mut self, job: &str, reason: &str) {
        self.live.entry(job.to_owned()).or_insert_with(|| reason.to_owned());
        self.indexes.extend(job.get(16..).map(Into::into));
    }

    fn keep_named(&mut self, text: &str, reason: &str) {
        for key in keys_in(text) {
            self.named.entry(key.to_owned()).or_insert_with(|| reason.to_owned());
        }
    }
}

fn keys_in(text: &str) -> impl Iterator<Item = &str> {
    text.split(|character: char| !character.is_ascii_alphanumeric() && character != '-')
        .filter(|word| is_key(word))
}

/// Returns why the record of a deployment does not tell which of its state is the newest.
pub(super) fn doubt(name: &str, record: &Deployment) -> Option<String> {
    let is_newest = |state: &SavedState| matches!(state, SavedState::At { path, .. } if path == NEWEST_STATE);
    let is_restored = is_newest(&record.state)
        || record.current.as_ref().is_some_and(|it| it.phase.is_confirming() || is_newest(&it.from));
    match &record.state {
        _ if is_restored => {
            Some(format!("the store was restored, and does not know which state {name} uses"))
        }
        SavedState::Missing(_) if record.is_stateful() => {
            Some(format!("the state of {name} is missing, and this may replace it"))
        }
        SavedState::Missing(_) | SavedState::At { .. } | SavedState::Empty => None,
    }
}
