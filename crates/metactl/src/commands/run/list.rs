//! Implements `metactl run list`.

use records::{Scope, jobs::readable_job as job_view, keys::RunKey};
use serde_json::{Value, json};

use super::{RunEntry, job_state, phase, status_word, waiting};
use crate::{
    cli::Globals,
    exit::{CommandResult, OK},
    show, view,
};

pub async fn list(globals: &Globals) -> CommandResult {
    let view = view::load(globals, Scope::jobs().and_all::<RunKey>()).await?;
    view::warn_unreadable(&view);
    let (mut rows, mut objects) = (Vec::new(), Vec::new());
    for (key, run) in view.all::<RunKey>()?.into_iter().filter(|(_, run)| !run.hidden) {
        let job = job_view(&view, &run.job)?;
        let job_state = job_state(&view, &run.job, job.as_ref());
        rows.push(vec![
            key.trigger.to_string(),
            status_word(&run).to_owned(),
            json!(phase(&run, job.as_ref())).as_str().unwrap_or_default().to_owned(),
            run.job.to_string(),
            job_state.unwrap_or_default().to_owned(),
            waiting(&view, &run, job.as_ref()).unwrap_or_default(),
        ]);
        objects.push(RunEntry::Run(Box::new(run.value), None).object(&view, &key.trigger, job.as_ref()));
    }
    if globals.json() {
        show::json_line(&Value::Array(objects))?;
    } else {
        show::table(&["trigger", "status", "phase", "job", "job-state", "waiting"], &rows)?;
    }
    Ok(OK)
}
