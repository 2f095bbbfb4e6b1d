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

use meta_client::{Stored, TypedKey};

use crate::keys::{DeploymentKey, JobKey, LoginProviderKey, ScheduleKey, SecretGrantKey, SecretKey};
use crate::names::UnitId;
use crate::ownership::{Actor, DELETED_TEAM_PREFIX, Owned, TEAM_PREFIX, Transferable, team_owner};
use crate::packages::is_content_named;
use crate::plan::{Plan, Steps, put_kept};
use crate::reader::{Reader, scan};
use crate::record::{Job, RunTemplate, Secret, SecretGrant};
use crate::refusal::Rejection;
use crate::secrets::{original_name, retire};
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
    /// Those of them that an admin has applied, who needs no right to a secret.
    used_by_admin: BTreeSet<String>,
    /// The secret of the identity provider's client, which no user hands to a team.
    client_secret: Option<String>,
}

impl Transfer {
    /// Selects the input of [`Self::new`].
    pub fn scope() -> Scope {
        let named = Scope::default().and_all::<DeploymentKey>().and_all::<ScheduleKey>();
        named.and_all::<SecretGrantKey>().and_all::<SecretKey>().and_all::<LoginProviderKey>()
    }

    /// Prepares the transfer of everything that `from` owns. Fails if the team would get a right that the actor cannot give.
    pub fn new(view: &View, from: &str, team: &str, actor: &Actor) -> Result<Self, Rejection> {
        let provider = view.all::<LoginProviderKey>()?.pop().filter(|_| !from.starts_with(TEAM_PREFIX));
        let mut transfer = Self {
            from: from.to_owned(),
            to: team_owner(team),
            client_secret: provider.and_then(|(_, provider)| provider.value.settings.client_secret_name),
            ..Self::default()
        };
        for (key, record) in view.all::<DeploymentKey>()? {
            let is_moving = transfer.takes(&record.value);
            if is_moving {
                record.generations.iter().for_each(|it| transfer.add_use(&it.run, it.restricted));
            }
            transfer.deployments.insert(key.name, is_moving || record.owned_by() == Some(&transfer.to));
        }
        for (_, record) in view.all::<ScheduleKey>()? {
            if transfer.takes(&record.value) {
                transfer.add_use(&record.run, record.restricted);
            }
        }
        for (_, grant) in view.all::<SecretGrantKey>()? {
            if grant.restricted_to.as_ref() == Some(&transfer.from) {
                transfer.used_secrets.extend(grant.value.names);
            }
        }
        for (key, secret) in view.all::<SecretKey>()? {
            let may_give = !actor.is_restricted() || transfer.takes_secret(&key, &secret);
            if !may_give && transfer.shares(&key, &secret) && !secret.allowed.contains(from) {
                return Err(Rejection::wrong_state(format!(
                    "an admin has applied a job with secret {}, which team {team} may not use: ask an admin for this transfer",
                    original_name(&key.name)
                )));
            }
        }
        Ok(transfer)
    }

    /// Prepares the transfer of single records to a team, such as those of an adopted job.
    pub fn to_team(team: &str) -> Self {
        Self { to: team_owner(team), ..Self::default() }
    }

    /// Prepares to take its history from a team that is being deleted, so that no later team of its name gets it.
    pub fn from_deleted(team: &str) -> Self {
        Self { from: team_owner(team), to: format!("{DELETED_TEAM_PREFIX}{team}"), ..Self::default() }
    }

    fn add_use(&mut self, run: &RunTemplate, is_restricted: bool) {
        let names = run.options.secret_names(&run.spec.configuration);
        // A team's job has only the team's rights, even if an admin applied it.
        if !is_restricted && !self.from.starts_with(TEAM_PREFIX) {
            self.used_by_admin.extend(names.iter().cloned());
        }
        self.used_secrets.extend(names);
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
        let deployment = job.membership().map(|it| it.deployment).or_else(|| job.task_manager()?.deployment);
        let follows =
            deployment.filter(|_| !job.state.is_terminal()).and_then(|name| self.deployments.get(&name));
        job.owned_by() != Some(&self.to) && follows.copied().unwrap_or_else(|| self.takes(job))
    }

    /// Users share the packages of class path files, so those stay.
    pub fn takes_package(&self, unit: &UnitId, record: &impl Owned) -> bool {
        self.takes(record) && (self.from.starts_with(TEAM_PREFIX) || !is_content_named(unit))
    }

    /// True for a secret that the team's jobs will need and may not use yet: the source's own, and one of another owner that
    /// the source's jobs use. Retired values count, because they are masked only for those who could use them.
    pub fn shares(&self, key: &SecretKey, secret: &Secret) -> bool {
        let name = original_name(&key.name);
        let is_lent = secret.allowed.contains(&self.from) && self.used_secrets.contains(name);
        let has_right = secret.allowed.contains(&self.to) || secret.owned_by() == Some(&self.to);
        (self.takes_secret(key, secret) || is_lent || self.used_by_admin.contains(name)) && !has_right
    }

    /// Allows the team to use these secrets. Scope: the keys.
    pub fn share(&self, view: &View, keys: &[SecretKey]) -> Result<Plan<()>, Rejection> {
        rewrite(view, keys, |steps, key, secret| {
            let is_shared = self.shares(key, secret) && secret.allowed.insert(self.to.clone());
            Ok(is_shared.then_some(steps))
        })
    }

    /// Moves those of the records that `takes` still accepts. Scope: the keys.
    pub fn hand_over<K: TypedKey<Value: Transferable>>(
        &self,
        view: &View,
        keys: &[K],
        takes: impl Fn(&K, &K::Value) -> bool,
    ) -> Result<Plan<()>, Rejection> {
        rewrite(view, keys, |steps, key, record| {
            let is_taken = record.owned_by() != Some(&self.to) && takes(key, record);
            record.set_owner(&self.to);
            Ok(is_taken.then_some(steps))
        })
    }

    /// Moves jobs, which from then on use secrets with the team's rights. Scope: the keys, and each job's grant.
    pub fn hand_over_jobs(&self, view: &View, keys: &[JobKey]) -> Result<Plan<()>, Rejection> {
        rewrite(view, keys, |steps, key, job| {
            if !self.takes_job(job) {
                return Ok(None);
            }
            // An adopted job keeps the secrets of the user who has submitted it.
            let owner = job.owned_by().map(str::to_owned);
            let is_of_owner = |grant: &Stored<SecretGrant>| owner.is_some() && grant.restricted_to == owner;
            job.set_owner(&self.to);
            let grant_key = SecretGrantKey::new(&key.job);
            let steps = steps.as_in(view, &grant_key);
            Ok(Some(match view.readable(&grant_key)?.filter(is_of_owner) {
                Some(grant) => steps
                    .put(&grant_key, &SecretGrant { restricted_to: Some(self.to.clone()), ..grant.value }),
                None => steps,
            }))
        })
    }

    /// True if a job uses secrets with the source's rights.
    pub fn takes_grant(&self, grant: &SecretGrant) -> bool {
        grant.restricted_to.as_ref() == Some(&self.from)
    }

    /// Lets the jobs that a team has adopted from the source keep their secrets, which are about to move. Scope: the keys.
    pub fn hand_over_grants(&self, view: &View, keys: &[SecretGrantKey]) -> Result<Plan<()>, Rejection> {
        rewrite(view, keys, |steps, _, grant| {
            let is_taken = self.takes_grant(grant);
            grant.restricted_to = Some(self.to.clone());
            Ok(is_taken.then_some(steps))
        })
    }

    /// Moves secrets. Each is retired as by a put, so it stays masked for a job that the source has submitted meanwhile.
    /// Scope: the keys.
    pub fn hand_over_secrets(&self, view: &View, keys: &[SecretKey]) -> Result<Plan<()>, Rejection> {
        rewrite(view, keys, |steps, key, secret| {
            let is_taken = self.takes_secret(key, secret);
            secret.set_owner(&self.to);
            secret.allowed.remove(&self.to);
            is_taken.then(|| retire(steps, view, key)).transpose()
        })
    }
}

/// Takes a team off the lists of those who may use these secrets. Scope: the keys.
pub fn disallow(view: &View, keys: &[SecretKey], team: &str) -> Result<Plan<()>, Rejection> {
    rewrite(view, keys, |steps, _, secret| Ok(secret.allowed.remove(&team_owner(team)).then_some(steps)))
}

/// Writes each record for which `change` returns steps, together with those. A record keeps its lease.
fn rewrite<K: TypedKey<Value: Clone>>(
    view: &View,
    keys: &[K],
    change: impl Fn(Steps, &K, &mut K::Value) -> Result<Option<Steps>, Rejection>,
) -> Result<Plan<()>, Rejection> {
    let mut all = Steps::new();
    for key in keys {
        let Some(stored) = view.readable(key)? else { continue };
        let mut record = stored.value.clone();
        let Some(steps) = change(Steps::new().unchanged(key, &stored), key, &mut record)? else { continue };
        let steps = put_kept(steps, key, &stored, &record);
        // The caller plans again until nothing is left.
        if !all.is_empty() && !all.has_room_for(&steps) {
            break;
        }
        all = all.and(steps);
    }
    Ok(all.answer(()))
}
