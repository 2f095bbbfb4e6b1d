//! Checks the state that an application is to start from, before the request is stored and so before any job stops.
//!
//! Every node that could run the application reports whether it can read the path, and which directories its sandbox
//! would have to show. The result is those directories, if the job's owner may read all of them. Only the storage
//! decides who reads a URL such as `s3://`, so those are not checked.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use client_runtime::node_api::{OccupancyQuery, StartProblem, StartQuery, StartReport};
use flink_api::RestError;
use flink_api::config_keys::SAVEPOINT_KEYS;
use futures_util::{StreamExt as _, stream};
use http::StatusCode;
use records::jobs::{JobIdPrefix, NEWEST_STATE};
use records::keys::{DeploymentKey, JobKey};
use records::ownership::{Actor, Owned as _, TEAM_PREFIX, describe_owner};
use records::pruning::{Place, is_key};
use records::record::{Capabilities, Capability, Deployment, Job, Node, RunOptions};
use records::{JobId, Scope, nodes};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::{Instant, timeout_at};

use crate::error::{ApiError, bad_request, unavailable};
use crate::state::AppState;

/// A node gives up a little earlier, so that its own error arrives.
const NODE_DEADLINE: Duration = Duration::from_secs(18);
/// How long the other nodes have after the first report, so that one which hangs does not block submissions.
const STRAGGLER_WAIT: Duration = Duration::from_secs(2);
const CONCURRENT_NODES: usize = 32;

/// Directories as a job's record names them: relative to the state directory, or absolute.
pub(crate) type Directories = BTreeSet<String>;
type Configuration = BTreeMap<String, String>;

/// Returns the path that a run starts from. The parameter takes precedence over Flink's keys.
pub(crate) fn start_path<'a>(
    parameter: Option<&'a str>,
    configuration: &'a Configuration,
) -> Option<&'a str> {
    parameter.or_else(|| SAVEPOINT_KEYS.iter().find_map(|key| Some(configuration.get(*key)?.trim())))
}

/// The job that is to read the state.
pub(crate) struct StateReader<'a> {
    pub app: &'a AppState,
    /// The user who names the state, or `None` if it is taken from a record.
    pub actor: Option<&'a Actor>,
    /// The user or the team that will own the job.
    pub owner: Option<&'a str>,
    pub options: &'a RunOptions,
    pub configuration: &'a Configuration,
    /// The directory that its sandbox shows in any case.
    pub own: Option<String>,
    /// The directories that its deployment already has a right to.
    pub granted: Directories,
}

impl<'a> StateReader<'a> {
    /// Describes a single run of the actor.
    pub(crate) fn new(
        app: &'a AppState,
        actor: &'a Actor,
        options: &'a RunOptions,
        configuration: &'a Configuration,
    ) -> Self {
        Self {
            app,
            actor: Some(actor),
            owner: actor.owner(),
            options,
            configuration,
            own: None,
            granted: Directories::new(),
        }
    }

    /// Returns the directories that the job needs to start from `path`.
    pub(crate) async fn check(&self, path: &str) -> Result<Directories, ApiError> {
        self.authorize(path, self.ask_nodes(path).await?).await
    }

    /// Like [`Self::check`], for the runs of a schedule. A path that all jobs see need not exist yet.
    pub(crate) async fn check_scheduled(&self, path: &str) -> Result<Directories, ApiError> {
        if path.contains("${") {
            let remedy = "a path with a placeholder must be in job.sandbox.read-paths or write-paths";
            return self.check_visible(path, remedy).await.map(|()| Directories::new());
        }
        let mut reports = self.ask_nodes(path).await?;
        reports.retain(|(_, it)| {
            it.directory.is_some() || !matches!(it.problem, Some(StartProblem::Missing(_)))
        });
        self.authorize(path, reports).await
    }

    /// Fails unless the job sees state that is written at `path` later.
    pub(crate) async fn check_visible(&self, path: &str, remedy: &str) -> Result<(), ApiError> {
        let is_hidden = |report: &StartReport| report.directory.as_ref().is_some_and(|it| !self.is_own(it));
        match self.ask_nodes(path).await?.into_iter().find(|(_, report)| is_hidden(report)) {
            None => Ok(()),
            Some((node, _)) => Err(bad_request(format!(
                "the sandbox of node {node} hides {path} from the application: {remedy}"
            ))
            .into()),
        }
    }

    /// Returns whether an earlier deployment or run has left files in a directory, or `None` if no node has a state directory.
    pub(crate) async fn is_occupied(&self, directory: String) -> Result<Option<bool>, ApiError> {
        let mut nodes = self.candidates(self.options).await?;
        if nodes.is_empty() {
            nodes = self.candidates(&RunOptions::default()).await?;
        }
        if nodes.is_empty() {
            return Ok(None);
        }
        let query = serde_json::json!(OccupancyQuery { directory: directory.clone() });
        let reports = ask_all(self.app, nodes, "/state/occupied", &query).await;
        let reports: Vec<(_, bool)> = reports.map_err(|cause| unchecked(&directory, &cause))?;
        Ok(Some(reports.iter().any(|(_, is_occupied)| *is_occupied)))
    }

    /// Fails if a job id that the user has chosen would give the application the state of a run that has expired.
    pub(crate) async fn check_unused(&self, id: &JobId) -> Result<(), ApiError> {
        let is_limited = |actor: &Actor| actor.is_restricted() || actor.team().is_some();
        let needs_check = self.options.is_application() && self.actor.is_some_and(is_limited);
        if !needs_check || self.read_job(id).await?.is_some_and(|job| job.is_application()) {
            return Ok(());
        }
        match self.is_occupied(format!("runs/{id}")).await? {
            Some(false) => Ok(()),
            Some(true) => {
                Err(bad_request(format!("an earlier job {id} has left state: choose another jobId")).into())
            }
            None => Err(unchecked(
                &format!("whether an earlier job {id} has left state"),
                "no node that runs applications is alive; start one, or omit jobId",
            )),
        }
    }

    async fn authorize(
        &self,
        path: &str,
        reports: Vec<(String, StartReport)>,
    ) -> Result<Directories, ApiError> {
        let named: Directories = reports.iter().filter_map(|(_, report)| report.directory.clone()).collect();
        // The owner comes first: a problem would tell a user which files exist.
        for directory in self.without_right(&named) {
            let owner = self.owner_of(directory).await?;
            self.check_owner(owner.as_deref()).map_err(|reason| forbidden(path, &format!("it {reason}")))?;
        }
        if let Some((node, problem)) =
            reports.iter().find_map(|(node, it)| Some((node, it.problem.as_ref()?)))
        {
            let cause = match problem {
                StartProblem::Missing(missing) => format!(
                    "{missing} does not exist: name the directory of a complete savepoint or checkpoint, on storage \
                     that every node mounts"
                ),
                StartProblem::Unusable(cause) => cause.clone(),
            };
            return Err(bad_request(format!("cannot start from {path}: on node {node}, {cause}")).into());
        }
        let mut all: Directories = reports.into_iter().flat_map(|(_, report)| report.references).collect();
        for reference in self.without_right(&all) {
            if let Err(reason) = self.check_reference(named.first().map(String::as_str), reference).await? {
                return Err(forbidden(path, &format!("it refers to files in {reference}, which {reason}")));
            }
        }
        all.extend(named);
        all.retain(|directory| !self.is_own(directory));
        if let Some(directory) = self.without_right(&all).into_iter().find(|it| is_reusable(it)) {
            let text = format!(
                "cannot start from {path}: the sandbox cannot show {directory}, into which later jobs may write; name \
                 a directory below its checkpoints or savepoints"
            );
            return Err(bad_request(text).into());
        }
        Ok(all)
    }

    fn is_own(&self, directory: &str) -> bool {
        self.own.iter().any(|own| Path::new(directory).starts_with(own))
    }

    /// Returns the directories that the job has no right to yet.
    fn without_right<'b>(&self, directories: &'b Directories) -> Vec<&'b str> {
        let is_granted = |directory: &str| self.granted.iter().any(|it| Path::new(directory).starts_with(it));
        directories.iter().map(String::as_str).filter(|it| !self.is_own(it) && !is_granted(it)).collect()
    }

    /// Returns why the job may not read the state of this owner, as a predicate of that state.
    pub(super) fn check_owner(&self, source: Option<&str>) -> Result<(), String> {
        let vouches = |actor: &Actor| !actor.is_restricted() || (source.is_some() && source == actor.name());
        match source {
            Some(_) if source == self.owner => Ok(()),
            Some(team) if team.starts_with(TEAM_PREFIX) => {
                let may_know = self.actor.is_some_and(|actor| !actor.audience().hides_owner(source));
                let team = if may_know { describe_owner(team) } else { "another team".to_owned() };
                Err(format!("belongs to {team}, and only that team's jobs may read it: submit the job for that team"))
            }
            _ if self.actor.is_some_and(vouches) => Ok(()),
            Some(owner) => Err(format!("belongs to {}: that user or an admin must name it as the savepoint", describe_owner(owner))),
            None => Err("has no recorded owner, and the sandbox hides it: an admin must name it as the savepoint, or \
                         share it with job.sandbox.read-paths"
                .to_owned()),
        }
    }

    /// A job can write any path into metadata, so the user who names that does not vouch for another job's files.
    async fn check_reference(
        &self,
        named: Option<&str>,
        reference: &str,
    ) -> Result<Result<(), String>, ApiError> {
        let source = named.and_then(Writer::of);
        if source == Writer::of(reference) {
            return Ok(if source.is_some() { Ok(()) } else { self.check_owner(None) });
        }
        let owner = self.owner_of(reference).await?;
        let is_allowed = owner.is_some()
            && (owner.as_deref() == self.owner || owner == self.owner_of(named.unwrap_or_default()).await?);
        Ok(if is_allowed {
            Ok(())
        } else {
            Err("does not have the same owner: start from a savepoint".to_owned())
        })
    }

    /// Returns the recorded owner of the run or the deployment that has written a directory.
    pub(super) async fn owner_of(&self, directory: &str) -> Result<Option<String>, ApiError> {
        match Writer::of(directory) {
            None => Ok(None),
            Some(Writer::Run(id)) => {
                let Ok(id) = id.parse::<JobId>() else { return Ok(None) };
                // Any other kind of job can take the id of an application that has expired.
                Ok(self
                    .read_job(&id)
                    .await?
                    .filter(Job::is_application)
                    .and_then(|job| job.owned_by().map(Into::into)))
            }
            Some(Writer::Deployment(name)) => self.owner_in_deployment(name, directory).await,
        }
    }

    /// A deleted deployment of the same name may have written the directory. The records of its jobs stay for a while.
    async fn owner_in_deployment(
        &self,
        state_name: &str,
        directory: &str,
    ) -> Result<Option<String>, ApiError> {
        let name = Deployment::name_in(state_name);
        let key = DeploymentKey { name: name.into() };
        let record = self.app.fresh(Scope::default().and_key(&key)).await?.get(&key)?;
        let record = record.filter(|record| record.keeps_state_in(state_name));
        let mut ids = match job_prefix(directory) {
            Some(prefix) => prefix.find(&*self.app.kv).await?,
            None => Vec::new(),
        };
        // The ids of a deployment's jobs end like that of its pins.
        let holder = record.as_ref().map(|record| record.pin_holder());
        ids.retain(|id| holder.as_ref().is_none_or(|holder| id.as_str()[16..] != holder.as_str()[16..]));
        for id in ids {
            let job = self.read_job(&id).await?;
            if let Some(job) = job.filter(|job| {
                job.state_name.clone().or(job.state_deployment()).as_deref() == Some(state_name)
            }) {
                return Ok(job.owned_by().map(Into::into));
            }
        }
        Ok(record.and_then(|record| record.value.owned_by().map(Into::into)))
    }

    async fn read_job(&self, id: &JobId) -> Result<Option<Job>, ApiError> {
        let key = JobKey::new(id);
        Ok(self.app.fresh(Scope::default().and_key(&key)).await?.get(&key)?.map(|job| job.value))
    }

    /// True if Flink looks for the path on a node's own file system, as far as the run says.
    fn is_local(&self, path: &str) -> bool {
        match path.split_once(':').filter(|(scheme, _)| !scheme.contains('/')) {
            Some((scheme, _)) => scheme == "file",
            None => {
                let default = self.configuration.get("fs.default-scheme");
                path != NEWEST_STATE && default.is_none_or(|scheme| scheme.trim().starts_with("file:"))
            }
        }
    }

    /// Returns the nodes that could run the application. Cordoned ones count only if there is no other.
    pub(super) async fn candidates(&self, options: &RunOptions) -> Result<Vec<(String, Node)>, ApiError> {
        let mut needed = Capabilities::from(Capability::FLINK_APPLICATIONS);
        if let Some(line) = &options.flink_version {
            needed.insert_flink(line);
        }
        let view = self.app.fresh(Scope::nodes()).await?;
        let (mut open, mut cordoned) = (Vec::new(), Vec::new());
        for (id, node) in nodes::live_nodes(&view)? {
            let labels = &node.labels;
            let has_labels = options.require.iter().all(|(key, value)| labels.get(key) == Some(value));
            if has_labels && node.capabilities.covers(&needed) {
                let list = if nodes::is_draining(&view, &id.node)? { &mut cordoned } else { &mut open };
                list.push((id.node, node.value));
            }
        }
        Ok(if open.is_empty() { cordoned } else { open })
    }

    /// Returns the report of each node that could run the application and responds, in the order of their names.
    async fn ask_nodes(&self, path: &str) -> Result<Vec<(String, StartReport)>, ApiError> {
        if !self.options.is_application() || !self.is_local(path) {
            return Ok(Vec::new());
        }
        let nodes = self.candidates(self.options).await?;
        // A cluster without authentication has no sandbox by default, so its job can wait for a node.
        if nodes.is_empty() && self.owner.is_some() {
            return Err(unchecked(
                path,
                "no node that could run the application is alive; compare its flink-version and require with metactl node list",
            ));
        }
        let query = serde_json::json!(StartQuery { path: path.to_owned() });
        ask_all(self.app, nodes, "/state/start", &query).await.map_err(|cause| unchecked(path, &cause))
    }
}

/// Sends a query to the nodes, and fails if none of them responds.
pub(super) async fn ask_all<T: DeserializeOwned>(
    app: &AppState,
    nodes: Vec<(String, Node)>,
    route: &str,
    query: &Value,
) -> Result<Vec<(String, T)>, String> {
    let mut calls = Vec::new();
    for (name, node) in nodes {
        calls.extend(node.node_address.map(|address| ask_node(app, name, address, route, query)));
    }
    let mut results = stream::iter(calls).buffer_unordered(CONCURRENT_NODES);
    let (mut reports, mut failure) = (Vec::new(), None);
    let mut deadline = Instant::now() + NODE_DEADLINE;
    loop {
        match timeout_at(deadline, results.next()).await {
            Ok(Some(Ok(report))) => {
                deadline = deadline.min(Instant::now() + STRAGGLER_WAIT);
                reports.push(report);
            }
            Ok(Some(Err(cause))) => failure = Some(cause),
            Ok(None) => break,
            Err(_) => {
                failure.get_or_insert(format!("no node has responded within {NODE_DEADLINE:?}"));
                break;
            }
        }
    }
    reports.sort_by(|one, other| one.0.cmp(&other.0));
    match failure {
        Some(cause) if reports.is_empty() => Err(cause),
        _ => Ok(reports),
    }
}

async fn ask_node<T: DeserializeOwned>(
    app: &AppState,
    name: String,
    address: String,
    route: &str,
    query: &Value,
) -> Result<(String, T), String> {
    let report = match app.nodes.post_json(&address, route, query.to_string().into()).await {
        Err(error) => Err(error.to_string()),
        Ok(response) if response.status == StatusCode::OK => {
            serde_json::from_value(response.body).map_err(|error| error.to_string())
        }
        Ok(response) => {
            Err(response.body["errors"][0].as_str().unwrap_or(response.status.as_str()).to_owned())
        }
    };
    match report {
        Ok(report) => Ok((name, report)),
        Err(cause) => {
            tracing::warn!(
                node = name,
                cause,
                "failed to check the state that an application is to start from"
            );
            Err(format!("node {name}: {cause}"))
        }
    }
}

/// The run or the deployment whose jobs can write to a directory.
#[derive(PartialEq, Eq)]
enum Writer<'a> {
    Run(&'a str),
    Deployment(&'a str),
}

impl<'a> Writer<'a> {
    fn of(directory: &'a str) -> Option<Self> {
        let mut parts = directory.split('/');
        match (parts.next()?, parts.next()?) {
            ("runs", job) => Some(Self::Run(job)),
            ("deployments", name) => Some(Self::Deployment(name)),
            _ => None,
        }
    }
}

/// Returns what `deployments/NAME/checkpoints/JOB` or `deployments/NAME/savepoints/savepoint-DIGITS-*` has of a job's id.
fn job_prefix(directory: &str) -> Option<JobIdPrefix> {
    let entry = directory.split('/').nth(3).filter(|entry| is_key(entry))?;
    entry.split('-').nth(1).unwrap_or(entry).parse().ok()
}

/// True for a directory without a random name, which a later deployment of the same name and of any team could use.
fn is_reusable(directory: &str) -> bool {
    let parts: Vec<_> = directory.split('/').collect();
    Place::ROOTS.contains(&parts[0]) && parts.len() < 4 && !parts.get(2).is_some_and(|name| is_key(name))
}

fn forbidden(path: &str, reason: &str) -> ApiError {
    RestError::new(StatusCode::FORBIDDEN, format!("cannot start from {path}: {reason}")).into()
}

fn unchecked(path: &str, cause: &str) -> ApiError {
    unavailable(format!("failed to check {path}, so nothing was changed: {cause}")).into()
}
