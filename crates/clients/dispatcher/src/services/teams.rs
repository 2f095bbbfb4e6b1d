//! Lists the teams, hands records to a team, and finds and clears what a team still has.

use std::collections::BTreeSet;

use kv_client::TypedKey;
use records::keys::{
    DeploymentKey, FlinkJobKey, JarKey, JobKey, NameKey, PackageKey, RunKey, RunTokenKey, ScheduleKey,
    SecretGrantKey, SecretKey,
};
use records::owner_rights::state::{self, ReadsState};
use records::ownership::{Actor, Owned, OwnedKey, TEAM_PREFIX, Transferable, job_scope, team_owner};
use records::packages::is_named_for;
use records::record::{Job, PackageOrigin, RunTemplate, Secret, TaskManager};
use records::rights::{Names, names_scope};
use records::secrets::original_name;
use records::teams::{self, Teams, Transfer, find};
use records::{JobId, Plan, Rejection, Scope, View};
use rest_types::{TeamList, TeamRow, Transferred};

use crate::error::{ApiError, bad_request, of_failure};
use crate::state::AppState;
use crate::state::reader::ScanReader;

/// The most records in one transaction of a transfer.
const BATCH: usize = 32;
/// A transfer looks this often for the TaskManagers and runs that were created while it ran.
const MAX_PASSES: usize = 3;

pub(crate) async fn list(app: &AppState, actor: &Actor) -> Result<TeamList, ApiError> {
    let mut rows = Vec::new();
    for (name, team) in Teams::of(&app.fresh(teams::scope()).await?)?.iter() {
        let role = actor.teams().find(|(own, _)| own == name).map(|(_, role)| role);
        let members =
            (!team.private || role.is_some() || !actor.is_restricted()).then(|| team.members.clone());
        rows.push(TeamRow { name: name.clone(), private: team.private, role, members });
    }
    Ok(TeamList { teams: rows })
}

/// Fails if one of these owners is a team that does not exist. A later team of that name would get what is meant for it.
pub(crate) async fn check_exist(
    app: &AppState,
    owners: impl IntoIterator<Item = &String>,
) -> Result<(), ApiError> {
    let names: Vec<_> = owners.into_iter().filter_map(|owner| owner.strip_prefix(TEAM_PREFIX)).collect();
    if names.is_empty() {
        return Ok(());
    }
    let all = Teams::of(&app.fresh(teams::scope()).await?)?;
    for name in names {
        teams::check_name(name)?;
        all.get(name).ok_or_else(|| teams::missing(name))?;
    }
    Ok(())
}

/// Like [`check_exist`], and also fails for a name that was meant for a team or has the wrong capitals.
pub(crate) async fn check_spelling(app: &AppState, owners: Vec<&String>) -> Result<(), ApiError> {
    check_exist(app, owners.clone()).await?;
    // Without teams and addresses, nothing can be misspelt.
    if app
        .cached_teams()
        .is_some_and(|all| owners.iter().all(|name| all.get(name).is_none() && !name.contains('@')))
    {
        return Ok(());
    }
    for batch in owners.chunks(BATCH) {
        let view = app.fresh(names_scope(batch.to_vec())).await?;
        let names = Names::of(&view)?;
        for owner in batch {
            names.owner_mistake(owner)?.map_or(Ok(()), |mistake| Err(bad_request(mistake)))?;
        }
    }
    Ok(())
}

/// Names one record that keeps a team from being deleted. The history of a private team would become readable.
pub(crate) async fn first_owned(
    app: &AppState,
    team: &str,
    is_private: bool,
) -> Result<Option<String>, ApiError> {
    async fn first<K: OwnedKey>(
        reader: &ScanReader,
        team: &str,
        counts: impl Fn(&K, &K::Value) -> bool + Sync,
    ) -> Result<Option<String>, ApiError> {
        let owned = |key: K, record: &K::Value| {
            (record.team() == Some(team) && counts(&key, record)).then(|| key.describe())
        };
        Ok(find(reader, owned).await?.into_iter().next())
    }
    let reader = &ScanReader::new(app);
    let found = [
        first::<DeploymentKey>(reader, team, |_, _| true).await?,
        first::<ScheduleKey>(reader, team, |_, _| true).await?,
        first::<SecretKey>(reader, team, |key, _| original_name(&key.name) == key.name).await?,
        first::<JarKey>(reader, team, |_, _| true).await?,
        first::<JobKey>(reader, team, |_, job| is_private || !job.state.is_terminal()).await?,
        first::<PackageKey>(reader, team, |_, _| true).await?,
    ];
    let found = found.into_iter().flatten().next();
    if found.is_some() || !is_private {
        return Ok(found);
    }
    match first::<RunKey>(reader, team, |_, _| true).await? {
        Some(run) => Ok(Some(run)),
        None => first::<RunTokenKey>(reader, team, |_, _| true).await,
    }
}

/// Hands everything that `from` owns to a team, in the steps that [`Transfer`] describes.
pub(crate) async fn transfer(
    app: &AppState,
    from: &str,
    team: &str,
    actor: &Actor,
) -> Result<Transferred, ApiError> {
    let transfer = &Transfer::new(&app.fresh(Transfer::scope()).await?, from, team, actor)?;
    let mut run = Run::new(app, transfer);
    let shared =
        find(&run.reader, |key: SecretKey, secret| transfer.shares(&key, secret).then_some(key)).await?;
    run.commit(&shared, Scope::and_key, |view, keys| transfer.share(view, keys)).await?;

    run.hand_over::<DeploymentKey>("deployments", |_, record| transfer.takes(record)).await?;
    run.hand_over::<ScheduleKey>("schedules", |_, record| transfer.takes(record)).await?;
    run.hand_over::<JarKey>("jars", |_, record| transfer.takes(record)).await?;
    run.hand_over::<PackageKey>("packages", |key, record| transfer.takes_package(&key.package, record))
        .await?;
    let keeps_name = |key: &NameKey| key.lower.starts_with("cp-") && !from.starts_with(TEAM_PREFIX);
    run.hand_over::<NameKey>("", |key, record| transfer.takes(record) && !keeps_name(key)).await?;
    run.hand_over::<FlinkJobKey>("jobs", |_, record| transfer.takes(record)).await?;
    for _ in 0..MAX_PASSES {
        if !Box::pin(run.hand_over_runs()).await? {
            break;
        }
    }
    let grants =
        find(&run.reader, |key: SecretGrantKey, grant| transfer.takes_grant(grant).then_some(key)).await?;
    run.commit(&grants, Scope::and_key, |view, keys| transfer.hand_over_grants(view, keys)).await?;

    let is_own = |key: &SecretKey, secret: &Secret| {
        transfer.takes_secret(key, secret) && original_name(&key.name) == key.name
    };
    let own = find(&run.reader, |key, secret| is_own(&key, secret).then_some(key)).await?;
    run.commit(&own, Scope::and_key, |view, keys| transfer.hand_over_secrets(view, keys)).await?;
    run.count("secrets", own.len());
    Box::pin(run.withdraw_state(team)).await?;
    Ok(run.done)
}

/// Hands a job to a team, with its run, its TaskManagers and the JAR that was sent with it, unless other runs share
/// that JAR. It keeps its secrets.
pub(crate) async fn hand_over_job(app: &AppState, id: &JobId, team: &str) -> Result<(), ApiError> {
    let transfer = &Transfer::to_team(team);
    let run = Run::new(app, transfer);
    // From this write on, new TaskManagers belong to the team.
    run.hand_over_keys(&[JobKey::new(id)], |_, job| job.team().is_none()).await?;
    run.hand_over_keys(&[FlinkJobKey::new(id)], |_, job| job.team().is_none()).await?;
    let job = app.fresh(job_scope(id)).await?.get(&JobKey::new(id))?;
    let Some(job) = job.filter(|job| job.team() == Some(team)) else { return Ok(()) };
    let numbers = 1..=job.application().map_or(0, |application| application.last_number);
    let task_managers: Vec<_> =
        numbers.map(|number| JobKey { job: TaskManager::job_id(id, number) }).collect();
    run.hand_over_keys(&task_managers, |_, _| true).await?;
    run.hand_over_keys(&[RunKey::new(&job.trigger)], |_, run| run.job == *id).await?;
    run.hand_over_keys(&[RunTokenKey::new(&job.trigger)], |_, token| token.job == *id).await?;
    Box::pin(run.withdraw_state(team)).await?;
    let jobs = BTreeSet::from_iter(task_managers.into_iter().map(|key| key.job).chain([id.clone()]));
    let Some(program) = job.spec.jar_package() else { return Ok(()) };
    let program = [PackageKey::new(&program.id)];
    let with_pins = |scope: Scope, key: &PackageKey| scope.and_key(key).and_references(&key.package);
    run.commit(&program, with_pins, |view, keys| transfer.hand_over_unshared(view, keys, &jobs)).await?;
    let [program] = program;
    let package = app.fresh(Scope::default().and_key(&program)).await?.readable(&program)?;
    if package.is_some_and(|package| package.origin == PackageOrigin::Private && package.team() == Some(team))
    {
        run.hand_over_keys(&[NameKey::of(&program.package.name)], |_, _| true).await?;
    }
    Ok(())
}

/// Hands the JAR and the local files that an admin has uploaded for a user's deployment or schedule to that user.
pub(crate) async fn hand_over_files(
    app: &AppState,
    run: &RunTemplate,
    object: &impl Owned,
    actor: &Actor,
) -> Result<(), ApiError> {
    let Some(user) = object.owned_by() else { return Ok(()) };
    if object.team().is_some() || actor.name() == Some(user) {
        return Ok(());
    }
    let files = run.spec.class_path.iter().filter(|package| is_named_for(&package.id, user));
    let packages = BTreeSet::from_iter(files.chain(run.spec.jar_package()).map(|package| &package.id));
    let keys = Vec::from_iter(packages.into_iter().map(PackageKey::new));
    let transfer = Transfer::to_user(user);
    Run::new(app, &transfer)
        .hand_over_keys(&keys, |_, package| {
            package.origin == PackageOrigin::Private && package.owned_by() == actor.name()
        })
        .await
}

/// Takes the ended runs from a team that is about to be deleted. Only admins then read their arguments and their state.
pub(crate) async fn disown_history(app: &AppState, team: &str) -> Result<(), ApiError> {
    let transfer = &Transfer::from_deleted(team);
    let mut run = Run::new(app, transfer);
    run.hand_over::<NameKey>("", |_, record| transfer.takes(record)).await?;
    run.hand_over::<FlinkJobKey>("", |_, record| transfer.takes(record)).await?;
    Box::pin(run.hand_over_runs()).await.map(drop)
}

/// Takes a team off the lists of those who may use a secret.
pub(crate) async fn disallow(app: &AppState, team: &str) -> Result<(), ApiError> {
    let (transfer, owner) = (&Transfer::from_deleted(team), team_owner(team));
    let run = Run::new(app, transfer);
    let keys =
        find(&run.reader, |key: SecretKey, secret| secret.allowed.contains(&owner).then_some(key)).await?;
    run.commit(&keys, Scope::and_key, |view, keys| teams::disallow(view, keys, team)).await
}

/// A transfer in progress.
struct Run<'a> {
    app: &'a AppState,
    transfer: &'a Transfer,
    reader: ScanReader,
    done: Transferred,
}

impl<'a> Run<'a> {
    fn new(app: &'a AppState, transfer: &'a Transfer) -> Self {
        Self { app, transfer, reader: ScanReader::new(app), done: Transferred::default() }
    }

    /// Ends the rights of other owners to the state that the team now has.
    async fn withdraw_state(&self, team: &str) -> Result<(), ApiError> {
        self.withdraw_state_of::<DeploymentKey>(team).await?;
        self.withdraw_state_of::<ScheduleKey>(team).await
    }

    async fn withdraw_state_of<K: TypedKey<Value: ReadsState> + Send + Sync>(
        &self,
        team: &str,
    ) -> Result<(), ApiError> {
        for (key, directories) in
            find(&self.reader, |key: K, record| Some((key, record.directories()))).await?
        {
            for directory in &directories {
                let planner = |view: &View| state::withdraw(view, &key, directory, team);
                self.app.commit(&state::scope(&key, directory), "GET /teams", planner).await?;
            }
        }
        Ok(())
    }

    /// A kind without a name only accompanies another.
    fn count(&mut self, kind: &str, moved: usize) {
        if moved > 0 && !kind.is_empty() {
            *self.done.moved.entry(kind.to_owned()).or_default() += moved as u64;
        }
    }

    /// Moves the jobs with their runs. Returns false if there was none.
    async fn hand_over_runs(&mut self) -> Result<bool, ApiError> {
        let transfer = self.transfer;
        let keys =
            find(&self.reader, |key: JobKey, job: &Job| transfer.takes_job(job).then_some(key)).await?;
        let ids: BTreeSet<_> = keys.iter().map(|key| &key.job).collect();
        self.hand_over::<RunKey>("runs", |_, run| transfer.takes(run) || ids.contains(&run.job)).await?;
        self.hand_over::<RunTokenKey>("", |_, token| transfer.takes(token) || ids.contains(&token.job))
            .await?;
        let with_grant =
            |scope: Scope, key: &JobKey| scope.and_key(key).and_key(&SecretGrantKey::new(&key.job));
        self.commit(&keys, with_grant, |view, keys| transfer.hand_over_jobs(view, keys)).await?;
        self.count("jobs", keys.len());
        Ok(!keys.is_empty())
    }

    async fn hand_over<K: TypedKey<Value: Transferable> + Send + Sync>(
        &mut self,
        kind: &str,
        takes: impl Fn(&K, &K::Value) -> bool + Send + Sync,
    ) -> Result<(), ApiError> {
        let keys = find(&self.reader, |key: K, record| takes(&key, record).then_some(key)).await?;
        self.hand_over_keys(&keys, takes).await?;
        self.count(kind, keys.len());
        Ok(())
    }

    async fn hand_over_keys<K: TypedKey<Value: Transferable> + Send + Sync>(
        &self,
        keys: &[K],
        takes: impl Fn(&K, &K::Value) -> bool + Send + Sync,
    ) -> Result<(), ApiError> {
        self.commit(keys, Scope::and_key, |view, keys| self.transfer.hand_over(view, keys, &takes)).await
    }

    /// Commits `planner` for each batch of the keys, until it has nothing left to write.
    async fn commit<K: Sync>(
        &self,
        keys: &[K],
        select: fn(Scope, &K) -> Scope,
        planner: impl Fn(&View, &[K]) -> Result<Plan<()>, Rejection> + Send + Sync,
    ) -> Result<(), ApiError> {
        let mut last_write = 0;
        for batch in keys.chunks(BATCH) {
            let scope = batch.iter().fold(Scope::default(), select);
            loop {
                let done = self.app.commit_plan(&scope, |view| planner(view, batch)).await;
                let done = done.map_err(|failure| of_failure(failure, "by repeating the request"))?;
                if !done.wrote {
                    break;
                }
                last_write = done.revision;
            }
        }
        // Access control reads the owners from the watch cache.
        self.app.mirror.view_at(last_write).await;
        Ok(())
    }
}
