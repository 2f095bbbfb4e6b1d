//! Records which user created a run, a job, a JAR, a package, a secret, a deployment or a schedule, and checks who may
//! change it.
//!
//! The creator is a field in the record's `extra`, which every release preserves. A planner that changes a record
//! compares its revision, so a check against the planner's own view holds when the transaction commits.

use meta_client::{Extra, TypedKey};

use crate::keys::{
    DeploymentKey, FlinkJobKey, JarKey, JobKey, NameKey, PinKey, RunKey, RunTokenKey, ScheduleKey, SecretKey,
    UnitKey, below,
};
use crate::names::{JobId, TriggerId, UnitId};
use crate::record::fields::CREATED_BY;
pub use crate::record::fields::Owned;
use crate::refusal::Rejection;
use crate::view::{Scope, View};

/// The key of an [`Owned`] record.
pub trait OwnedKey: TypedKey<Value: Owned> {
    /// Names the object in an error, such as `job 4f9c...`.
    fn describe(&self) -> String;
}

macro_rules! owned {
    ($($name:ident => |$key:ident| $description:expr;)+) => {$(
        impl OwnedKey for $name {
            fn describe(&self) -> String {
                let $key = self;
                $description
            }
        }
    )+};
}

owned! {
    RunKey => |key| format!("run {}", key.trigger);
    RunTokenKey => |key| format!("run {}", key.trigger);
    JobKey => |key| format!("job {}", key.job);
    FlinkJobKey => |key| format!("job {}", key.job);
    SecretKey => |key| format!("secret {}", key.name);
    DeploymentKey => |key| format!("deployment {}", key.name);
    ScheduleKey => |key| format!("schedule {}", key.name);
    JarKey => |key| format!("JAR {}", key.jar);
    UnitKey => |key| format!("package {}", key.unit);
    NameKey => |key| format!("the package name {}", key.lower);
}

/// Returns `extra` with the creator of `source`, for a record that replaces `source`.
pub(crate) fn inherit(source: &impl Owned, mut extra: Extra) -> Extra {
    extra.extend(source.created_by().map(|name| (CREATED_BY.to_owned(), name.into())));
    extra
}

/// The records that can name a job's creator.
pub fn job_scope(job: &JobId) -> Scope {
    Scope::default().and_key(&JobKey::new(job)).and_key(&FlinkJobKey::new(job))
}

/// Returns true if the job has one of the records in [`job_scope`].
pub fn is_job_recorded(view: &View, job: &JobId) -> Result<bool, Rejection> {
    Ok(view.created_at(&JobKey::new(job))?.or(view.created_at(&FlinkJobKey::new(job))?).is_some())
}

/// The user on whose behalf a record is created or changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Actor {
    name: Option<String>,
    is_restricted: bool,
}

impl Actor {
    /// The caller in a cluster without authentication. It may change everything and is not recorded.
    pub const ANONYMOUS: Self = Self { name: None, is_restricted: false };

    /// A user who may change everything.
    pub fn admin(name: impl Into<String>) -> Self {
        Self { name: Some(name.into()), is_restricted: false }
    }

    /// A user who may change only what they created.
    pub fn restricted(name: impl Into<String>) -> Self {
        Self { name: Some(name.into()), is_restricted: true }
    }

    /// The actor whose name and restriction a record has stored.
    pub(crate) fn recorded(name: Option<&String>, is_restricted: bool) -> Self {
        Self { name: name.cloned(), is_restricted }
    }

    /// Returns the user's name.
    pub fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    /// Returns true if the actor may change only what they created.
    pub fn is_restricted(&self) -> bool {
        self.is_restricted
    }

    /// Returns the `extra` of a record that this actor creates.
    pub fn stamp(&self) -> Extra {
        self.name().map(|name| (CREATED_BY.to_owned(), name.into())).into_iter().collect()
    }

    /// Fails with [`crate::Class::WrongState`] if the record exists and the actor may not change it. Scope: the key.
    pub fn check<K: OwnedKey>(&self, view: &View, key: &K) -> Result<(), Rejection> {
        if !self.is_restricted || view.created_at(key)?.is_none() {
            return Ok(());
        }
        let record = view.readable(key)?;
        let reason = match record.as_ref().and_then(|record| record.value.created_by()) {
            Some(creator) if Some(creator) == self.name() => return Ok(()),
            Some(creator) => format!("belongs to user {creator}"),
            None => "has no recorded owner".to_owned(),
        };
        Err(Rejection::wrong_state(format!(
            "{} {reason}: changing it requires the role admin",
            key.describe()
        )))
    }

    /// Checks a run, or the record that outlives it. Scope: [`crate::Scope::run`].
    pub fn check_run(&self, view: &View, trigger: &TriggerId) -> Result<(), Rejection> {
        self.check(view, &RunKey::new(trigger))?;
        self.check(view, &RunTokenKey::new(trigger))
    }

    /// Checks a job, whether a run or `POST /jobs` created it. Scope: [`job_scope`].
    pub fn check_job(&self, view: &View, job: &JobId) -> Result<(), Rejection> {
        self.check(view, &JobKey::new(job))?;
        self.check(view, &FlinkJobKey::new(job))
    }

    /// Checks that the actor may remove `unit` by force. Scope: [`crate::Scope::package`].
    pub fn check_force_remove(&self, view: &View, unit: &UnitId) -> Result<(), Rejection> {
        self.check(view, &UnitKey::new(unit))?;
        if self.is_restricted && view.count(&below(PinKey::PREFIX, unit))? > 0 {
            return Err(Rejection::wrong_state(format!(
                "jobs use package {unit}: removing it by force requires the role admin; a safe removal waits for them"
            )));
        }
        Ok(())
    }
}
