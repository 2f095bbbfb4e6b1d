//! Checks a deployment or a schedule without changing it: with a dry run, and on request with a run of its main().

use std::ops::ControlFlow;
use std::time::Duration;

use clap::Args;
use ctl_client::{
    exit::{CONFLICT, CommandResult, DIFFERS, Failure, JOB_FAILED, OK},
    show,
};
use records::TriggerId;
use records::record::{Job, JobState};

use super::item::{Item, Response};

/// How long the run of a check may wait for a node. Once it has started, it has a time limit of its own.
const START_TIMEOUT: Duration = Duration::from_secs(600);

/// The flags of a dry run.
#[derive(Debug, Args)]
pub(crate) struct Checks {
    /// Show the differences, check that the job could start on this cluster, and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Also plan the SQL or run main() of a changed application on a node, and compare its graph with the state. The job
    /// does not start. Exits 10 if that fails.
    #[arg(long, requires = "dry_run")]
    plan: bool,
    /// Exit 4 if a job could not start, and otherwise 7 if anything differs.
    #[arg(long, requires = "dry_run")]
    exit_code: bool,
}

/// The result of the checks of one item.
pub(crate) struct Checked {
    pub response: Response,
    /// Why its job would not run.
    pub failure: Option<Failure>,
}

impl Checks {
    /// Checks the only item of a command, and prints the result.
    pub(crate) async fn run(&self, item: &Item) -> CommandResult {
        let Checked { response, failure } = self.check(item).await?;
        item.print(&response, true)?;
        match failure {
            // A plain dry run only shows the differences.
            Some(failure) if !self.plan && !self.exit_code => {
                eprintln!("warning: {}", show::plain(&failure.to_string()));
                Ok(OK)
            }
            Some(failure) => Err(failure),
            None => Ok(self.exit_code(response.differs())),
        }
    }

    pub(crate) fn exit_code(&self, differs: bool) -> u8 {
        if self.exit_code && differs { DIFFERS } else { OK }
    }

    pub(crate) async fn check(&self, item: &Item) -> Result<Checked, Failure> {
        let (mut response, mut code) = (item.preview().await?, CONFLICT);
        let is_planned = self.plan && response.differs() && response.obstacles().is_empty();
        if !self.dry_run && (!response.differs() || response.earlier_failure().is_some()) {
            // It is not going to change, so it must not keep the other files from being applied.
            let obstacles = std::mem::take(response.obstacles());
            response.warnings().extend(obstacles);
        } else if let failure @ Some(_) = response.earlier_failure() {
            return Ok(Checked { response, failure });
        } else if is_planned && item.is_application {
            (response, code) = (Box::pin(plan(item)).await?, JOB_FAILED);
        } else if is_planned {
            response.warnings().push("the job is not planned: that needs mode: application".to_owned());
        } else if self.dry_run {
            item.packages.announce();
        }
        let obstacles = response.obstacles().join("; ");
        let failure = (!obstacles.is_empty())
            .then(|| Failure::new(code, format!("the job would not start: {obstacles}")));
        Ok(Checked { response, failure })
    }
}

/// Returns a dry run with what the job's main() has shown.
async fn plan(item: &Item) -> Result<Response, Failure> {
    let mut response = item.plan().await?;
    let Some(trigger) = response.check().clone() else { return Ok(response) };
    eprintln!("{item}: planning the job in run {trigger}");
    let job = until_ended(item, &trigger).await?;
    let application = job.application().cloned().unwrap_or_default();
    if job.state != JobState::Finished {
        response.obstacles().push(job.exit.map_or_else(|| job.state.as_str().to_owned(), |exit| exit.text));
    } else if application.graph_slots > 0 {
        eprintln!("{item}: the job's graph needs {} slots", application.graph_slots);
        let slots = ("slots", Some(application.graph_slots.to_string()));
        // The packages may have been removed with the check.
        response = item.preview_with(vec![slots, ("to-upload", item.packages.to_upload())]).await?;
        *response.check() = Some(trigger);
    }
    response.warnings().extend(application.warnings);
    Ok(response)
}

async fn until_ended(item: &Item, trigger: &TriggerId) -> Result<Job, Failure> {
    let (client, mut waiting, mut has_started) = (item.globals.client(), None, false);
    let id = client.job_id(trigger).await?;
    loop {
        let ended = client.watch_run(trigger, &id, Some(START_TIMEOUT), |report| {
            let job = report
                .job
                .clone()
                .ok_or_else(|| Failure::not_found(format!("run {trigger} was deleted")))?
                .job;
            has_started = job.deadline_ms.is_some();
            if let Some(reason) = job.waiting.as_ref().filter(|_| job.waiting != waiting) {
                eprintln!("{item}: {}", show::one_line(&reason.message()));
            }
            waiting.clone_from(&job.waiting);
            Ok(if job.state.is_terminal() {
                ControlFlow::Break(job.value.clone())
            } else {
                ControlFlow::Continue(())
            })
        });
        match ended.await? {
            Some(job) => return Ok(job),
            None if has_started => {}
            None => {
                client.cancel_job(&id, false).await?;
                return Err(Failure::unavailable(format!(
                    "no node has started run {trigger} in time, so it was cancelled"
                )));
            }
        }
    }
}
