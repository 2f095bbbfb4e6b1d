//! Limits the next job of a deployment or a schedule to the current rights of its owner, regardless of who applied it (P7).
//!
//! The role admin gives an object nothing, because the store cannot tell when an owner loses that role: a certificate's role
//! is not recorded, and a person's groups are those of their last login. Only the reserved user `admin` never loses it.

mod denied;
pub mod state;

use std::collections::BTreeSet;

pub use self::denied::denied_a_secret;
use crate::audience::Audience;
use crate::keys::{PackageKey, SecretKey, TeamKey};
use crate::logins::provider_key;
use crate::ownership::{Owned, TEAM_PREFIX, describe_owner};
use crate::record::{Deployment, Generation, KeptPackages, PackageRef, RunTemplate, Schedule, UserRole};
use crate::rejection::Rejection;
use crate::teams::Teams;
use crate::view::{Scope, View};
use crate::{secrets, users};

/// The rights of one run of a deployment or a schedule.
pub struct OwnerRights<'a> {
    /// A user or `team:NAME`. `None` has every right.
    owner: Option<&'a str>,
    pub(crate) run: &'a RunTemplate,
    /// The private packages that it may use beyond its owner's rights.
    kept: &'a KeptPackages,
}

impl<'a> OwnerRights<'a> {
    /// Returns those of one generation of a deployment.
    pub(crate) fn of_generation(record: &'a Deployment, generation: &'a Generation) -> Self {
        let kept = &record.kept_packages;
        Self { owner: limiting_owner(record, generation.restricted), run: &generation.run, kept }
    }

    /// Returns those of a deployment's desired generation.
    pub fn of_deployment(record: &'a Deployment) -> Option<Self> {
        Some(Self::of_generation(record, record.generation(record.desired)?))
    }

    /// Returns those of a schedule.
    pub fn of_schedule(record: &'a Schedule) -> Self {
        let kept = &record.kept_packages;
        Self { owner: limiting_owner(record, record.restricted), run: &record.run, kept }
    }

    /// Returns the user or the team whose rights apply, unless the run may use everything.
    pub fn owner(&self) -> Option<&'a str> {
        self.owner
    }

    /// Selects the input of [`Self::missing`].
    pub fn scope(&self) -> Scope {
        let scope = self.add_memberships(secrets::scope(&self.secret_names()));
        self.run.packages().iter().fold(scope, |scope, package| scope.and_key(&PackageKey::new(&package.id)))
    }

    /// Adds the input of [`Self::audience`].
    pub(crate) fn add_memberships(&self, scope: Scope) -> Scope {
        match self.owner {
            None => scope,
            Some(team) if team.starts_with(TEAM_PREFIX) => scope.and_all::<TeamKey>(),
            Some(user) => scope.and_all::<TeamKey>().and_key(&users::key(user)).and_key(&provider_key()),
        }
    }

    /// Returns which secret or package of the run its owner may not use, with the remedy.
    pub fn missing(&self, view: &View) -> Result<Option<String>, Rejection> {
        for name in self.secret_names() {
            if let Some(secret) = view.readable(&SecretKey::new(&name))?
                && let Err(reason) = secrets::check_use(&name, &secret, self.owner)
            {
                return Ok(Some(reason));
            }
        }
        self.missing_package(view)
    }

    /// Like [`Self::missing`], only for the packages. Scope: those, and the owner's memberships.
    pub fn missing_package(&self, view: &View) -> Result<Option<String>, Rejection> {
        let hidden = self.hidden_packages(view)?.into_iter().find(|package| !self.kept.contains(package));
        Ok(hidden.zip(self.owner).map(|(package, owner)| {
            format!(
                "{} may not use package {}, which belongs to a private team: use another package, or let that team own the job",
                describe_owner(owner),
                package.id
            )
        }))
    }

    /// Returns the packages that the run uses beyond its owner's rights.
    pub(crate) fn kept_packages(&self) -> Vec<&'a PackageRef> {
        self.run.packages().into_iter().filter(|package| self.kept.contains(package)).collect()
    }

    /// Returns what the owner may read.
    pub(crate) fn audience(&self, view: &View) -> Result<Audience, Rejection> {
        let Some(owner) = self.owner else { return Ok(Audience::Everything) };
        let teams = Teams::of(view)?;
        Ok(match owner.strip_prefix(TEAM_PREFIX) {
            Some(own) => {
                let others = teams.iter().filter(|(name, team)| team.private && *name != own);
                Audience::except(others.map(|(name, _)| name.clone()).collect())
            }
            None => teams.rights_of(owner, &groups_of(view, owner)?, UserRole::Submitter).audience,
        })
    }

    pub(crate) fn secret_names(&self) -> BTreeSet<String> {
        self.run.options.secret_names(&self.run.spec.configuration)
    }

    /// Reads the memberships only if another team owns a package, because a dispatcher's watch cache has no people.
    pub(crate) fn hidden_packages(&self, view: &View) -> Result<Vec<&'a PackageRef>, Rejection> {
        let mut foreign = Vec::new();
        for package in self.run.packages() {
            if let Some(package_record) = view.readable(&PackageKey::new(&package.id))?
                && package_record.team().is_some()
                && package_record.owned_by() != self.owner
            {
                foreign.push((package, package_record.value));
            }
        }
        let audience = if foreign.is_empty() { Audience::Everything } else { self.audience(view)? };
        Ok(foreign
            .into_iter()
            .filter(|(_, package_record)| !audience.shows(package_record))
            .map(|(package, _)| package)
            .collect())
    }
}

/// A token may have the name `admin` without that role.
fn limiting_owner(record: &impl Owned, is_applier_restricted: bool) -> Option<&str> {
    record.owned_by().filter(|owner| is_applier_restricted || *owner != users::FIRST_ADMIN)
}

/// Returns the groups of a person's last login at the current provider.
fn groups_of(view: &View, user: &str) -> Result<Vec<String>, Rejection> {
    let user = view.readable(&users::key(user))?.filter(|user| user.reserved_by().is_none());
    Ok(match (user.and_then(|user| user.value.person), view.readable(&provider_key())?) {
        (Some(person), Some(provider)) if person.issuer == provider.settings.issuer => person.groups,
        _ => Vec::new(),
    })
}
