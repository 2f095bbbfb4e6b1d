//! Checks the teams, and the settings of single sign-on.

use records::keys::{DeploymentKey, JobKey, LoginRuleKey, ScheduleKey};
use records::logins::provider_key;
use records::nodes::dispatcher_without;
use records::ownership::Owned as _;
use records::record::Capability;
use records::teams::{self, Teams};
use records::{Scope, View, rights};

use crate::client::{RawStore, load_from};
use crate::{exit::Failure, show};

/// Returns warnings about the teams of deployments and schedules that are missing, and about what exposes a private team.
pub async fn check_teams(store: &RawStore, view: &View) -> Result<Vec<String>, Failure> {
    let all = Teams::of(&load_from(store, teams::scope()).await?)?;
    let deployments = view.all::<DeploymentKey>()?.into_iter().filter_map(|(key, record)| {
        let run = record.generation(record.desired)?.run.clone();
        Some((format!("deployment {}", key.name), record.team()?.to_owned(), run))
    });
    let schedules = view.all::<ScheduleKey>()?.into_iter().filter_map(|(key, record)| {
        Some((format!("schedule {}", key.name), record.team()?.to_owned(), record.run.clone()))
    });
    let mut warnings = check_adopted_jobs(store, view).await?;
    for (object, team, run) in deployments.chain(schedules) {
        let uses_session = !run.spec.engine.is_process() && !run.options.is_application();
        match all.get(&team) {
            None => warnings.push(format!("{object} belongs to team {team}, which does not exist: create it again")),
            Some(found) if found.private && uses_session => warnings.push(format!(
                "{object} of the private team {team} runs on the session cluster, whose logs every submitter reads: set mode application"
            )),
            Some(_) => {}
        }
    }
    if let Some(dispatcher) = dispatcher_without(view, Capability::START_STATE)? {
        for (DeploymentKey { name }, record) in view.all::<DeploymentKey>()? {
            if record.state_name(&name) != name {
                warnings.push(format!("dispatcher {dispatcher} does not know the state directory of deployment {name}: upgrade or stop it"));
            }
        }
    }
    if let Some(name) = dispatcher_without(view, Capability::TEAMS)?.filter(|_| !all.is_empty()) {
        warnings.push(format!("dispatcher {name} does not enforce teams: upgrade or stop it"));
    }
    Ok(warnings.iter().map(|warning| show::one_line(warning)).collect())
}

/// Returns warnings about settings that miss their target, and about dispatchers that keep withdrawn rights.
pub async fn check_rights(store: &RawStore, nodes: &View) -> Result<Vec<String>, Failure> {
    let view = load_from(store, rights::scope()).await?;
    let mut warnings = rights::warnings(&view)?;
    let has_logins = view.created_at(&provider_key())?.is_some() || !view.keys::<LoginRuleKey>()?.is_empty();
    if let Some(name) = dispatcher_without(nodes, Capability::IDENTITIES)?
        && has_logins
    {
        warnings.push(format!("dispatcher {name} keeps withdrawn roles in sessions, and ties no name to an account: upgrade or stop it"));
    }
    Ok(warnings.iter().map(|warning| show::one_line(warning)).collect())
}

/// Version 0.2.0 has left an adopted job to the user who had submitted it.
async fn check_adopted_jobs(store: &RawStore, view: &View) -> Result<Vec<String>, Failure> {
    let mut warnings = Vec::new();
    for (DeploymentKey { name }, record) in view.all::<DeploymentKey>()? {
        let (Some(team), Some(id)) = (record.team(), record.job()) else { continue };
        let job =
            load_from(store, Scope::default().and_key(&JobKey::new(id))).await?.readable(&JobKey::new(id))?;
        if job.is_some_and(|job| job.team() != Some(team)) {
            warnings.push(format!("job {id} of deployment {name} does not belong to team {team}: run metactl deployment restart {name}"));
        }
    }
    Ok(warnings)
}
