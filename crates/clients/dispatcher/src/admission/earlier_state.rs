//! Searches for the state that earlier deployments of a name have left, before a new one is created.
//!
//! Nodes search the state directory, which outlives a restore of the store. The records of ended jobs also cover
//! session clusters and storage that no node can list, until `job.retention` has passed.

use client_runtime::node_api::{EarlierFiles, EarlierQuery};
use records::Scope;
use records::deployments::EarlierState;
use records::ownership::{Actor, Owned as _};
use records::record::{RunOptions, RunTemplate};

use super::start_state::{StateReader, ask_all};
use crate::error::ApiError;
use crate::state::AppState;

/// All nodes share the state directory. Several are asked, because one may be down or may lack its mount.
const MAX_NODES: usize = 5;

/// A savepoint or checkpoint of an earlier deployment.
struct Snapshot {
    path: String,
    completed_ms: u64,
    owner: Option<String>,
}

/// What the search has found so far.
#[derive(Default)]
struct Findings {
    has_state: bool,
    snapshots: Vec<Snapshot>,
    /// Why the state directory was not searched, although a retry may succeed.
    failure: Option<String>,
    warning: Option<String>,
}

/// Returns what the deployments with this name have left, and a warning if the state directory can never show that.
pub(crate) async fn search(
    app: &AppState,
    name: &str,
    run: &RunTemplate,
    actor: &Actor,
) -> Result<(EarlierState, Option<String>), ApiError> {
    let reader = StateReader::new(app, actor, &run.options, &run.spec.configuration);
    let mut findings = Findings::default();
    findings.add_jobs(app, name).await?;
    findings.add_files(&reader, name).await?;
    let Findings { has_state, snapshots, failure, warning } = findings;
    if has_state {
        let may_read =
            |it: &Snapshot| !actor.is_restricted() || reader.check_owner(it.owner.as_deref()).is_ok();
        let newest = snapshots.into_iter().max_by_key(|it| it.completed_ms).filter(may_read);
        return Ok((EarlierState::Found { newest: newest.map(|it| it.path) }, None));
    }
    // A cluster that only submits to a session cluster has no state directory.
    if !run.options.is_application() {
        return Ok((EarlierState::Absent, None));
    }
    Ok((failure.map_or(EarlierState::Absent, EarlierState::Unknown), warning))
}

impl Findings {
    async fn add_jobs(&mut self, app: &AppState, name: &str) -> Result<(), ApiError> {
        let keys = EarlierState::find_jobs(&*app.kv, name).await?;
        if keys.is_empty() {
            return Ok(());
        }
        let view = app.fresh(keys.iter().fold(Scope::default(), Scope::and_key)).await?;
        for key in &keys {
            let Some(job) = view.readable(key)?.filter(|job| EarlierState::is_shown_by(job, name)) else {
                continue;
            };
            self.has_state = true;
            // The state of every earlier job is older, even if this one has left none that can be restored.
            if let Some(latest) = job.snapshots.latest() {
                let (completed_ms, owner) = (latest.completed_at, job.owned_by().map(Into::into));
                self.snapshots.extend(job.last_state().map(|path| Snapshot { path, completed_ms, owner }));
                break;
            }
        }
        Ok(())
    }

    async fn add_files(&mut self, reader: &StateReader<'_>, name: &str) -> Result<(), ApiError> {
        let mut nodes = reader.candidates(&RunOptions::default()).await?;
        if nodes.is_empty() {
            self.failure = Some("no node that runs applications is alive".to_owned());
            return Ok(());
        }
        // Those that could run the application must reach the storage, so they come first.
        let fitting = reader.candidates(reader.options).await?;
        nodes.sort_by_key(|(node, _)| fitting.iter().all(|(other, _)| other != node));
        nodes.truncate(MAX_NODES);
        let query = serde_json::json!(EarlierQuery { deployment: name.to_owned() });
        let reports = ask_all(reader.app, nodes, "/state/earlier", &query).await.unwrap_or_else(|cause| {
            self.failure = Some(cause);
            Vec::new()
        });
        for (_, files) in reports {
            match files {
                EarlierFiles::Absent => {}
                EarlierFiles::Found(None) => self.has_state = true,
                EarlierFiles::Found(Some(newest)) => {
                    self.has_state = true;
                    self.snapshots.push(Snapshot {
                        path: format!("{}/{}", newest.directory, newest.path),
                        completed_ms: newest.modified_ms,
                        owner: reader.owner_of(&newest.path).await?,
                    });
                }
                EarlierFiles::Unlistable(cause) => {
                    self.warning = Some(format!(
                        "the state directory was not searched for the state of an earlier deployment {name}: {cause}"
                    ));
                }
            }
        }
        Ok(())
    }
}
