//! Checks the teams, and the settings of single sign-on.

use ctl_client::{
    client::{RawStore, load_from},
    exit::Failure,
    show,
};
use records::keys::{DeploymentKey, ScheduleKey};
use records::migrations::AdoptionCheck;
use records::ownership::Owned as _;
use records::teams::{self, Teams};
use records::{View, rights};

/// Returns warnings about the teams of deployments and schedules that are missing, and about what exposes a private team.
pub(crate) async fn check_teams(store: &RawStore, view: &View) -> Result<Vec<String>, Failure> {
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
    Ok(warnings.iter().map(|warning| show::one_line(warning)).collect())
}

/// Returns warnings about settings that miss their target.
pub(crate) async fn check_rights(store: &RawStore) -> Result<Vec<String>, Failure> {
    let warnings = rights::warnings(&load_from(store, rights::scope()).await?)?;
    Ok(warnings.iter().map(|warning| show::one_line(warning)).collect())
}

async fn check_adopted_jobs(store: &RawStore, view: &View) -> Result<Vec<String>, Failure> {
    let mut warnings = Vec::new();
    for check in AdoptionCheck::all(view)? {
        warnings.extend(check.warning(&load_from(store, check.scope()).await?)?);
    }
    Ok(warnings)
}
