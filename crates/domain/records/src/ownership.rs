//! Records which user created a run, a job, a JAR, a package, a secret, a deployment or a schedule, and which team owns
//! it, and checks who may change it.
//!
//! The creator and the team are the record's [`Ownership`]. A planner that changes a record compares its revision, so a
//! check against the planner's own view holds when the transaction commits.

use std::collections::BTreeMap;
use std::sync::Arc;

use kv_client::TypedKey;

use crate::audience::Audience;
use crate::keys::{
    DeploymentKey, FlinkJobKey, JarKey, JobKey, NameKey, PackageKey, PinKey, RunKey, RunTokenKey,
    ScheduleKey, SecretKey, below,
};
use crate::names::{JobId, PackageId, TriggerId};
use crate::record::UserRole;
pub use crate::record::owned::{Owned, Ownership, TEAM_PREFIX, Transferable};
use crate::rejection::Rejection;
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
    PackageKey => |key| format!("package {}", key.package);
    NameKey => |key| format!("the package name {}", key.lower);
}

/// Returns a team's name as an owner: `team:NAME`.
pub fn team_owner(team: &str) -> String {
    format!("{TEAM_PREFIX}{team}")
}

/// What precedes the name of a deleted team as the owner of its history. No user or team can have such a name.
pub(crate) const DELETED_TEAM_PREFIX: &str = "deleted-team:";

/// Names an owner in a message, as `team NAME` or `user NAME`.
pub fn describe_owner(owner: &str) -> String {
    if let Some(team) = owner.strip_prefix(DELETED_TEAM_PREFIX) {
        return format!("the deleted team {team}");
    }
    owner.strip_prefix(TEAM_PREFIX).map_or_else(|| format!("user {owner}"), |team| format!("team {team}"))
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
    /// The team that gets what the actor creates, as `team:NAME`.
    team: Option<String>,
    rights: Option<Arc<TeamRights>>,
}

/// What the teams allow an authenticated user.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TeamRights {
    /// The user's role in each team that has them as a member.
    pub roles: BTreeMap<String, UserRole>,
    /// True if the user's role in the cluster is viewer, so that they can change nothing outside their teams.
    pub is_viewer: bool,
    /// What the user may read.
    pub audience: Audience,
    /// What a user who is in no team may read.
    pub outsiders: Audience,
}

impl Actor {
    /// The caller in a cluster without authentication. It may change everything and is not recorded.
    pub const ANONYMOUS: Self = Self { name: None, is_restricted: false, team: None, rights: None };

    /// A user who may change everything.
    pub fn admin(name: impl Into<String>) -> Self {
        Self { name: Some(name.into()), ..Self::ANONYMOUS }
    }

    /// A user who may change only what they created.
    pub fn restricted(name: impl Into<String>) -> Self {
        Self { name: Some(name.into()), is_restricted: true, ..Self::ANONYMOUS }
    }

    /// The actor whose name and restriction a record has stored.
    pub(crate) fn recorded(name: Option<&String>, is_restricted: bool) -> Self {
        Self { name: name.cloned(), is_restricted, ..Self::ANONYMOUS }
    }

    /// Adds what the teams allow the user.
    pub fn with_rights(self, rights: TeamRights) -> Self {
        Self { rights: Some(Arc::new(rights)), ..self }
    }

    /// Makes the actor work for a team, which then owns what the actor creates. The caller has checked the membership.
    pub fn for_team(self, team: Option<&str>) -> Self {
        Self { team: team.map(team_owner), ..self }
    }

    /// Returns the team that the actor works for.
    pub fn team(&self) -> Option<&str> {
        self.team.as_deref()?.strip_prefix(TEAM_PREFIX)
    }

    /// Returns the owner of what the actor creates: `team:NAME`, or else the user.
    pub fn owner(&self) -> Option<&str> {
        self.team.as_deref().or(self.name())
    }

    /// Iterates over the actor's teams, each with the actor's role in it.
    pub fn teams(&self) -> impl Iterator<Item = (&str, UserRole)> {
        self.rights.iter().flat_map(|rights| &rights.roles).map(|(team, role)| (team.as_str(), *role))
    }

    /// True if the actor has at least this role in a team, or may change everything.
    pub fn has_team_role(&self, team: &str, needed: UserRole) -> bool {
        let working = (self.team() == Some(team)).then_some(UserRole::Submitter);
        let role = self.rights.as_ref().and_then(|rights| rights.roles.get(team).copied());
        !self.is_restricted || role.or(working).is_some_and(|role| role >= needed)
    }

    /// True if the actor may change what `owner` owns. The creator of a team's object has no additional rights to it.
    pub fn may_change(&self, owner: Option<&str>) -> bool {
        let is_viewer = self.rights.as_ref().is_some_and(|rights| rights.is_viewer);
        match owner.and_then(|owner| owner.strip_prefix(TEAM_PREFIX)) {
            Some(team) => self.has_team_role(team, UserRole::Submitter),
            None => !self.is_restricted || (owner.is_some() && owner == self.name() && !is_viewer),
        }
    }

    /// Returns what the actor may read.
    pub fn audience(&self) -> Audience {
        self.rights.as_ref().map(|rights| rights.audience.clone()).unwrap_or_default()
    }

    /// True if the actor works for a private team.
    pub fn works_in_private(&self) -> bool {
        self.rights.as_ref().is_some_and(|rights| rights.outsiders.hides_owner(self.team.as_deref()))
    }

    /// Returns the user's name.
    pub fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    /// Returns true if the actor may change only what they created.
    pub fn is_restricted(&self) -> bool {
        self.is_restricted
    }

    /// Returns the creator and the team of a record that this actor creates.
    pub fn stamp(&self) -> Ownership {
        Ownership { created_by: self.name.clone(), owned_by: self.team.clone() }
    }

    /// Fails with [`crate::Class::WrongState`] if the record exists and the actor may not change it. Scope: the key.
    pub fn check<K: OwnedKey>(&self, view: &View, key: &K) -> Result<(), Rejection> {
        if !self.is_restricted || view.created_at(key)?.is_none() {
            return Ok(());
        }
        let record = view.readable(key)?;
        let owner = record.as_ref().and_then(|record| record.value.owned_by());
        let reason = match owner {
            _ if self.may_change(owner) => return Ok(()),
            Some(team) if team.starts_with(TEAM_PREFIX) => {
                format!(
                    "belongs to {}: changing it requires the role submitter in that team",
                    describe_owner(team)
                )
            }
            Some(_) if owner == self.name() => {
                "is yours, but changing it requires the role submitter".to_owned()
            }
            Some(owner) => {
                format!("belongs to {}: changing it requires the role admin", describe_owner(owner))
            }
            None => "has no recorded owner: changing it requires the role admin".to_owned(),
        };
        Err(Rejection::wrong_state(format!("{} {reason}", key.describe())))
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

    /// Checks that the actor may remove `package` by force. Scope: [`crate::Scope::package`].
    pub fn check_force_remove(&self, view: &View, package: &PackageId) -> Result<(), Rejection> {
        self.check(view, &PackageKey::new(package))?;
        if self.is_restricted && view.count(&below(PinKey::PREFIX, package))? > 0 {
            return Err(Rejection::wrong_state(format!(
                "package {package} is in use: removing it by force requires the role admin"
            )));
        }
        Ok(())
    }
}
