//! Implements `metactl schedule backfill`, and waits for its runs.

use std::time::Duration;

use clap::Args;
use ctl_client::{
    cli::Globals,
    exit::{self, CommandResult, Failure},
    show,
};
use records::record::BackfillProgress;
use retry_policy::Policy;

use super::{Action, Name, Range, act, flag, with_check};

const POLLS: Policy = Policy::new(Duration::from_millis(10), Duration::from_millis(500));

#[derive(Debug, Args)]
pub(crate) struct Backfill {
    #[command(flatten)]
    action: Action,
    #[command(flatten)]
    range: Range,
    /// Run only the due times that have failed. Without a range, run all of those.
    #[arg(long, required_unless_present = "from")]
    failed: bool,
    /// Also run the due times that have succeeded, or of which the schedule no longer knows.
    #[arg(long, conflicts_with = "failed")]
    rerun: bool,
    /// How many of its runs may be active at once, up to 40 [default: 10 under overlap allow, and otherwise 1]
    #[arg(long, value_name = "N")]
    max_active: Option<u32>,
    /// Wait for the end of its last run, and exit with 10 unless every due time has succeeded.
    #[arg(long)]
    wait: bool,
}

impl Backfill {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        let Action { name: Name { name }, request_id } = self.action;
        let max_active = ("max-active", self.max_active.map(|max| max.to_string()));
        let options = [flag("failed", self.failed), flag("rerun", self.rerun), max_active];
        let mut query = self.range.query();
        query.extend(options.into_iter().filter(|(_, value)| value.is_some()));
        let mut changed = act(globals, &name, "backfill", request_id.add_to(query, &"backfill")).await?;
        let code = if self.wait && changed.left_out.is_some() { exit::JOB_FAILED } else { exit::OK };
        let Some(started) = changed.backfill.clone() else {
            let text = match (changed.is_superseded, self.failed) {
                (true, _) if self.wait => return Err(superseded(&name)),
                (true, _) => "this backfill has ended already",
                (false, true) => "there is no failed due time that a backfill can run",
                (false, false) => "every due time of the range has succeeded already",
            };
            return show::result(globals, &changed, text).map(|_| code);
        };
        let others = match changed.due_times.unwrap_or_default().saturating_sub(started.runs) {
            count @ 1.. if !self.failed => format!(", because {count} have succeeded already"),
            _ => String::new(),
        };
        let text = format!("backfilling {} due times{others}", started.runs);
        if !self.wait {
            return show::result(
                globals,
                &changed,
                format_args!("{text}; see metactl schedule describe {name}"),
            );
        }
        eprintln!("{text}");
        let ended = wait(globals, &name, &started).await?;
        let (finished, runs) = (ended.finished, ended.runs);
        changed.backfill = Some(ended);
        let advice =
            if finished < runs { format!("; see metactl schedule describe {name}") } else { String::new() };
        show::result(
            globals,
            &changed,
            format_args!("{finished} of {runs} due times have succeeded{advice}"),
        )?;
        Ok(if finished < runs { exit::JOB_FAILED } else { code })
    }
}

/// Waits for the end of a backfill, and returns its result. It says on stderr what blocks the schedule.
async fn wait(
    globals: &Globals,
    name: &str,
    started: &BackfillProgress,
) -> Result<BackfillProgress, Failure> {
    let (mut told, mut has_outage, mut backoff) = (None, false, POLLS.start());
    loop {
        let details = match globals.client().schedule(name).await {
            // The backfill goes on, or resumes, without this command.
            Err(failure) if failure.code == exit::UNAVAILABLE => {
                if !std::mem::replace(&mut has_outage, true) {
                    eprintln!("warning: the cluster does not respond; still waiting for the backfill");
                }
                tokio::time::sleep(backoff.next_delay()).await;
                continue;
            }
            read => read.map_err(with_check(name))?,
        };
        let progress = details.last_backfill.filter(|it| it.request_id == started.request_id);
        let progress = progress.ok_or_else(|| superseded(name))?;
        if !details.is_backfilling {
            return Ok(progress);
        }
        let problem =
            details.row.problem.filter(|_| details.row.status == records::schedules::ScheduleStatus::Blocked);
        if let Some(problem) = problem.as_ref().filter(|_| problem != told) {
            eprintln!("warning: {}", show::plain(problem));
        }
        (told, has_outage) = (problem, false);
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

fn superseded(name: &str) -> Failure {
    Failure::failed(format!(
        "the backfill has ended, and the schedule no longer has its result: see metactl schedule describe {name} --from --to"
    ))
}
