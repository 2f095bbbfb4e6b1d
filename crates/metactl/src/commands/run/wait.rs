//! Waits for the end of a run's job, for `run wait` and for `run submit` with `--wait` or `--follow`.

use std::{ops::ControlFlow, time::Duration};

use records::{JobId, Scope, TriggerId, record::Phase};

use super::{
    RunEntry, job_id,
    progress::{Events, RunProgress},
    status,
};
use crate::{
    changes,
    cli::Globals,
    commands::{
        logs,
        report::{Report, quoted},
    },
    exit::{CommandResult, Failure, JOB_FAILED, PIPE_CLOSED},
    show,
};

/// Waits with progress on stderr, then prints the run's status. Returns the exit code of the job's end.
pub async fn wait(
    globals: &Globals,
    trigger: &TriggerId,
    timeout: Option<Duration>,
    events: Events,
) -> CommandResult {
    let id = job_id(globals, trigger).await?;
    let (code, report) = job_end(globals, trigger, &id, timeout, events).await?;
    // A dispatcher completes the run after its job ends. Wait briefly for that, but the exit code is already known.
    changes::until(globals, &Scope::run(trigger), Some(globals.command_timeout), |view| {
        let completed = match RunEntry::find(view, trigger)? {
            RunEntry::Run(run, _) => run.phase == Phase::Completed,
            RunEntry::Token(_) => true,
        };
        Ok(if completed { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })
    .await?;
    status(globals, trigger).await?;
    if code == JOB_FAILED {
        // The JSON has no cause for a job that failed after it was created.
        if globals.json() {
            eprintln!("{}", report.verdict());
            let text = report.failure().map(|cause| cause.text).unwrap_or_default();
            text.lines().for_each(|line| eprintln!("  {}", show::one_line(line)));
        }
        point_to_describe(trigger);
    }
    Ok(code)
}

/// Waits while it copies the job's output. The verdict goes to stderr, because stdout is the job's.
pub async fn follow(globals: &Globals, trigger: &TriggerId) -> CommandResult {
    let id = job_id(globals, trigger).await?;
    let output = async {
        match logs::attach(globals, &id).await {
            // The exit code is the job's, even if some of its output is missing.
            Err(failure) if failure.code != PIPE_CLOSED => {
                eprintln!("warning: the job's output is incomplete: {}", show::plain(&failure.to_string()));
                Ok(())
            }
            copied => copied,
        }
    };
    let ((code, report), ()) = tokio::try_join!(job_end(globals, trigger, &id, None, Events::Waits), output)?;
    eprintln!("{}", report.verdict());
    if code == JOB_FAILED {
        point_to_describe(trigger);
    }
    Ok(code)
}

/// Returns the exit code of the job's end, and the records that show it.
async fn job_end(
    globals: &Globals,
    trigger: &TriggerId,
    id: &JobId,
    timeout: Option<Duration>,
    events: Events,
) -> Result<(u8, Report), Failure> {
    let (scope, progress) = (Report::scope(id, Some(trigger)), RunProgress::new(events));
    let ended = changes::until(globals, &scope, timeout, |view| {
        let job = records::jobs::job(view, id)?;
        let report = Report::of(view, id, Some(trigger))?;
        progress.update(&report);
        Ok(match RunEntry::find(view, trigger)?.end(job.as_ref())? {
            Some(code) => ControlFlow::Break((code, report)),
            None => ControlFlow::Continue(()),
        })
    });
    let ended = tokio::select! {
        ended = ended => ended?,
        never = progress.print_wait_reasons() => never,
    };
    ended.ok_or_else(|| {
        Failure::unavailable(format!(
            "run {trigger} has not ended yet: check with metactl run status {trigger}"
        ))
    })
}

fn point_to_describe(trigger: &TriggerId) {
    eprintln!(
        "for the attempts, the timeline and the output: metactl run describe {}",
        quoted(trigger.as_str())
    );
}
