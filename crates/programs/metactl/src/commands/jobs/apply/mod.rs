//! Implements `metactl apply`, and the parts that `deployment apply` and `schedule apply` share with it.

mod checks;
mod item;
mod jar;
mod sources;
mod summary;

use std::path::PathBuf;

use clap::Args;
use ctl_client::{
    cli::Globals,
    exit::{CommandResult, Failure, OK},
};
use futures_util::{StreamExt as _, future::join_all, stream};

use self::checks::Checked;
pub(crate) use self::checks::Checks;
pub(crate) use self::item::{Item, Query, Response, flag};
use self::sources::Definition;
use self::summary::Summary;
use super::deployment::Wait;

/// With `--plan`, each check starts a JobManager.
const CONCURRENT_CHECKS: usize = 4;

const EXAMPLES: &str = "Examples:
  metactl apply -f jobs/ --dry-run --plan
  metactl apply -f jobs/ --wait --timeout 30m
  metactl apply -f jobs/ --dry-run --exit-code";

/// Apply the deployments and schedules in files and directories. All are checked before any is changed.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES, mut_arg("dry_run", |flag| flag.conflicts_with("wait")))]
pub(crate) struct Apply {
    /// A YAML file of one or more documents, a directory with such files at any depth, or - for stdin. A document with
    /// the key cron is a schedule. May be repeated.
    #[arg(short, long = "file", value_name = "PATH", required = true, num_args = 1..)]
    files: Vec<PathBuf>,
    #[command(flatten)]
    checks: Checks,
    /// Also apply the files whose generation has failed.
    #[arg(long)]
    retry: bool,
    #[command(flatten)]
    request_id: super::request_id::RequestId,
    #[command(flatten)]
    wait: Wait,
}

impl Apply {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        let (mut summary, mut checked) = (Summary::new(globals), Vec::new());
        let mut results = stream::iter(sources::read(&self.files)?)
            .map(|definition| Box::pin(self.check(globals, definition)))
            .buffered(CONCURRENT_CHECKS);
        let mut is_complete = true;
        while let Some(result) = results.next().await {
            match result {
                Ok((item, Checked { mut response, failure })) => {
                    if self.checks.dry_run {
                        summary.add(&item, &mut response, true)?;
                    }
                    summary.note(&item, failure);
                    checked.push((item, response));
                }
                Err(failure) => {
                    summary.fail(&failure);
                    is_complete = false;
                }
            }
        }
        if is_complete && self.files.iter().any(|path| path.is_dir()) {
            summary.list_without_file(&Vec::from_iter(checked.iter().map(|(item, _)| item))).await?;
        }
        if self.checks.dry_run || summary.has_failed() {
            let differs = checked.iter().any(|(_, response)| response.differs());
            return summary.end(self.checks.exit_code(differs), "nothing was changed");
        }
        self.change(checked, &mut summary).await?;
        summary.end(OK, "everything else is applied")
    }

    async fn check(
        &self,
        globals: &Globals,
        definition: Result<Definition, Failure>,
    ) -> Result<(Item, Checked), Failure> {
        let definition = definition?;
        let title = definition.title();
        let item = match definition {
            Definition::Deployment(file) => {
                Item::deployment(globals, *file, vec![flag("retry", self.retry)], &self.request_id).await
            }
            Definition::Schedule(file) => Item::schedule(globals, *file).await,
        };
        let item = item.map_err(|failure| failure.with_context(&title))?;
        let checked = self.checks.check(&item).await.map_err(|failure| failure.with_context(&title))?;
        Ok((item, checked))
    }

    /// Stores the items, and then waits for all deployments.
    async fn change(&self, checked: Vec<(Item, Response)>, summary: &mut Summary<'_>) -> Result<(), Failure> {
        let mut awaited = Vec::new();
        for (item, preview) in checked {
            let result = if preview.earlier_failure().is_some() {
                Ok(preview)
            } else if preview.differs() || self.retry {
                item.apply().await
            } else {
                // An equal request restarts nothing, but may store a right that an earlier release did not record.
                item.store().await.map(|_| preview)
            };
            let mut response = match result {
                Ok(response) => response,
                Err(failure) => {
                    summary.note(&item, Some(failure));
                    continue;
                }
            };
            summary.add(&item, &mut response, false)?;
            match (response.earlier_failure(), response) {
                (None, Response::Deployment(changed)) => awaited.push((item, changed.generation)),
                (failure, _) => summary.note(&item, failure),
            }
        }
        let waits = awaited.iter().map(|(item, generation)| {
            Box::pin(self.wait.until_decided(&item.globals, &item.name, *generation, awaited.len()))
        });
        for ((item, _), result) in awaited.iter().zip(join_all(waits).await) {
            summary.note(item, result.err());
        }
        Ok(())
    }
}
