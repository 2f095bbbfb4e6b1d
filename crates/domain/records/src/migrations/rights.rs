//! Migrates the deployments and schedules of 0.3.0 and earlier, which had the rights of the user who had applied them.
//!
//! 1. The owner is allowed each secret that the object has only through an admin's apply. That is an ordinary right, which the
//!    secret's owner sees and can withdraw.
//! 2. The record gets its `kept_packages`: the private packages that it has in the same way, or through a member of two teams.
//!    The field also marks the record as migrated, so a right that is withdrawn later is not granted again.
//! 3. The grant of each live job is limited to the owner's rights. This step also covers an object of the user `admin`, or
//!    without an owner, that is transferred to a team.
//!
//! No step writes to a job, so none restarts one.

use std::collections::BTreeSet;

use kv_client::TypedKey;

use super::{Step, StepPlan};
use crate::keys::{DeploymentKey, PackageKey, ScheduleKey, SecretGrantKey, SecretKey};
use crate::names::JobId;
use crate::owner_rights::OwnerRights;
use crate::ownership::{Actor, Owned};
use crate::plan::{Plan, TxnBuilder, put_kept, unless_stale};
use crate::record::owned::Ownership;
use crate::record::{Deployment, FlinkApplication, KeptPackages, PackageRef, Schedule};
use crate::rejection::Rejection;
use crate::secrets::{check_use, original_name, retired_key};
use crate::view::{Scope, View};

/// A deployment or a schedule.
pub(super) trait Migrated: Owned + Clone {
    /// Returns each run that can start without a user's request, and whether an admin has applied it.
    fn runs(&self) -> Vec<(OwnerRights<'_>, bool)>;
    /// Returns the live jobs that it has admitted.
    fn jobs(&self) -> Vec<&JobId>;
    /// True if it has no rights but its owner's.
    fn is_migrated(&self) -> bool;
    /// Marks it as migrated.
    fn keep(&mut self, packages: BTreeSet<PackageRef>);
}

impl Migrated for Deployment {
    fn runs(&self) -> Vec<(OwnerRights<'_>, bool)> {
        let numbers =
            [Some(self.desired), self.stable, self.current.as_ref().map(|current| current.generation)];
        let generations =
            self.generations.iter().filter(|generation| numbers.contains(&Some(generation.number)));
        generations
            .map(|generation| (OwnerRights::of_generation(self, generation), !generation.restricted))
            .collect()
    }

    fn jobs(&self) -> Vec<&JobId> {
        // An adopted job keeps the rights of the user who has submitted it.
        self.job()
            .into_iter()
            .chain(self.next_job())
            .filter(|job| job.as_str().ends_with(&self.uid))
            .collect()
    }

    fn is_migrated(&self) -> bool {
        self.kept_packages.stored.is_some()
    }

    fn keep(&mut self, packages: BTreeSet<PackageRef>) {
        self.kept_packages.stored = Some(packages);
    }
}

impl Migrated for Schedule {
    fn runs(&self) -> Vec<(OwnerRights<'_>, bool)> {
        vec![(OwnerRights::of_schedule(self), !self.restricted)]
    }

    fn jobs(&self) -> Vec<&JobId> {
        self.active_jobs().collect()
    }

    fn is_migrated(&self) -> bool {
        self.kept_packages.stored.is_some()
    }

    fn keep(&mut self, packages: BTreeSet<PackageRef>) {
        self.kept_packages.stored = Some(packages);
    }
}

impl KeptPackages {
    /// Returns those of a record that `creator` creates: none. The value marks a record that has an owner as migrated.
    pub(crate) fn of_new_record(creator: &Actor) -> Self {
        let Ownership { created_by, owned_by } = creator.stamp();
        let has_owner = created_by.is_some() || owned_by.is_some();
        Self { stored: has_owner.then(BTreeSet::new) }
    }
}

/// Visits each deployment and schedule that has its owner's rights, with its kind and name. It skips a record that is not
/// migrated yet, whose missing rights the migration is about to grant.
pub(crate) fn visit_owner_rights(
    view: &View,
    mut visit: impl FnMut(String, OwnerRights<'_>) -> Result<(), Rejection>,
) -> Result<(), Rejection> {
    for (key, record) in view.all::<DeploymentKey>()? {
        if record.is_migrated()
            && let Some(rights) = OwnerRights::of_deployment(&record)
        {
            visit(format!("deployment {}", key.name), rights)?;
        }
    }

    for (key, record) in view.all::<ScheduleKey>()? {
        if record.is_migrated() {
            visit(format!("schedule {}", key.name), OwnerRights::of_schedule(&record))?;
        }
    }
    Ok(())
}

/// Asks an operator to replace a package that the migration has kept for a deployment or a schedule.
pub(crate) fn kept_package_warning(package: &PackageRef) -> String {
    format!("it uses the private package {} only because it did under 0.3.0: give it another", package.id)
}

/// Returns the next step of a deployment or a schedule, if it needs one.
pub(super) fn step<K>(cache: &View, key: &K) -> Result<Option<Step>, Rejection>
where
    K: TypedKey<Value: Migrated + PartialEq> + Clone + Send + Sync + 'static,
{
    // The watch cache has no people, so planning on it can fail.
    if migrate(cache, key).is_ok_and(|plan| plan.is_empty()) {
        return Ok(None);
    }
    let Some(known) = cache.readable(key)? else { return Ok(None) };
    let (scope, own_key) = (scope(key, &known.value), key.clone());
    Ok(Some(Step::new(key, scope, move |view| {
        Ok(unless_stale(view, (&own_key, &known.value), || migrate(view, &own_key))?.map(Option::flatten))
    })))
}

/// Selects the input of [`migrate`], given the record as it was just read.
fn scope<K: TypedKey<Value: Migrated>>(key: &K, record: &K::Value) -> Scope {
    let mut scope = Scope::default().and_key(key);
    for (rights, _) in record.runs() {
        scope = rights.add_memberships(scope);
        for package in rights.run.packages() {
            scope = scope.and_key(&PackageKey::new(&package.id));
        }
    }
    scope.and_all::<SecretKey>().and_all::<SecretGrantKey>()
}

/// Plans the next write for one deployment or schedule. The plan is empty when none is left. Scope: [`scope`].
fn migrate<K: TypedKey<Value: Migrated>>(view: &View, key: &K) -> StepPlan {
    let Some(stored) = view.readable(key)?.filter(|stored| stored.owned_by().is_some()) else {
        return Ok(Plan::already(None));
    };
    let record = &stored.value;
    let owner = record.runs().iter().find_map(|(rights, _)| rights.owner());
    if record.is_migrated() {
        let Some(owner) = owner else { return Ok(Plan::already(None)) };
        return Ok(limit_a_grant(view, record, owner)?.if_unchanged(key, &stored).returning(None));
    }
    if let Some(owner) = owner
        && let Some((txn, name)) = allow(view, secrets_from_admin(view, record)?, owner)?
    {
        let change = format!("allowed the owner {owner} the secret {name}, which an admin has applied");
        return Ok(txn.if_unchanged(key, &stored).returning(Some(change)));
    }
    let mut kept = BTreeSet::new();
    for (rights, is_from_admin) in record.runs() {
        if is_from_admin || record.team().is_some() {
            kept.extend(rights.hidden_packages(view)?.into_iter().cloned());
        }
    }
    let mut migrated = record.clone();
    migrated.keep(kept);
    Ok(TxnBuilder::new().if_unchanged(key, &stored).put(key, &migrated).returning(None))
}

fn secrets_from_admin(view: &View, record: &impl Migrated) -> Result<BTreeSet<String>, Rejection> {
    let mut names = BTreeSet::new();
    for (rights, is_from_admin) in record.runs() {
        // A team's runs have always had only the team's secrets.
        if is_from_admin && record.team().is_none() {
            names.extend(rights.secret_names());
        }
    }
    for job in record.jobs() {
        let grant = view.readable(&SecretGrantKey::new(job))?.filter(|grant| grant.restricted_to.is_none());
        names.extend(grant.into_iter().flat_map(|grant| grant.value.names));
    }
    Ok(names)
}

fn limit_a_grant(view: &View, record: &impl Migrated, owner: &str) -> Result<TxnBuilder, Rejection> {
    for job in record.jobs() {
        let key = SecretGrantKey::new(job);
        let Some(stored) = view.readable(&key)?.filter(|grant| grant.restricted_to.is_none()) else {
            continue;
        };
        // The job needs its own credential, and a replaced value is masked only for a job that could use it.
        let mut names = BTreeSet::from([FlinkApplication::secret_name(job)]);
        for SecretKey { name } in view.keys::<SecretKey>()? {
            if original_name(&name) != name && stored.names.contains(original_name(&name)) {
                names.insert(name);
            }
        }
        if let Some((txn, _)) = allow(view, names, owner)? {
            return Ok(txn);
        }
        // The job may already have a value that its owner may not use. As a retired value, that stays masked.
        for name in &stored.names {
            let retired = retired_key(name, stored.create_revision);
            if let Some(secret) = view.readable(&SecretKey::new(name))?
                && check_use(name, &secret, Some(owner)).is_err()
                && view.created_at(&retired)?.is_none()
            {
                return Ok(TxnBuilder::new().if_absent(&retired).put(&retired, &secret.value));
            }
        }
        let mut grant = stored.value.clone();
        grant.restricted_to = Some(owner.to_owned());
        return Ok(TxnBuilder::new().if_unchanged(&key, &stored).put(&key, &grant));
    }
    Ok(TxnBuilder::new())
}

/// Allows the owner the first of these secrets that it may not use, and also returns its name.
fn allow(
    view: &View,
    names: BTreeSet<String>,
    owner: &str,
) -> Result<Option<(TxnBuilder, String)>, Rejection> {
    for name in names {
        let key = SecretKey { name };
        if let Some(stored) = view.readable(&key)?
            && check_use(&key.name, &stored, Some(owner)).is_err()
        {
            let mut secret = stored.value.clone();
            secret.allowed.insert(owner.to_owned());
            return Ok(Some((
                put_kept(TxnBuilder::new().if_unchanged(&key, &stored), &key, &stored, &secret),
                key.name,
            )));
        }
    }
    Ok(None)
}
