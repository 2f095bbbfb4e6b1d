//! Implements `metactl job list`.

use records::{Scope, jobs::JobView, keys::JobKey};

use super::{object, owner, seen};
use crate::{
    cli::Globals,
    exit::{CommandResult, OK},
    show, view,
};

pub async fn list(globals: &Globals) -> CommandResult {
    let view = view::load(globals, Scope::jobs()).await?;
    view::warn_unreadable(&view);
    let jobs = view.all::<JobKey>()?;
    let jobs: Vec<_> = jobs.iter().map(|(key, _)| seen(&view, &key.job)).collect::<Result<_, _>>()?;
    if globals.json() {
        show::json_line(&jobs.iter().map(|job| object(&view, job)).collect())?;
        return Ok(OK);
    }
    let row = |seen: &JobView| {
        let job = &seen.job;
        vec![
            seen.id.to_string(),
            seen.state().as_str().to_owned(),
            job.attempt.to_string(),
            owner(seen).unwrap_or_default(),
            show::time(job.admitted_at_ms),
            job.spec.name.clone(),
            job.waiting.clone().unwrap_or_default(),
        ]
    };
    let rows: Vec<_> = jobs.iter().map(row).collect();
    show::table(&["job", "state", "attempt", "node", "admitted", "name", "waiting"], &rows)?;
    Ok(OK)
}
