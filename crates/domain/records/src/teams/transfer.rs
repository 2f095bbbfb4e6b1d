//! Plans how the records of a user or a team are handed to a team, while their jobs keep running.
//!
//! The records do not fit into one transaction, so the steps keep every job's right to its secrets at all times:
//!
//! 1. [`Transfer::share`] allows the team to use the secrets.
//! 2. [`Transfer::hand_over`] moves the other records, and [`Transfer::hand_over_jobs`] each job with its grant.
//! 3. [`Transfer::hand_over_secrets`] moves the secrets.
//!
//! Every step recognizes its own effect, so a transfer that was interrupted is completed by repeating it.

use std::collections::{BTreeMap, BTreeSet};

use kv_client::{Stored, TypedKey};

use crate::keys::{
    DeploymentKey, JobKey, LoginProviderKey, PackageKey, PinKey, ScheduleKey, SecretGrantKey, SecretKey,
    TeamKey, below,
};
use crate::names::{JobId, PackageId};
use crate::ownership::{
    Actor, DELETED_TEAM_PREFIX, Owned, OwnedKey as _, TEAM_PREFIX, Transferable, team_owner,
};
use crate::packages::is_named_for;
use crate::plan::{Plan, TxnBuilder, put_kept};
use crate::reader::{Reader, scan};
use crate::record::{Job, KeptPackages, Package, PackageOrigin, RunTemplate, Secret, SecretGrant};
use crate::rejection::Rejection;
use crate::secrets::{original_name, retire};
use crate::users::FIRST_ADMIN;
use crate::view::{Scope, View};

/// Scans one kind, and returns what `select` makes of its readable records.
pub async fn find<K: TypedKey, T: Send, R: Reader>(
    reader: &R,
    select: impl Fn(K, &K::Value) -> Option<T> + Sync,
) -> Result<Vec<T>, R::Error> {
    let mut found = Vec::new();
    scan(reader, K::PREFIX, |kv| {
        let key = str::from_utf8(&kv.key).ok().and_then(K::decode);
        let record = Stored::<K::Value>::read(kv).ok();
        found.extend(key.zip(record).and_then(|(key, record)| select(key, &record.value)));
    })
    .await?;
    Ok(found)
}

/// One transfer.
#[derive(Debug, Clone, Default)]
pub struct Transfer {
    /// A user's name, or `team:NAME`.
    from: String,
    /// `team:NAME`, or the owner that stands for a deleted team.
    to: String,
    /// For each deployment, whether the team has it after the transfer.
    deployments: BTreeMap<String, bool>,
    /// The secrets that the moving deployments, schedules and jobs refer to.
    used_secrets: BTreeSet<String>,
    /// Those of them that the user `admin` has without being allowed them.
    used_as_admin: BTreeSet<String>,
    /// The packages of the moving deployments and schedules, each with a user who has applied it.
    moving_packages: BTreeSet<(PackageId, Option<String>)>,
    /// The packages of other owners' deployments and schedules.
    staying_packages: BTreeSet<PackageId>,
    /// The secret of the identity provider's client, which no user hands to a team.
    client_secret: Option<String>,
}

impl Transfer {
    /// Selects the input of [`Self::new`].
    pub fn scope() -> Scope {
        let named = Scope::default().and_all::<DeploymentKey>().and_all::<ScheduleKey>();
        named
            .and_all::<SecretGrantKey>()
            .and_all::<LoginProviderKey>()
            .and_all::<PackageKey>()
            .and_all::<TeamKey>()
    }

    /// Prepares the transfer of everything that `from` owns. Fails if a job would lose a secret or a package.
    pub fn new(view: &View, from: &str, team: &str, actor: &Actor) -> Result<Self, Rejection> {
        let provider = view.all::<LoginProviderKey>()?.pop().filter(|_| !from.starts_with(TEAM_PREFIX));
        let mut transfer = Self {
            from: from.to_owned(),
            to: team_owner(team),
            client_secret: provider
                .and_then(|(_, provider)| provider.value.settings.known.client_secret_name),
            ..Self::default()
        };
        for (key, record) in view.all::<DeploymentKey>()? {
            let is_moving = transfer.takes(&record.value);
            for generation in &record.generations {
                transfer.add_use(&record.value, &generation.run, generation.user.as_ref());
                if is_moving && !generation.restricted {
                    transfer.add_use_as_admin(&generation.run);
                }
                if is_moving && generation.number == record.desired {
                    transfer.check_packages(view, &key.describe(), &generation.run, &record.kept_packages)?;
                }
            }
            transfer.deployments.insert(key.name, is_moving || record.owned_by() == Some(&transfer.to));
        }
        for (key, record) in view.all::<ScheduleKey>()? {
            transfer.add_use(&record.value, &record.run, record.user.as_ref());
            if transfer.takes(&record.value) {
                transfer.check_packages(view, &key.describe(), &record.run, &record.kept_packages)?;
                if !record.restricted {
                    transfer.add_use_as_admin(&record.run);
                }
            }
        }
        for (_, grant) in view.all::<SecretGrantKey>()? {
            if grant.restricted_to.as_ref() == Some(&transfer.from) {
                transfer.used_secrets.extend(grant.value.names);
            }
        }
        if actor.is_restricted() && !transfer.used_as_admin.is_empty() {
            return Err(Rejection::wrong_state(
                "jobs use secrets with an admin's rights: ask an admin for this transfer",
            ));
        }
        Ok(transfer)
    }

    fn add_use_as_admin(&mut self, run: &RunTemplate) {
        if self.from == FIRST_ADMIN {
            self.used_as_admin.extend(run.options.secret_names(&run.spec.configuration));
        }
    }

    /// No transfer moves an object back to a user, so one that could start no job afterwards is not moved.
    fn check_packages(
        &self,
        view: &View,
        object: &str,
        run: &RunTemplate,
        kept: &KeptPackages,
    ) -> Result<(), Rejection> {
        for package in run.packages().into_iter().filter(|package| !kept.contains(package)) {
            if let Some(package_record) = view.readable(&PackageKey::new(&package.id))?
                && !self.takes(&package_record.value)
                && package_record.owned_by() != Some(&self.to)
                && let Some(team) = package_record.team()
                && view.readable(&TeamKey { name: team.into() })?.is_some_and(|team| team.private)
            {
                return Err(Rejection::wrong_state(format!(
                    "{object} uses package {} of the private team {team}, which another team may not use: give it another package first",
                    package.id
                )));
            }
        }
        Ok(())
    }

    /// Prepares the transfer of single records to a team, such as those of an adopted job.
    pub fn to_team(team: &str) -> Self {
        Self { to: team_owner(team), ..Self::default() }
    }

    /// Like [`Self::to_team`], for a user.
    pub fn to_user(user: &str) -> Self {
        Self { to: user.to_owned(), ..Self::default() }
    }

    /// Prepares to take its history from a team that is being deleted, so that no later team of its name gets it.
    pub fn from_deleted(team: &str) -> Self {
        Self { from: team_owner(team), to: format!("{DELETED_TEAM_PREFIX}{team}"), ..Self::default() }
    }

    fn add_use(&mut self, object: &impl Owned, run: &RunTemplate, applier: Option<&String>) {
        let packages = run.packages().into_iter().map(|package| package.id.clone());
        if self.takes(object) {
            self.used_secrets.extend(run.options.secret_names(&run.spec.configuration));
        }
        // An interrupted transfer has moved the object already.
        if self.takes(object) || object.owned_by() == Some(&self.to) {
            self.moving_packages.extend(packages.map(|package_id| (package_id, applier.cloned())));
        } else {
            self.staying_packages.extend(packages);
        }
    }

    /// True for the source's secrets, but for that of the provider's client.
    pub fn takes_secret(&self, key: &SecretKey, secret: &Secret) -> bool {
        self.takes(secret) && self.client_secret.as_deref() != Some(original_name(&key.name))
    }

    /// True if the record belongs to the source.
    pub fn takes(&self, record: &impl Owned) -> bool {
        record.owned_by() == Some(&self.from)
    }

    /// A live job follows its deployment, even if another user applied the generation.
    pub fn takes_job(&self, job: &Job) -> bool {
        let deployment = job
            .membership
            .as_ref()
            .map(|it| it.deployment.clone())
            .or_else(|| job.task_manager()?.deployment.clone());
        let follows =
            deployment.filter(|_| !job.state.is_terminal()).and_then(|name| self.deployments.get(&name));
        job.owned_by() != Some(&self.to) && follows.copied().unwrap_or_else(|| self.takes(job))
    }

    /// A job's local files and its JAR can belong to the user who uploaded them, and not to the job's owner. Such a package follows
    /// the job, and stays while another owner's job has it too.
    pub fn takes_package(&self, package: &PackageId, record: &Package) -> bool {
        if record.origin != PackageOrigin::Private || record.team().is_some() {
            return self.takes(record);
        } else if is_named_for(package, &self.from) {
            return true;
        }
        let is_from_applier =
            self.moving_packages.contains(&(package.clone(), record.owned_by().map(Into::into)));
        (self.takes(record) || is_from_applier) && !self.staying_packages.contains(package)
    }

    /// True for a secret that the team's jobs will need and may not use yet: the source's own, and one of another owner that
    /// the source's jobs use. Retired values count, because they are masked only for those who could use them.
    pub fn shares(&self, key: &SecretKey, secret: &Secret) -> bool {
        let name = original_name(&key.name);
        let is_lent = secret.allowed.contains(&self.from) && self.used_secrets.contains(name);
        let has_right = secret.allowed.contains(&self.to) || secret.owned_by() == Some(&self.to);
        (self.takes_secret(key, secret) || is_lent || self.used_as_admin.contains(name)) && !has_right
    }

    /// Allows the team to use these secrets. Scope: the keys.
    pub fn share(&self, view: &View, keys: &[SecretKey]) -> Result<Plan<()>, Rejection> {
        rewrite(view, keys, |txn, key, secret| {
            let is_shared = self.shares(key, secret) && secret.allowed.insert(self.to.clone());
            Ok(is_shared.then_some(txn))
        })
    }

    /// Moves those of the records that `takes` still accepts. Scope: the keys.
    pub fn hand_over<K: TypedKey<Value: Transferable>>(
        &self,
        view: &View,
        keys: &[K],
        takes: impl Fn(&K, &K::Value) -> bool,
    ) -> Result<Plan<()>, Rejection> {
        rewrite(view, keys, |txn, key, record| {
            let is_taken = record.owned_by() != Some(&self.to) && takes(key, record);
            record.set_owner(&self.to);
            Ok(is_taken.then_some(txn))
        })
    }

    /// Moves the private packages that only these jobs pin. A JAR that further runs or a schedule share stays with its
    /// owner, and the team reads it through its job. Scope: the keys, and each package's pins.
    pub fn hand_over_unshared(
        &self,
        view: &View,
        keys: &[PackageKey],
        jobs: &BTreeSet<JobId>,
    ) -> Result<Plan<()>, Rejection> {
        rewrite(view, keys, |txn, key, package| {
            let pins = below(PinKey::PREFIX, &key.package);
            let is_shared = view.under::<PinKey>(&pins)?.iter().any(|(pin, _)| !jobs.contains(&pin.job));
            if is_shared || package.origin != PackageOrigin::Private || package.owned_by() == Some(&self.to) {
                return Ok(None);
            }
            package.set_owner(&self.to);
            Ok(Some(txn.if_none_created_since(&pins, view.revision())))
        })
    }

    /// Moves jobs, which from then on use secrets with the team's rights. Scope: the keys, and each job's grant.
    pub fn hand_over_jobs(&self, view: &View, keys: &[JobKey]) -> Result<Plan<()>, Rejection> {
        rewrite(view, keys, |txn, key, job| {
            if !self.takes_job(job) {
                return Ok(None);
            }
            // An adopted job keeps the secrets of the user who has submitted it.
            let owner = job.owned_by().map(str::to_owned);
            let is_of_owner = |grant: &Stored<SecretGrant>| owner.is_some() && grant.restricted_to == owner;
            job.set_owner(&self.to);
            let grant_key = SecretGrantKey::new(&key.job);
            let txn = txn.if_unchanged_since(view, &grant_key);
            Ok(Some(match view.readable(&grant_key)?.filter(is_of_owner) {
                Some(grant) => {
                    txn.put(&grant_key, &SecretGrant { restricted_to: Some(self.to.clone()), ..grant.value })
                }
                None => txn,
            }))
        })
    }

    /// True if a job uses secrets with the source's rights.
    pub fn takes_grant(&self, grant: &SecretGrant) -> bool {
        grant.restricted_to.as_ref() == Some(&self.from)
    }

    /// Lets the jobs that a team has adopted from the source keep their secrets, which are about to move. Scope: the keys.
    pub fn hand_over_grants(&self, view: &View, keys: &[SecretGrantKey]) -> Result<Plan<()>, Rejection> {
        rewrite(view, keys, |txn, _, grant| {
            let is_taken = self.takes_grant(grant);
            grant.restricted_to = Some(self.to.clone());
            Ok(is_taken.then_some(txn))
        })
    }

    /// Moves secrets. Each is retired as by a put, so it stays masked for a job that the source has submitted meanwhile.
    /// Scope: the keys.
    pub fn hand_over_secrets(&self, view: &View, keys: &[SecretKey]) -> Result<Plan<()>, Rejection> {
        rewrite(view, keys, |txn, key, secret| {
            let is_taken = self.takes_secret(key, secret);
            secret.set_owner(&self.to);
            secret.allowed.remove(&self.to);
            is_taken.then(|| retire(txn, view, key)).transpose()
        })
    }
}

/// Takes a team off the lists of those who may use these secrets. Scope: the keys.
pub fn disallow(view: &View, keys: &[SecretKey], team: &str) -> Result<Plan<()>, Rejection> {
    rewrite(view, keys, |txn, _, secret| Ok(secret.allowed.remove(&team_owner(team)).then_some(txn)))
}

/// Writes each record for which `change` returns a transaction, as part of that transaction. A record keeps its lease.
fn rewrite<K: TypedKey<Value: Clone>>(
    view: &View,
    keys: &[K],
    change: impl Fn(TxnBuilder, &K, &mut K::Value) -> Result<Option<TxnBuilder>, Rejection>,
) -> Result<Plan<()>, Rejection> {
    let mut all = TxnBuilder::new();
    for key in keys {
        let Some(stored) = view.readable(key)? else { continue };
        let mut record = stored.value.clone();
        let Some(txn) = change(TxnBuilder::new().if_unchanged(key, &stored), key, &mut record)? else {
            continue;
        };
        let txn = put_kept(txn, key, &stored, &record);
        // The caller plans again until nothing is left.
        if !all.is_empty() && !all.has_room_for(&txn) {
            break;
        }
        all = all.and(txn);
    }
    Ok(all.returning(()))
}
